"""Chat with an agent in a terminal or an editor.

Start with `commands.py`.

    commands.py       the commands, and agent selection
    first_run.py      offers a node, a model and the assistant if they are missing
    conversation.py   handles user input: messages, and commands such as /new
    service.py        passes a command such as /status to the agent's node, for every kind of chat
    node_commands.py  answers those commands
    unshown.py        posts the changes that no chat has shown
    turn.py           follows one task's output, questions, approvals and wait reasons
    approval_requests.py
                      finds and answers a task's approval requests
    clipboard.py      copies an answer or its code, for /copy
    editor.py         the Agent Client Protocol methods
    editor_turn.py    follows one task for an editor
    editor_view.py    renders a conversation as editor updates
    editor_wire.py    JSON-RPC over standard input and output
    keyboard.py       reads from a terminal, with prompt_toolkit

Conversations themselves belong to the `task` feature.
"""
