"""See and delete what assistants remember.

Assistants keep two things between tasks: facts, per sender, and recent tool calls, per
conversation. `port.py` serves both to agents, and `service.py` shows the facts to the owner.
`owner.py` decides which senders share their facts. `recall.py` searches earlier conversations.
"""
