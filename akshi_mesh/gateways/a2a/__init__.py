"""Serve local and remote agents to HTTP clients over A2A 1.0 and 0.3.

Tasks are already stored as A2A JSON (see `sync/tasks/messages.py`), so this package only translates
requests and needs no SDK (ADR 0021). Start with `server.py`.
"""
