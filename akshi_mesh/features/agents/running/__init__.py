"""Run agent tasks in a node. Start with `host.py`, which constructs everything else.

attempts.py     runs tasks, stores their results, and connects agents to the engines
on_cancel.py    forwards cancellations to remote A2A servers
task_codes.py   keeps the code that each unfinished task started with
agent_log.py    buffers agent output
needs.py        finds what an agent is missing
"""
