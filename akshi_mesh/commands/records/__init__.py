"""The command line of the `records` feature. Start with `commands.py`."""
