"""The command line of the `devices` feature. Start with `commands.py`."""
