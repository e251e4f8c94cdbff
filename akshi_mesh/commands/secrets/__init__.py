"""The command line of the `secrets` feature. Start with `commands.py`."""
