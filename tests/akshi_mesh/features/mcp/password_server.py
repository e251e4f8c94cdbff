"""An MCP server that shows which password it was started with, without revealing it.

The tool `query` returns a hash of $PGPASSWORD. With the argument `until`, it first creates the file
UNTIL.began, and waits for the file UNTIL.
"""

import hashlib
import json
import os
import sys
import time
from pathlib import Path


def fingerprint(password: str) -> str:
    return hashlib.sha256(password.encode()).hexdigest()[:12]


def query(until: str = "") -> str:
    if until:
        Path(f"{until}.began").touch()
        while not Path(until).exists():
            time.sleep(0.01)
    return fingerprint(os.environ["PGPASSWORD"])


def answer(method: str, params: dict) -> dict:
    if method == "initialize":
        return {"result": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}}}
    if method == "tools/list":
        tool = {"name": "query", "inputSchema": {}, "annotations": {"readOnlyHint": True}}
        return {"result": {"tools": [tool]}}
    if method == "tools/call":
        return {"result": {"content": [{"type": "text", "text": query(**params["arguments"])}]}}
    return {"error": {"code": -32601, "message": "Method not found"}}


if __name__ == "__main__":
    for line in sys.stdin:
        asked = json.loads(line)
        if "id" in asked:
            reply = answer(asked["method"], asked.get("params", {}))
            print(json.dumps({"jsonrpc": "2.0", "id": asked["id"], **reply}), flush=True)
