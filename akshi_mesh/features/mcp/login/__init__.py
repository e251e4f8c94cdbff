"""OAuth for remote MCP servers. The CLI signs in, and the node stores the tokens.

command.py      `mcp login`, the place to start
oauth.py        drives the official SDK through the OAuth flow
callback.py     waits for the browser's redirect
tokens.py       stores and refreshes tokens in the node
issuer.py       sends the HTTP requests for signing in and refreshing
"""
