"""Keep passwords and tokens that agents use but cannot read.

known.py    all values: finds them in texts, adds them to requests, removes them from answers
vault.py    the encrypted file and its key
"""
