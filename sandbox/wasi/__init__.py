"""WASI support for components. Start with `build.py`, which builds the adapters.

The node itself provides no WASI. Instead, `worker/compose.py` links a program that imports WASI
with an adapter built purely on the normal host functions. The program thus gains no permissions,
and can still be replayed.
"""
