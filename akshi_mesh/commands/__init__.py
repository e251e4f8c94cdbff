"""The command line's files, in one package for each feature. The node imports none of them.

A package's `commands.py` has `register(app)`, and `register_root(app)` for top-level commands. A
command parses arguments, calls operations and prints. Commands may import each other and any
feature. An everyday command imports inside a function what it rarely needs, so that it starts fast.
"""
