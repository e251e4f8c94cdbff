"""An MCP server of the official SDK, with a tool that returns its text: ``python -m … PORT``."""

import sys

from mcp.server.mcpserver import MCPServer


def echo(text: str) -> str:
    return text


if __name__ == "__main__":
    server = MCPServer("tools", log_level="ERROR")
    server.add_tool(echo, structured_output=False)
    server.run("streamable-http", port=int(sys.argv[1]), json_response=True, stateless_http=True)
