"""The assistant for documents. It runs only in the sandbox.

    the node's task ─▶ folders: what has changed? ─▶ passages ─▶ index, meaning      (reading.py)
    a question ─▶ query ─▶ ranking of the index's passages ─▶ model                  (search.py)

The agent searches, and the model only words the answer. So a small model without tools will do, and
the sources are those that the agent found, not those that a model claims.

A question never writes, since a task that has written blocks all other writers until its model has
answered. It reads changed files into its memory, and leaves the index to the node's next task.
"""
