"""The command line of the `task` feature. Start with `commands.py`."""
