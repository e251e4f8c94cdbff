"""The host functions behind `http://assistant.akshi.internal/`, which any agent may call.

Start with `base.py`, then `date.py`, the shortest call. `grants.py` reports what an assistant can
build tools from. The node derives the conversation and the sender from the task, so a guest cannot
name another one. `routes.py` routes the calls. See docs/spec/agent-abi.md.
"""
