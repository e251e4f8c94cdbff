"""Show the mail that a broker stores for offline nodes.

Mail is store-and-forward delivery through NATS JetStream. A letter is one encrypted mail message,
which carries a batch of envelopes. Start with `service.py`.

    outbox ─▶ poster.py ─▶ the broker ─▶ mailbox.py ─▶ service.py ─▶ engine

`sync/tasks/mail.py` decides what to send, and `transport/letter.py` defines the format. Spec:
docs/spec/mail.md.
"""
