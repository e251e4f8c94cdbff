"""The built-in agent that answers questions from documents (RAG). Start with `agent.py`.

    indexing task ─▶ find changed files ─▶ passages ─▶ index and embeddings     (reading.py)
    question ─▶ query ─▶ rank the indexed passages ─▶ model                     (search.py)

The agent does the retrieval, and the model only phrases the answer. A small model without tool use
is therefore enough, and the cited sources are the ones that were actually retrieved.

Questions never write to the index, because a writing task would block all other writers until its
model responds. A question reads changed files into memory, and leaves indexing to the node's next
background task.
"""
