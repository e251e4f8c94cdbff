"""The command line of the `dashboard` feature. Start with `commands.py`."""
