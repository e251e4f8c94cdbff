"""The command line of the `service` feature. Start with `commands.py`."""
