"""The command line of the `schedule` feature. Start with `commands.py`."""
