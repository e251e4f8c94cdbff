"""The command line of the `advisories` feature. Start with `commands.py`."""
