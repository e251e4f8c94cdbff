"""List and remove the clones that coding agents work in.

Each conversation with an agent that has a `workspace` gets a directory (`store.py`) containing a
clone of that repository (`clone.py`) and a home directory. Start reading at `service.py`.
`sandbox/agents/workspace.py` runs the tasks there. Spec: docs/spec/acp.md.
"""
