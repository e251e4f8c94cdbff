"""Chat with an agent in the terminal, or in an editor.

commands.py       the commands, and the choice of the agent
conversation.py   reads what the person types: messages, and commands such as /new
turn.py           follows one task: its text, its questions, its approvals, why it waits
asking.py         finds the approvals of a task, and answers them
editor.py         the methods of the Agent Client Protocol
editor_turn.py    follows one task for an editor
editor_view.py    what the editor shows of a conversation
editor_wire.py    JSON-RPC on standard input and output
keyboard.py       reads from a terminal, with prompt_toolkit
lines.py          reads from a pipe

It has no operations: a conversation belongs to the feature `task`.
"""
