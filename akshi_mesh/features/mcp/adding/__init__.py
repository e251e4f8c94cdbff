"""Add an MCP server to an agent. Start with `steps.py`, which both the CLI and the node call.

recipe.py       parses the start instructions from a server's README
permissions.py  asks the owner what the server may access
packages.py     installs the server's package without running its code
trial.py        test-runs the server in its jail
browsers.py     warns about servers that launch a browser
terminal.py     drives these steps from a terminal
"""
