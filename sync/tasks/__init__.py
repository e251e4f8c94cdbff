"""Exactly-once task delivery between nodes. Start with `states.py`.

The sender stores a signed task and retransmits it until it is acknowledged (`sender.py`,
`outbox.py`). The receiver deduplicates tasks by ID, and delivers the result in the same way
(`receiver.py`). `engine.py` ties them together as a sans-I/O state machine.

A running agent can ask the sender questions (`questions.py`) and stream text (`previews.py`). A
task that is only waiting is parked in the database (`parked.py`). A message ID that a caller chose
outlives its task (`used_ids.py`). See docs/spec/tasks.md.

Unless its docstring says otherwise, a method that writes must be called in a transaction.
"""
