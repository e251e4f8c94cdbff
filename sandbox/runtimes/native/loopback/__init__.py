"""The network that a native agent sees, with the node at its other end.

names.py         every name has an address of its own, so the node knows which host is meant
certificates.py  an authority for each agent, so that the node can read https
server.py        HTTP connections, as requests and responses
endpoints.py     which capability answers a request: models.py, tools.py (MCP), peers.py (A2A)
calls.py         requests as host calls, and their answers as responses
tasks.py         the tasks of one process, and how a program takes and answers them
naming.py        which of these tasks a request belongs to
last_prompt.py   a coding agent's task fails if its last prompt got no answer
conversation.py  questions, progress, text and history of a task
a2a.py           the tasks of a program that is an A2A server; a2a_link.py has its HTTP

All of this runs in the node. The code that runs inside the jail is in `../in_jail`.
"""
