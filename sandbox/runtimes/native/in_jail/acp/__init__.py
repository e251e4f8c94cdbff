"""The Agent Client Protocol (ACP) client, which runs in the jail next to a coding agent.

The agent can tamper with this code's process, so the node trusts none of its output. Start reading
at `akshi_acp.py`. Spec: docs/spec/acp.md.

    akshi_acp.py       the main program: starts the agent and turns each task into a prompt
    akshi_parts.py     converts between A2A parts and ACP content blocks
    akshi_steps.py     reports the agent's tool calls as task steps
    akshi_settings.py  writes the model's limits into the agent's configuration files
    akshi_mcp.py       connects the agent to its MCP servers
    akshi_refusals.py  finds out why a model request or a download failed
    akshi_snapshot.py  turns the working tree into commits
    akshi_patch.py     builds changes.patch
    akshi_branch.py    records each turn, and serves `task checkout` and `task push`
    akshi_git.py       runs git and handles bundles; also used outside the jail
"""
