"""The command line of the `notify` feature. Start with `commands.py`."""
