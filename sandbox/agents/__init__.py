"""Runs agents and their tasks. Start reading at `agent.py`.

An agent queues tasks (`agent_tasks.py`) and runs an attempt for each (`attempt.py`), which gets
host calls from the worker (`worker_session.py`), passes each through the gate and stores the
result, so that a second attempt after a crash can replay the guest without repeating its side
effects. A waiting task gradually releases its slot, process and memory (`worker_lease.py`).
Short Python tasks need no attempt (`trials.py`). `supervisor.py` manages all agents on a node.

A *started call* is a host call that the guest issued asynchronously. The guest keeps running and
collects the result later with `task.next`.
"""
