"""Detect, install, build and test-run an agent's code. Nothing here needs a running node.

Start with `project.py`, which detects the project type. `requirements.py` and `locks.py` read the
dependencies, `libraries.py` installs them, and `trial.py` starts the agent once as a test
(`coding_trial.py` for coding agents). `build.py` builds WebAssembly components and `inspect.py`
examines them. `testing.py` and `mock_storage.py` serve an agent's own tests.

The commands are in `commands/agents/`. A node uses only `specs.py` and `limits.py`, which
describe a new agent, and `start_check.py`, which checks that its code can start.
"""
