"""Make an old machine stand down after its device was restored on another one.

`files.py` stores the generations that a home knows, and decides what they mean. `exchange.py`
shows them to other nodes and stops a superseded one. `take_over.py` puts a node back into service.
Spec: docs/spec/generations.md.
"""
