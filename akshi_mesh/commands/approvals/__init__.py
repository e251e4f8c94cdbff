"""The command line of the `approvals` feature. Start with `commands.py`."""
