"""The command line of the `journal` feature. Start with `commands.py`."""
