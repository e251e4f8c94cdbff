"""Let the agents for documents read in the background.

The agent is in `sandbox/builtin/documents`. This feature sends it a task whenever its folders have
changed, and goes on with further ones until all is read.
"""
