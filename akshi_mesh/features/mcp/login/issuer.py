"""Send OAuth requests, for `mcp login` and for token refreshes.

The MCP server supplies the discovery, registration and token URLs. To prevent SSRF, they must be
public and use TLS. Only hosts that the owner configured may be private.
"""

from contextlib import closing
from typing import Final

from akshi_mesh.http.client import Headers, HttpClient, RequestContext
from sandbox.errors import FaultCode, RequestFailed
from sandbox.rules.endpoint import Url

ANSWER_BYTES_MAX: Final = 256 << 10  # as in the official SDK
REQUEST_S: Final = 20.0
_SETTING: Final = "if you trust this issuer, set oauth_issuer for the mcp server in runtime.toml"


async def ask_issuer(
    method: str, url: Url, headers: Headers, body: bytes, *, server: str, issuer: str
) -> tuple[int, Headers, bytes]:
    """Send one OAuth request, and return the response's status, headers and body.

    `server` is the MCP server's URL, and `issuer` is its `oauth_issuer` setting or "". Only their
    hosts may have a private address, or be reached without TLS if configured that way.

    Raises:
        RequestFailed: the URL is not allowed, or there was no response.
    """
    configured = [Url.parse(text) for text in (server, issuer) if text]
    same_host = [known for known in configured if known.host == url.host]
    if url.scheme != "https" and all(known.scheme == "https" for known in same_host):
        raise RequestFailed(
            f"the OAuth issuer {url.origin} has no TLS; {_SETTING}", code=FaultCode.NOT_ALLOWED
        )
    try:
        with closing(HttpClient()) as client:
            async with client.connection(
                url, is_private=bool(same_host), timeout_s=REQUEST_S
            ) as connection:
                answer = await connection.ask(
                    method,
                    url,
                    headers,
                    body,
                    context=RequestContext(),
                    bytes_max=ANSWER_BYTES_MAX,
                    inflates=True,
                    timeout_s=REQUEST_S,
                )
                return answer.status, answer.headers, await answer.read()
    except RequestFailed as failure:
        if failure.code is not FaultCode.NOT_ALLOWED or same_host:
            raise
        why = f"the OAuth issuer {url.origin} is not a public address; {_SETTING}"
        raise RequestFailed(why, code=failure.code) from failure
