"""The command line of the `inference` feature. Start with `commands.py`."""
