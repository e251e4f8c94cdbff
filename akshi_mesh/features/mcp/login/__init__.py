"""OAuth logins at remote MCP servers. A command signs in, and the node keeps the tokens.

command.py      `mcp login`: oauth.py leads the SDK, and callback.py waits for the browser
tokens.py       keeps and renews the tokens in the node
issuer.py       sends the requests of both
"""
