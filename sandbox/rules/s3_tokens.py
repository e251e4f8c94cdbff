"""Let an agent continue a list only with a token that the server issued for the same prefix.

A continuation token is opaque, so the node cannot check what it means. SeaweedFS, however, uses a
plain key as its token, and then lists that key's folder whatever the `prefix` says. Refusing such a
result would still reveal which names exist. So the node appends a MAC to each token that it passes
on, and sends only the tokens that come back with their MAC.

The MAC is derived from the access key, so that a token survives a restart of the node.
"""

import hmac
import re
from dataclasses import replace
from html import unescape
from typing import Final
from urllib.parse import parse_qsl, quote

from sandbox.errors import ActFailed, FaultCode
from sandbox.rules.endpoint import Url
from sandbox.rules.s3_requests import S3Request
from sandbox.rules.s3_signatures import AccessKey

_NEXT_TOKEN: Final = re.compile(rb"<NextContinuationToken>([^<]+)")
_PARAMETER: Final = "continuation-token"


def with_sealed_token(listing: bytes, request: S3Request, key: AccessKey) -> bytes:
    """Return the XML result of the list `request`, with a MAC after its continuation token."""
    found = _NEXT_TOKEN.search(listing)
    if found is None:
        return listing
    mac = _mac(unescape(found[1].decode(errors="replace")), request, key)
    return b"%s.%s%s" % (listing[: found.end()], mac, listing[found.end() :])


def url_for_server(request: S3Request, key: AccessKey) -> Url:
    """Return the URL of `request`, without the MAC of its continuation token.

    Raises:
        ActFailed: the server did not issue the token for this prefix and key.
    """
    parameters = dict(parse_qsl(request.url.query, keep_blank_values=True))
    if not parameters.get(_PARAMETER):
        return request.url
    token, _, mac = parameters[_PARAMETER].rpartition(".")
    if not hmac.compare_digest(mac.encode(), _mac(token, request, key)):
        why = "the continuation token is not from a list of this prefix; start the list again"
        raise ActFailed(FaultCode.NOT_ALLOWED, why)
    parameters[_PARAMETER] = token
    query = "&".join(f"{name}={quote(value, safe='')}" for name, value in parameters.items())
    return replace(request.url, query=query)


def _mac(token: str, request: S3Request, key: AccessKey) -> bytes:
    secret = f"akshi list token {key.id}:{key.secret}".encode()
    return hmac.digest(secret, f"{request.target}\0{token}".encode(), "sha256").hex().encode()
