"""Tools for writing and adding agents. They run in the CLI, never in a node.

Start with `project.py`, which detects the project type. `requirements.py` and `locks.py` read the
dependencies, `libraries.py` installs them, and `trial.py` starts the agent once as a test
(`coding_trial.py` for coding agents). `build.py` builds WebAssembly components and `inspect.py`
examines them. `dev.py`, `plain.py` and `testing.py` run an agent during development.
"""
