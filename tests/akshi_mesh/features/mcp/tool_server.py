"""A real MCP server over standard input and output.

    python tool_server.py [sdk]

With `sdk` it is made with the official SDK, which takes most of a second to load.
"""

import json
import os
import sys
import time
from pathlib import Path


def add(a: int, b: int) -> int:
    """Add two numbers."""
    return a + b


def say(text: str) -> str:
    """Give back what was said."""
    return text


def read_file(path: str) -> str:
    """Read a file."""
    return Path(path).read_text()


def write_file(path: str, text: str) -> str:
    """Write a file."""
    Path(path).write_text(text)
    return "written"


def environment() -> str:
    """What variables there are."""
    return ",".join(sorted(os.environ))


def big(characters: int) -> str:
    """A long answer."""
    return "x" * characters


def sleep(seconds: float) -> str:
    """A slow answer."""
    time.sleep(seconds)
    return "slept"


def crash() -> str:
    """No answer."""
    print("\x1b[2Jgoing down", file=sys.stderr, flush=True)
    os._exit(7)


TOOLS = {
    tool.__name__: tool
    for tool in (add, say, read_file, write_file, environment, big, sleep, crash)
}


def serve_with_sdk() -> None:
    from mcp.server.mcpserver import MCPServer

    server = MCPServer("tools")
    for tool in TOOLS.values():
        server.tool()(tool)
    server.run("stdio")


def serve() -> None:
    for line in sys.stdin:
        asked = json.loads(line)
        if asked["method"] == "server/discover":
            error = {"code": -32601, "message": "Method not found"}
            print(json.dumps({"jsonrpc": "2.0", "id": asked["id"], "error": error}), flush=True)
        elif "id" in asked:
            result = answer(asked["method"], asked.get("params", {}))
            print(json.dumps({"jsonrpc": "2.0", "id": asked["id"], "result": result}), flush=True)


def answer(method: str, params: dict[str, object]) -> dict[str, object]:
    match method, params:
        case "initialize", {"protocolVersion": version}:
            about = {"name": "tools", "version": "1"}
            return {"protocolVersion": version, "capabilities": {"tools": {}}, "serverInfo": about}
        case "tools/list", _:
            schema = {"type": "object"}
            tools = [
                {"name": name, "description": tool.__doc__, "inputSchema": schema}
                for name, tool in TOOLS.items()
            ]
            return {"tools": tools}
        case "tools/call", {"arguments": {"steps": int(steps)}, "_meta": {"progressToken": token}}:
            for step in range(steps):
                time.sleep(0.1)
                note = {"progressToken": token, "progress": step}
                message = {"jsonrpc": "2.0", "method": "notifications/progress", "params": note}
                print(json.dumps(message), flush=True)
            return {"content": [{"type": "text", "text": "slept"}]}
        case "tools/call", {"name": str(name), "arguments": dict(arguments)}:
            try:
                text, is_error = str(TOOLS[name](**arguments)), False
            except OSError as failure:
                text, is_error = str(failure), True
            return {"content": [{"type": "text", "text": text}], "isError": is_error}
    raise AssertionError(method)


if __name__ == "__main__":
    serve_with_sdk() if sys.argv[1:] == ["sdk"] else serve()
