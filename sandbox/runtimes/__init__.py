"""The runtimes that execute agent code in isolation. Start with `base.py`.

A runtime starts workers, which make host calls. The layers above do not know whether those calls
come from a component (`wasm/`), a Python file (`python/`) or a native program (`native/`).
`scan.py` detects which of these this machine can isolate.
"""
