"""Let our distributions share a Python environment with other packages, and with each other.

Start with `shadowing.py`, which lets our top-level packages coexist with other packages of the same
name. `distributions.py` tells the full package from the slim client.
"""
