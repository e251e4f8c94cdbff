"""The command line of the `workspace` feature. Start with `commands.py`."""
