"""The command line of the `peers` feature. Start with `commands.py`."""
