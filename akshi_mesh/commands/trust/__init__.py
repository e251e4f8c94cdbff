"""The command line of the `trust` feature. Start with `commands.py`."""
