"""The web servers of a test, which `akshi.http.fetch` reaches."""

import base64
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from akshi_testing._abi import SILENT, Refusal, _Silent

_TIMEOUT_MS = 30_000  # a node's default


@dataclass(frozen=True)
class HttpRequest:
    """A request to one of the `servers` of `host`.

    Attributes:
        method: The HTTP method.
        url: The whole URL.
        headers: The headers, with lowercase names.
        body: The body.
    """

    method: str
    url: str
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        """Parse the body as JSON."""
        return json.loads(self.body)


type Servers = Mapping[str, Callable[[HttpRequest], object] | _Silent]


def fetch(servers: Servers, elapse: Callable[[object, int], None], request: str) -> str:
    """Answer `http-fetch.fetch` with the server that has the longest prefix of the URL."""
    from akshi_schema.plain import to_json

    fields = json.loads(request)
    url = fields["url"]
    prefixes = [prefix for prefix in servers if url.startswith(prefix)]
    if not prefixes:
        raise Refusal("not-allowed", f"the test has no server for {url}")
    server = servers[max(prefixes, key=len)]
    headers = {name.lower(): value for name, value in fields.get("headers", {}).items()}
    body = fields.get("body", "").encode() or base64.b64decode(fields.get("body_base64", ""))
    asked = HttpRequest(fields.get("method", "GET"), url, headers, body)
    try:
        answer = server if server is SILENT else server(asked)
    except ConnectionRefusedError:
        raise Refusal("unavailable", f"could not connect to {url}") from None
    if answer is SILENT:
        elapse(request, fields.get("timeout_ms", _TIMEOUT_MS))
        raise Refusal("unknown", f"{url} did not answer in time")
    status, content = answer if isinstance(answer, tuple) else (200, answer)
    response: dict[str, Any] = {"status": status, "headers": {}, "url": url}
    if isinstance(content, bytes):
        response["body_base64"] = base64.b64encode(content).decode()
    elif isinstance(content, str):
        response["body"] = content
    else:
        response["body"] = json.dumps(to_json(content))
        response["headers"] = {"content-type": "application/json"}
    return json.dumps(response)
