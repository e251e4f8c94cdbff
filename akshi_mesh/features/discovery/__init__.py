"""Find trusted peers on the local network.

Discovery finds addresses and never gives trust: the handshake still proves the key. `service.py`
asks the local network through `lan.py`, and `records.py` asks the peers that both nodes know.
Spec: docs/spec/addresses.md.
"""
