"""The `akshi-node` executable.

Start with `main.py`, which turns errors into exit codes. `commands.py` looks up a command and
imports its module. `run.py` and `config_check.py` live here because they need every feature.
"""
