"""The command line of the `client` feature. Start with `commands.py`."""
