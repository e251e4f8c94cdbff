"""Store passwords and tokens that agents can use but not read.

Start with `known.py`, which adds secrets to requests and redacts them from responses. `vault.py`
manages the encrypted file and its key, and `service.py` implements the owner's operations.
"""
