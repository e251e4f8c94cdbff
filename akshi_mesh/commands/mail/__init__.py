"""The command line of the `mail` feature. Start with `commands.py`."""
