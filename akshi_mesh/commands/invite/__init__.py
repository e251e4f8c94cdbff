"""The command line of the `invite` feature. Start with `commands.py`."""
