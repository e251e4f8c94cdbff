"""Give an agent each entry of a journal exactly once. Spec: docs/spec/consumers.md.

Start with `runner.py`, which starts a task for each batch of entries. `port.py` serves the batch to
the agent, `outcomes.py` decides why a task failed, `sizing.py` fits batches to a budget or rate,
`reports.py` explains why a consumer has stopped, and `notices.py` says so. Progress is stored by
`sync/journal/consumers.py`. To the owner, a consumer is a schedule with `entries = true`, so this
package extends `features/schedule`, which has its settings and commands (see `wiring.py`).
"""
