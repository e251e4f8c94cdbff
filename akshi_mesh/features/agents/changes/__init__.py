"""Edit the agents in runtime.toml on behalf of commands, the dashboard and deployments.

Start with `local.py`, which runs one change at a time in a thread, on a running or stopped node.
`rights.py` grants and revokes permissions, `install.py` adds, updates and rolls back agents, and
`remove.py` removes them. Nothing here prints or prompts.
"""
