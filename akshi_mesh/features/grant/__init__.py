"""Give other nodes signed permissions for at most a day.

A grant gives rights without an entry in the trust file. Its holder shows it in the handshake, and
its tasks end when it does. `identity/grants.py` has the format and the rules of a chain;
`service.py` stores grants and checks them in handshakes. Spec: docs/spec/grants.md.
"""
