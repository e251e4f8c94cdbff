"""Agents written as Python files, which run in WebAssembly. Start with `source.py`.

All of them share one CPython component, which ships with the node (see `build.py`). An agent's
modules, the SDK and the files in `guest/` are passed to it as data, so a new agent needs no wasm
build.
"""
