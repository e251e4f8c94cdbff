"""See and remove the clones in which coding agents work.

Each conversation with an agent that has a `workspace` gets a directory (`store.py`) with a clone of
that repository (`clone.py`) and a home. `sandbox/agents/workspace.py` runs its tasks there.
Spec: docs/spec/acp.md.
"""
