"""The helper process that carries links over iroh. Start with `main.py`.

It holds the node's key (ADR 0041), but cannot see the node's files and imports none of its other
code.
"""
