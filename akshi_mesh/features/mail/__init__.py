"""Show what waits at a broker for a node that is away.

    outbox ─▶ poster.py ─▶ the broker ─▶ mailbox.py ─▶ service.py ─▶ engine

`sync/tasks/mail.py` decides what is posted, and `transport/letter.py` has the format of a letter.
Spec: docs/spec/mail.md.
"""
