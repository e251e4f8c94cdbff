"""Chat with an agent in a terminal or an editor.

Start with `commands.py`. In a terminal, `conversation.py` handles input and `turn.py` follows each
task. `editor.py` serves the Agent Client Protocol. For every kind of chat, `service.py` passes a
command such as /status to the agent's node, where `node_commands.py` answers it.
Conversations themselves belong to the `task` feature.
"""
