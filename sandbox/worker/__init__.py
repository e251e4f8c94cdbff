"""The code that runs inside jailed worker processes. Start with `zygote.py`.

The zygote preloads wasmtime, and forks a child for each job: compiling, running guests
(`guest.py`), or serving an agent's database (`database.py`). A child confines itself (`confine.py`)
before it processes any guest data. Python agents run in forks of a template (`template.py`).
Nothing here loads the node, its keys or trio.
"""

from sandbox.worker import engine_library

# This must run before any module of this package imports wasmtime.
if _built := engine_library.selected():
    engine_library.redirect(str(_built.path))
