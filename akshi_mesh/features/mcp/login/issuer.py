"""Send the requests of OAuth, for `mcp login` and for the renewal of tokens.

A server names the addresses for discovery, registration and tokens. So they must be public and
have TLS. Only the hosts that the owner has configured may be private.
"""

from contextlib import closing
from typing import Final

from akshi_mesh.http.client import Headers, HttpClient, RequestContext
from sandbox.errors import FaultCode, RequestFailed
from sandbox.rules.endpoint import Url

ANSWER_BYTES_MAX: Final = 256 << 10  # as in the official SDK
REQUEST_S: Final = 20.0
_SETTING: Final = "if you trust this issuer, set oauth_issuer of the mcp server in runtime.toml"


async def ask_issuer(
    method: str, url: Url, headers: Headers, body: bytes, *, server: str, issuer: str
) -> tuple[int, Headers, bytes]:
    """Return the status, the headers and the body of the answer.

    Args:
        method: of the request.
        url: of the request.
        headers: of the request.
        body: of the request.
        server: the configured `url`.
        issuer: the configured `oauth_issuer`, or empty.

    Raises:
        RequestFailed: the address is not allowed, or no answer came.
    """
    configured = [Url.parse(text) for text in (server, issuer) if text]
    same_host = [one for one in configured if one.host == url.host]
    if url.scheme != "https" and all(one.scheme == "https" for one in same_host):
        raise RequestFailed(f"{url.origin} has no TLS; {_SETTING}", code=FaultCode.NOT_ALLOWED)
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
        why = f"{url.origin} is not a public address; {_SETTING}"
        raise RequestFailed(why, code=failure.code) from failure
