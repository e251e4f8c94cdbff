"""The command line of the `deploy` feature. Start with `commands.py`."""
