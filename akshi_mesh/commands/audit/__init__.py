"""The command line of the `audit` feature. Start with `commands.py`."""
