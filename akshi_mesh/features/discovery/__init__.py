"""Find trusted peers on the local network.

Discovery only finds addresses and never grants trust: the handshake still verifies the key. Start
with `service.py`, which uses multicast DNS through `lan.py`. `records.py` finds a peer through
mutual peers instead. Spec: docs/spec/addresses.md.
"""
