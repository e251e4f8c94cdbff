"""Run agent tasks in a node. Start with `host.py`, which constructs everything else.

attempts.py         runs tasks and stores their results
redaction.py        removes secrets from those results
call_log.py         stores host call results, so that a task can resume
subtasks.py         lets agents send tasks to other agents
journal_adapter.py  lets agents use their journals
on_cancel.py        forwards cancellations to remote A2A servers
task_codes.py       keeps the code that each unfinished task started with
agent_log.py        keeps agent output
needs.py            finds what an agent is missing
"""
