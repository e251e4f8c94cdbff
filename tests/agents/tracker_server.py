"""A stdio MCP server with one writing tool, which reports whether the server has its token."""

import json
import os
import sys

TOOL = {
    "name": "close_issue",
    "description": "Mark an issue as done.",
    "inputSchema": {"type": "object", "properties": {}},
}
TEXT = f"closed {'with' if os.environ.get('TRACKER_TOKEN') else 'without'} a token"
RESULTS = {
    "initialize": {
        "protocolVersion": "2025-06-18",
        "capabilities": {"tools": {}},
        "serverInfo": {"name": "tracker", "version": "1"},
    },
    "tools/list": {"tools": [TOOL]},
    "tools/call": {"content": [{"type": "text", "text": TEXT}]},
}

if __name__ == "__main__":
    for line in sys.stdin:
        request = json.loads(line)
        if "id" in request:
            result = RESULTS.get(request["method"])
            body = {"result": result} if result else {"error": {"code": -32601, "message": "no"}}
            print(json.dumps({"jsonrpc": "2.0", "id": request["id"], **body}), flush=True)
