"""The external services that the examples use, on one port: a web page, mail and an MCP server."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from tests.http_server import LoopbackServer, QuietHandler

DAY = {"type": "object", "properties": {"day": {"type": "string"}}, "required": ["day"]}
TOOLS = [
    {"name": "events", "description": "List the events of a day.", "inputSchema": DAY},
    {"name": "add_event", "description": "Add an event to a day.", "inputSchema": DAY},
]


@dataclass(slots=True)
class Outside:
    """The content that the servers return, and the requests that they received."""

    url: str = ""
    page: str = "<h1>News</h1><script>old()</script><p>Rain &amp; wind</p>"
    mails: list[Any] = field(default_factory=list)
    calls: list[str] = field(default_factory=list)

    def tool(self, method: str, params: Any) -> Any:
        """Return the result of one MCP request, or None if there is no such method."""
        if method == "initialize":
            about = {"capabilities": {"tools": {}}, "serverInfo": {"name": "day", "version": "1"}}
            return {"protocolVersion": params["protocolVersion"], **about}
        if method == "tools/list":
            return {"tools": TOOLS}
        if method == "tools/call":
            self.calls.append(params["name"])
            said = f"{params['arguments']['day']}: dentist at 9"
            return {"content": [{"type": "text", "text": said}], "isError": False}
        return None


@contextmanager
def serving() -> Iterator[Outside]:
    """Serve until the block ends."""
    outside = Outside()

    class Handler(QuietHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            is_page = self.path == "/today"
            self.send_body(200 if is_page else 405, outside.page if is_page else "", "text/html")

        def do_DELETE(self) -> None:
            self.send_body(405, "", "text/html")

        def do_POST(self) -> None:
            asked = self.read_json()
            if self.path == "/v1/send":
                outside.mails.append(asked)
                self.send_body(202, "", "text/html")
            elif "id" not in asked:  # a notification
                self.send_body(202, "", "text/html")
            else:
                result = outside.tool(asked["method"], asked.get("params"))
                unknown = {"error": {"code": -32601, "message": "unknown method"}}
                said = {"result": result} if result is not None else unknown
                text = json.dumps({"jsonrpc": "2.0", "id": asked["id"], **said})
                self.send_body(200, text, "application/json")

    with LoopbackServer(Handler) as server:
        outside.url = server.url
        yield outside
