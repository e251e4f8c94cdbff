"""Give agents MCP servers, and approve their tools.

session.py      one session with a server, in both revisions of the protocol
transports.py   pipes of a jailed program; http.py and endpoint.py: a server on the web
local.py        what a jailed program needs to start
pins.py         what a server says of its tools, and which of it was approved
adding/         gives an agent a server; setup.py says what that work needs around it
login/          signs in to a remote server, and renews its tokens
"""
