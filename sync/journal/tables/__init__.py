"""The journal tables, with one class per subject. Start with `../store.py`, which combines them."""
