"""The tools that an `Assistant` offers to its model.

`base` defines `Tool`, and wraps functions, MCP tools and agents in it. `grants` turns an agent's
grants into tools, with one module for each kind of grant.
This file imports nothing, so that an agent loads only the tools that it uses.
"""
