"""The command line of the `node` feature. Start with `commands.py`."""
