"""Pass the `Content-Encoding` of a native agent's upload to the node, outside the call's hash.

Releases up to 0.10 dropped that header before they made the host call. A task that one of them left
unfinished finds its stored uploads by their hashes, so the encoding must not change a hash. That is
safe, because the hash only selects a stored result: an approval covers the encoding.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from sandbox.capabilities.http_fetch import ENCODING_KEY
from sandbox.errors import MalformedInput
from sandbox.formats import json_cbor
from sandbox.gate import read_request
from sandbox.hostcall import Argument, Call
from sandbox.runtimes.native.loopback.server import WebRequest

_NAME_CHARS_MAX: Final = 64  # the node only needs to see that a longer value is not supported


def encoding_of(request: WebRequest) -> dict[str, str]:
    """Return the key to add to the host call for `request`, if its body has an encoding."""
    name = ", ".join(value for header, value in request.headers if header == "content-encoding")
    if request.method in ("GET", "HEAD") or name.lower() in ("", "identity"):
        return {}
    return {ENCODING_KEY: name[:_NAME_CHARS_MAX]}


def hash_without_encoding(function: str, arguments: Sequence[Argument]) -> bytes | None:
    """Return the hash of an HTTP host call without its encoding, or None if it has none."""
    with suppress(MalformedInput):  # the gate refuses the call
        match arguments:
            case [bytes(data)] if ENCODING_KEY.encode() in data:
                fetch = json_cbor.loads(data)
                if isinstance(fetch, dict) and fetch.pop(ENCODING_KEY, None) is not None:
                    call = Call(0, function, (json_cbor.dumps(fetch),))
                    return read_request(call, is_held=False).hash
    return None
