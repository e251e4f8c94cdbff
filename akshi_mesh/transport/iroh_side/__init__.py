"""The side process that carries the bytes of links over iroh. Begin with `main.py`.

It holds the node's key (ADR 0041), sees no file of the node, and imports nothing else of it.
"""
