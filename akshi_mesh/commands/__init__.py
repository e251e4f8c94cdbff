"""The command line's files, in packages named after features. The node imports none of them.

A package's `commands.py` has `register(app)`, or `register_root(app)` for top-level commands. A
command parses arguments, calls operations and prints. Commands may import each other and any
feature. An everyday command imports inside a function what it rarely needs, so that it starts fast.
"""
