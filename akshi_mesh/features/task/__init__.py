"""Send tasks to agents on this node and on others.

The task state machine is in `sync/tasks`. This feature exposes it to users and API clients. Start
reading at `operations.py`.

    commands/task/ ─▶ operations.py ─▶ service.py ─▶ the task engine

`watch.py` streams task events, `why.py` explains delays and refusals, and `listing.py` lists tasks.
`timeline.py` shows what a task did. `talk.py` is the agent's side of a conversation. `delegation/`
follows the jobs that agents hand on, and `posts/` stores messages that arrive without a question.
Spec: docs/spec/tasks.md.
"""
