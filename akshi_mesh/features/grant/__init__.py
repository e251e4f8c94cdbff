"""Give other nodes signed permissions for at most a day.

A grant confers permissions without an entry in the trust file. Its holder presents it in the
handshake, and the holder's tasks are stopped when it expires. Start with `identity/grants.py` for
the format and delegation rules; `service.py` stores grants and verifies them in handshakes. Spec:
docs/spec/grants.md.
"""
