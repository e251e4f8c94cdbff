"""The command line of the `mcp` feature. Start with `commands.py`."""
