"""HTTP requests, which also carry the calls that the node answers under `akshi.internal`."""

import hashlib
import io
import json
import re
import unicodedata
from urllib.parse import unquote

from akshi_values import Fault, Json, Response
from wit_world.imports import http_fetch as _http_fetch

from akshi._host import _PIECE_BYTES, _base64, _bytes, runtime
from akshi._turns import _async

_INLINE_BODY_BYTES_MAX = 512 << 10
_BODY_BYTES_MAX = 32 << 20
_BLOBS = "http://blobs.akshi.internal"
_JOURNALS = "http://journal.akshi.internal"
_NOT_LETTERS = bytes(code for code in range(128) if not chr(code).isalnum())


class http:
    """Make HTTP requests to allowed endpoints. This needs the `http_fetch` capability."""

    @staticmethod
    def fetch(
        url: str,
        *,
        method: str = "GET",
        headers: dict[str, str] | None = None,
        body: str | bytes | None = None,
        timeout_ms: int | None = None,
        payment: str | None = None,
    ) -> Response:
        """Send an HTTP request, and return the response. An error status does not raise.

        A URL that the node answers itself, under `akshi.internal`, is refused if a model has
        written it during this task.

        Args:
            url: A URL that is allowed by `[agents.endpoints]`.
            method: The HTTP method.
            headers: Request headers. Those that the node controls, such as `Authorization`,
                `Cookie` and `Host`, are refused.
            body: The request body, up to 32 MiB. The response has the same limit.
            timeout_ms: The timeout for the whole request: 30,000 by default, and at most 300,000.
                It restarts after each MiB of a large body.
            payment: The payment ID from `spend.charge`, when retrying after HTTP 402.
        """
        if runtime.state().suspect_replies and _is_reserved_url_from_model(str(url)):
            raise Fault(
                "not-allowed", f"a model chose the URL {url}, which is reserved for the node"
            )
        return _fetch(
            url, method=method, headers=headers, body=body, timeout_ms=timeout_ms, payment=payment
        )

    fetch_async = staticmethod(_async(fetch))


def _is_reserved_url_from_model(url: str) -> bool:
    """Return whether the node would answer `url` itself, and a model wrote its host and function.

    These calls need no grant, so a page could make a model erase its own notes through any tool
    that fetches a URL. An agent may still make them with URLs from its own code.
    """
    found = re.match(r"http://(\w+\.akshi\.internal)/([\w-]*)", url)
    return found is not None and any(
        _letters(found[1]) in reply and _letters(found[2]) in reply
        for reply in runtime.state().suspect_replies
    )


def _letters(text: str) -> bytes:
    """Reduce `text` to its letters and digits, which survive a client's normalization of a URL."""
    folded = unicodedata.normalize("NFKC", unquote(text)).lower()
    for escape in ("\\n", "\\r", "\\t"):  # as JSON writes the characters that urllib removes
        folded = folded.replace(escape, "")
    return folded.encode("ascii", "ignore").translate(None, _NOT_LETTERS)


def _fetch(
    url: str,
    *,
    method: str = "GET",
    headers: dict[str, str] | None = None,
    body: str | bytes | None = None,
    timeout_ms: int | None = None,
    payment: str | None = None,
    as_page: bool = False,
) -> Response:
    """Like `http.fetch`, for a URL that no model chose."""
    request: Json = {"url": url, "method": method}
    if headers:
        request["headers"] = headers
    if runtime.is_node and isinstance(body, str | bytes) and len(body) > _INLINE_BODY_BYTES_MAX:
        request["stored_body"] = _store_body(body.encode() if isinstance(body, str) else body)
    elif isinstance(body, bytes):
        request["body_base64"] = _base64(body)
    elif body is not None:
        request["body"] = body
    more = {"timeout_ms": timeout_ms, "payment": payment, "as_page": as_page or None}
    request |= {key: value for key, value in more.items() if value is not None}
    if runtime.is_node and not str(url).startswith(_BLOBS):
        request["accept_stored_body"] = True
    answer = json.loads(runtime.call(_http_fetch.fetch, json.dumps(request)))
    stored = answer.get("stored_body")
    return Response(
        answer["status"],
        answer["headers"],
        _load_body(stored) if stored else _bytes(answer, "body", "body_base64"),
        answer["url"],
        answer.get("payment_required"),
        tuple(answer.get("payment_offers", ())),
    )


def _store_body(body: bytes) -> str:
    """Pass a large request body to the node in chunks, and return its reference."""
    if len(body) > _BODY_BYTES_MAX:
        why = "the body is over 32 MiB, the limit for an HTTP body; transfer it in parts"
        raise Fault("invalid", why)
    digest = hashlib.sha256(body).digest()
    state = runtime.state()
    if digest in state.stored_bodies:
        return state.stored_bodies[digest]
    with state.uploading:
        for offset in range(0, len(body), _PIECE_BYTES):
            end = offset + _PIECE_BYTES
            method = "PUT" if end < len(body) else "POST"
            reply = _fetch(f"{_BLOBS}/request/{offset}", method=method, body=body[offset:end])
        state.stored_bodies[digest] = reply.text
    return state.stored_bodies[digest]


def _load_body(reference: str) -> bytes:
    """Download a large HTTP response body that the node has stored under `reference`.

    Any failure raises `Fault` with the code "unknown", because the HTTP request was already sent
    and may have taken effect.
    """
    size = int(reference.partition("/")[2])
    try:
        body = io.BytesIO(bytes(size))  # growing the buffer would need twice the memory
        while body.tell() < size:
            body.write(_fetch(f"{_BLOBS}/response/{reference}/{body.tell()}").body)
        return body.getvalue()
    except MemoryError:
        raise Fault("unknown", f"the response has {size} bytes: raise memory_mb") from None
    except Fault as fault:
        raise Fault("unknown", fault.why) from fault
