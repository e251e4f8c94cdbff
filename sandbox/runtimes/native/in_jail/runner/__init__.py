"""The runner, which imports a Python SDK agent once and answers its tasks. Start with `main.py`.

It runs on the node's Python, and can import only the modules that `native/runner/files.py` lists.
"""
