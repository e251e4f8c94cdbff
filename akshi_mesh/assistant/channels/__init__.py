"""Chat, approve and get reminders in Telegram or Delta Chat.

Start with `channel.py`, which runs one channel. `inbound.py` routes the owner's messages,
`message_queue.py` turns them into tasks, `outbound.py` collects answers and posts, and
`approvals.py` shows and answers requests. They talk to each other through the tables in `store.py`.
`voice.py` has recordings transcribed.
`telegram.py` and `deltachat.py` implement `messenger.py`. `setup.py` adds channels, and
`manager.py` starts them. A node without channels imports only `service.py`, `store.py` and
`operations.py`. Spec: docs/spec/channels.md.
"""
