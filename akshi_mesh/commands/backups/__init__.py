"""The command line of the `backups` feature. Start with `commands.py`."""
