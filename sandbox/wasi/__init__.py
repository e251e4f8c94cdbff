"""WASI for components. `build.py` makes the adapters, and `worker/compose.py` joins them.

The node offers no WASI. A program that imports it is joined with an adapter that is made of
nothing but the host functions of every agent, so it gains no right and can be replayed.
"""
