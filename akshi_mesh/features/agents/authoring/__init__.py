"""Tools for those who write or add an agent. Begin with `project.py`.

They run in the command line, never in a node: `project.py` recognises a project, `requirements.py`
and `locks.py` read what it needs, `libraries.py` installs that, and `trial.py` starts it once;
`coding_trial.py` does so for an agent with a workspace.
`build.py` makes components, `inspect.py` reads them, and `dev.py`, `plain.py` and `testing.py` try
an agent while it is written. `compiling.py` says why a first start may take long.
"""
