"""The command line of the `grant` feature. Start with `commands.py`."""
