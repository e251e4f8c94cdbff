"""The command line of the `spend` feature. Start with `commands.py`."""
