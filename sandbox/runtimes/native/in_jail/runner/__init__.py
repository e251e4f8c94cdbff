"""The runner, which imports a Python SDK agent once and answers its tasks. Start with `main.py`.

It needs Python 3.11, and can import only the modules that `native/runner/files.py` lists.
"""
