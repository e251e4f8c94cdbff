"""A mock remote MCP server that requires a token."""

import json

from tests.http_server import QuietHandler

TOKEN = "ghp_a8Kd93jfLq0zXw81nVb5"


class Remote(QuietHandler):
    def do_POST(self):
        asked = self.read_json()
        tool = {"name": "look", "inputSchema": {}, "annotations": {"readOnlyHint": True}}
        results = {
            "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}},
            "tools/list": {"tools": [tool]},
        }
        found = results.get(asked["method"])
        answer = {"result": found} if found else {"error": {"code": -32601, "message": "unknown"}}
        is_known = self.headers["Authorization"] == f"Bearer {TOKEN}"
        self.send_response((200 if "id" in asked else 202) if is_known else 401)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        if is_known and "id" in asked:
            self.wfile.write(json.dumps({"jsonrpc": "2.0", "id": asked["id"], **answer}).encode())
