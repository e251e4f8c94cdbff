"""The node's side of the runner, which runs a Python SDK agent in tier 2 with any libraries.

Start with `code.py`, which describes what the jail gets.
"""
