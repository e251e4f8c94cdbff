"""The command line of the `fleet` feature. Start with `commands.py`."""
