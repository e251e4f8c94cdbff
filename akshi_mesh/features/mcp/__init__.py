"""Connect agents to MCP servers, and approve the servers' tools.

Start with `service.py`.

session.py      one session with a server, in any supported protocol revision
transports.py   the stdio transport; http.py and endpoint.py are the HTTP transport
local.py        the jail policy for a local server
pins.py         tool definitions, and which of them are approved
adding/         adds a server to an agent, in the environment that setup.py provides
login/          signs in to a remote server with OAuth, and refreshes its tokens
"""
