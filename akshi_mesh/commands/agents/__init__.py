"""The command line of the `agents` feature. Start with `commands.py`."""
