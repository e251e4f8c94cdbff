"""Send agents' allowed HTTP requests, each at most once, and return the responses.

    leak check ─▶ connect ─▶ inject secrets ─▶ still allowed? ─▶ send ─▶ read within limits
                                                                           │
                 guest ◀── JSON ◀── redact secrets ◀── decompress ◀────────┘

A body that is too large for a host call is streamed from or to the task's `BodyStore`, so the node
holds about a megabyte per transfer.

A request that fails before its first byte is sent had no effect. A later failure has the code
`unknown`: the server may have processed the request, so it is not retried. Error messages never
include text from the server, which could echo a secret.
"""

import json
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NoReturn
from urllib.parse import urljoin

import trio

from akshi_mesh.http import challenge, s3
from akshi_mesh.http.archives import ARCHIVE_SUFFIXES, StoredArchive, is_labeled_archive
from akshi_mesh.http.challenge import PaymentsPort
from akshi_mesh.http.client import (
    KEPT_S,
    Headers,
    HttpClient,
    HttpResponse,
    RequestContext,
    StreamedBody,
    unusable,
)
from akshi_mesh.http.cookies import CookieJar
from akshi_mesh.http.dial import Lookup
from sandbox.capabilities.body_store import chunks_of
from sandbox.capabilities.http_fetch import (
    OutboundRequest,
    answer_of,
    is_searchable,
    partial_response_header,
    visible_headers,
)
from sandbox.capabilities.s3_fetch import access_key
from sandbox.errors import ActFailed, AuditUnavailable, FaultCode, MalformedInput, PortRefused
from sandbox.formats import compressed_body, long_json, stored_body
from sandbox.formats.stored_body import StoredBody
from sandbox.pacing.rate import settle
from sandbox.pacing.ticks import wait_tick
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.reserved_hosts import leads_to_node
from sandbox.rules.s3_signatures import signed_headers
from sandbox.rules.secrets import SCAN_BYTES, Redactor

BODY_BYTES_MAX: Final = 1 << 20  # a larger response is stored instead of buffered
ANSWER_BYTES_MAX: Final = 1 << 20  # the size limit of a host call
STREAM_BYTES_MAX: Final = 8 << 30  # per download; the largest wheels are 3 GB
PROGRESS_BYTES: Final = 1 << 20  # a large transfer's timeout restarts after this many bytes
OVERLAP_BYTES: Final = 32 << 10  # more than the longest encoding of a secret
HOPS_MAX: Final = 5  # redirects per request

_REDIRECTS = frozenset({301, 302, 303, 307, 308})
_BODILESS = frozenset({204, 304})
_WRITING = ("POST", "PUT", "PATCH", "DELETE")
# Headers that survive a cross-origin redirect. Any other header could be a credential.
_HARMLESS = frozenset(
    {"accept", "accept-language", "content-encoding", "content-type", "user-agent"}
)


@dataclass(frozen=True, slots=True)
class _Sending:
    """An HTTP request to send: the agent's original one, or one that follows a redirect."""

    url: Url
    method: str
    headers: tuple[tuple[str, str], ...]
    body: bytes | StreamedBody
    rule: EndpointRule
    is_first: bool = True
    body_hash: str = ""  # only for an S3 request


@dataclass(frozen=True, slots=True)
class _Answer:
    """A complete, unredacted response. The guest must not see it until secrets are removed."""

    status: int
    raw: Headers
    body: bytes
    streamed_bytes: int | None = None  # set if the body was streamed to the request's sink
    stored: StoredBody | None = None  # set if the body was redacted and stored


class _Timeout:
    """A request's timeout, which restarts while a large transfer makes progress."""

    def __init__(self, scope: trio.CancelScope, timeout_s: float) -> None:
        self._scope = scope
        self._timeout_s = timeout_s
        self._transferred_bytes = 0

    def restart(self) -> None:
        self._scope.deadline = trio.current_time() + self._timeout_s
        self._transferred_bytes = 0

    def count(self, chunk: bytes) -> None:
        self._transferred_bytes += len(chunk)
        if self._transferred_bytes >= PROGRESS_BYTES:
            self.restart()


class Fetcher:
    """The `HttpPort` that sends agents' requests. Its `run` method closes idle connections.

    Without `payments`, payments are disabled. Without `lookup`, each agent has its own resolver
    threads, so that one agent's hanging lookups do not delay another agent.
    """

    def __init__(
        self,
        secrets: SecretsPort,
        *,
        payments: PaymentsPort | None = None,
        tls: Callable[[], ssl.SSLContext] | None = None,
        lookup: Lookup | None = None,
    ) -> None:
        self._secrets = secrets
        self.payments = payments
        self._tls = tls
        self._lookup = lookup
        self._clients: dict[str, HttpClient] = {}  # by agent

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Close idle connections until cancelled; then close all connections."""
        task_status.started()
        try:
            while True:
                await wait_tick(KEPT_S)
                for client in self._clients.values():
                    client.close_idle(KEPT_S)
        finally:
            self.close()

    def close(self) -> None:
        """Close all idle connections. Connections that are in use are not affected."""
        for client in self._clients.values():
            client.close()

    async def fetch(self, request: OutboundRequest) -> str:
        """Send an agent's HTTP request, and return the response as JSON with secrets redacted.

        Raises:
            PortRefused: The request failed. If the error code is `unknown`, the server may have
                received it. With any other code, nothing was sent, or it only read from S3.
        """
        client = self._clients.get(request.agent)
        if client is None:
            client = self._clients[request.agent] = HttpClient(tls=self._tls, lookup=self._lookup)
        context = RequestContext(request.stop_reason)
        try:
            with trio.fail_after(request.timeout_s) as scope, client.share.charged():
                limit = _Timeout(scope, request.timeout_s)
                return await self._fetch(request, client, context, limit)
        except (PortRefused, AuditUnavailable, trio.TooSlowError) as failure:
            is_s3_read = request.s3 is not None and request.s3.verb == "GET"
            if isinstance(failure, PortRefused) and (is_s3_read or not context.has_left):
                raise
            code = FaultCode.UNKNOWN if context.has_left else FaultCode.UNAVAILABLE
            raise ActFailed(code, _why(failure, request)) from failure

    async def _fetch(
        self,
        request: OutboundRequest,
        client: HttpClient,
        context: RequestContext,
        limit: _Timeout,
    ) -> str:
        rule = request.rule_for(request.url, request.method)
        if rule is None:
            raise ActFailed(
                FaultCode.NOT_ALLOWED,
                f"{request.url.origin} is not in the agent's allowed endpoints",
            )
        await self._refuse_leaks(request)
        self._refuse_parts(request)
        body: bytes | StreamedBody = request.body
        if request.stored_body is not None:
            client.bulk_share.take_over()
            body = _upload(request, request.stored_body, limit)
            await self._refuse_streamed_leaks(request, body.chunks())
        headers = request.headers
        if request.compression and not await self._scan_decompressed(request, body, limit):
            headers = tuple(pair for pair in headers if pair[0].lower() != "content-encoding")
        body_hash = await s3.hash_of(body) if request.s3 else ""
        url = s3.url_to_send(request, self._secrets)
        sending = _Sending(url, request.method, headers, body, rule, body_hash=body_hash)
        cookies = CookieJar()
        for _ in range(HOPS_MAX + 1):
            sent = replace(sending, headers=sending.headers + cookies.headers_for(sending.url))
            answer = await self._exchange(request, sent, client, context, limit)
            if answer.streamed_bytes is not None:
                return json.dumps({"status": answer.status, "bytes": answer.streamed_bytes})
            self._require_searchable(request, sending.url, answer.status, answer.raw)
            following = await _next(request, sending, answer, self._secrets)
            if following is None:
                return await self._redacted_response(request, sending.url, answer)
            # A cookie from a server that gets a secret could stand in for that secret.
            if request.as_page and not self._secrets.has_secret_for(sending.url):
                cookies.store(sending.url, answer.raw)
            sending = following
        raise unusable(f"a redirect beyond the limit of {HOPS_MAX}")

    async def _refuse_leaks(self, request: OutboundRequest) -> None:
        texts = [str(request.url), *(f"{name}: {value}" for name, value in request.headers)]
        sent = (*(text.encode() for text in texts), request.body)
        found = await self._secrets.leaks(request.agent, *sent)
        if found is not None:
            raise ActFailed(FaultCode.NOT_ALLOWED, f"the request contains the secret {found}")

    async def _refuse_streamed_leaks(
        self, request: OutboundRequest, chunks: Iterable[bytes]
    ) -> None:
        """Raise ActFailed if a body contains a secret. Call this before sending any of the body."""
        overlap = b""
        for batch in _batches(chunks):
            if batch:
                text = overlap + batch
                # As in a small body, guessable passwords are only looked for at the start.
                found = await self._secrets.leaks(request.agent, text, are_sent=not overlap)
                if found is not None:
                    why = f"the request contains the secret {found}"
                    raise ActFailed(FaultCode.NOT_ALLOWED, why)
                overlap = text[-OVERLAP_BYTES:]
            await settle()

    async def _scan_decompressed(
        self, request: OutboundRequest, body: bytes | StreamedBody, limit: _Timeout
    ) -> bool:
        """Scan the content of a compressed body for secrets, and return whether that was all of it.

        Raises ActFailed if there is a secret, even in a body that turns out to be corrupt.
        """
        chunks = body.chunks() if isinstance(body, StreamedBody) else [body]
        bytes_max = compressed_body.CONTENT_BYTES_MAX
        problem = ""

        def content() -> Iterator[bytes]:
            nonlocal problem
            try:
                for piece in compressed_body.pieces_of(
                    chunks, request.compression, bytes_max=bytes_max
                ):
                    limit.count(piece.content)
                    yield piece.content
            except MalformedInput as malformed:
                problem = malformed.why

        await self._refuse_streamed_leaks(request, content())
        if problem:
            request.on_unchecked_body(problem)
        return not problem

    def _refuse_parts(self, request: OutboundRequest) -> None:
        """Reject a request for partial content if the server knows one of the node's credentials.

        An agent could otherwise read the credential back in fragments that redaction would not
        recognize.
        """
        header = partial_response_header(request.headers)
        if header is not None and self._may_show_a_credential(request, request.url):
            why = f"a request to a server that gets a credential may not have the header {header}"
            raise ActFailed(FaultCode.INVALID, why)

    def _require_searchable(
        self, request: OutboundRequest, url: Url, status: int, raw: Headers
    ) -> None:
        if self._may_show_a_credential(request, url) and not is_searchable(status, raw):
            raise unusable("in a form that cannot be scanned for credentials")

    def _may_show_a_credential(self, request: OutboundRequest, url: Url) -> bool:
        """Return whether the response could echo a secret or payment proof back to the agent."""
        return request.payment is not None or self._secrets.has_secret_for(url)

    async def _exchange(
        self,
        request: OutboundRequest,
        sending: _Sending,
        client: HttpClient,
        context: RequestContext,
        limit: _Timeout,
    ) -> _Answer:
        url = sending.url
        is_private = sending.rule.is_private
        asks_gzip = _may_compress(request, sending)
        async with client.connection(url, is_private=is_private) as connection:
            response = await connection.ask(
                sending.method,
                url,
                self._headers(request, sending),
                sending.body,
                context=context,
                bytes_max=STREAM_BYTES_MAX,
                inflates=True,
                requests_gzip=asks_gzip,
                keeps_encoding=request.s3 is not None,
            )
            if request.s3 and (short := await s3.short_answer(response, request, self._secrets)):
                return _Answer(response.status, *short)
            status = response.status
            raw = response.headers
            _refuse_redirect_to_node(url, status, raw)
            may_follow = status in _REDIRECTS and sending.rule.follows
            has_body = status not in _BODILESS and not may_follow
            body: AsyncIterator[bytes] = response
            paths = (request.url.path, url.path)
            if is_labeled_archive(response, paths, asked_gzip=asks_gzip):
                new_redactor = partial(self._secrets.redactor, request.agent, request.url, url)
                body = StoredArchive(response, new_redactor)
            if has_body and request.sink is not None:
                client.bulk_share.take_over()
                size_bytes = await self._pass(request, url, response, body, limit)
                return _Answer(status, raw, b"", size_bytes)
            if has_body and request.bodies is not None and sending.method != "HEAD":
                _refuse_declared_size(raw, s3.bytes_max_of(request))
                # `_store` limits the decompressed size. This also bounds input without output.
                response.bytes_max = 2 * s3.bytes_max_of(request)
                if s3.is_followed(response, request):
                    client.bulk_share.take_over()
                    self._require_searchable(request, url, status, raw)
                    stored = await self._store(
                        request, url, bytearray(), body, limit, followed=response
                    )
                    return _Answer(status, raw, b"", stored=stored)
            else:
                response.bytes_max = BODY_BYTES_MAX
            start = bytearray()
            async for piece in body:
                start += piece
                if len(start) > BODY_BYTES_MAX:
                    client.bulk_share.take_over()
                    self._require_searchable(request, url, status, raw)
                    stored = await self._store(request, url, start, body, limit)
                    return _Answer(status, raw, b"", stored=stored)
            return _Answer(status, raw, bytes(start))

    async def _store(
        self,
        request: OutboundRequest,
        url: Url,
        start: bytearray,
        body: AsyncIterator[bytes],
        limit: _Timeout,
        *,
        followed: HttpResponse | None = None,
    ) -> StoredBody:
        """Save a large response body to the task's body store, with secrets redacted.

        `start` holds the bytes already read from `body`, and is cleared to free its memory. The
        agent reads the body of the response `followed` from the store while it is being written.
        """
        assert request.bodies is not None
        redactor = self._secrets.redactor(request.agent, request.url, url)
        limit.restart()
        writer = request.bodies.writer(is_redacted=True, bytes_max=s3.bytes_max_of(request))

        async def write(clean: bytes) -> None:
            if request.s3:  # before the agent can read bytes that redaction has changed
                s3.refuse_redacted(redactor)
            await writer.write(clean)

        with closing(writer):
            if followed is not None and request.on_download is not None:
                headers = _clean_headers(redactor, followed.headers)
                headers |= s3.stored_encoding(redactor, followed.headers)
                headers |= _declared_framing(redactor, followed.headers)
                s3.refuse_redacted(redactor)
                request.on_download(followed.status, headers, writer)
            await _write_redacted(redactor, start, write)
            start.clear()
            async for piece in body:
                await _write_redacted(redactor, piece, write)
                limit.count(piece)
            await write(redactor.finish())
            return await writer.finish()

    async def _pass(
        self,
        request: OutboundRequest,
        url: Url,
        response: HttpResponse,
        body: AsyncIterator[bytes],
        limit: _Timeout,
    ) -> int:
        """Stream the `body` of `response` to `request.sink`, redacted, and return its size.

        The timeout restarts after each chunk.
        """
        sink = request.sink
        size = 0
        assert sink is not None
        self._require_searchable(request, url, response.status, response.headers)
        redactor = self._secrets.redactor(request.agent, request.url, url)
        await sink.begin(response.status, _clean_headers(redactor, response.headers))
        async for piece in body:
            size += len(piece)
            await _write_redacted(redactor, piece, sink.write)
            limit.restart()
        await sink.write(redactor.finish())
        return size

    def _headers(self, request: OutboundRequest, sending: _Sending) -> Headers:
        """Return the headers to send.

        Secrets and payment proofs override the guest's headers, but are never added after a
        redirect, or to a request that only the web rule allows.
        """
        if request.s3:
            grant = request.s3.grant
            key = access_key(self._secrets, request.agent, grant, is_used=True)
            return signed_headers(
                key,
                grant.region,
                sending.method,
                sending.url,
                sending.headers,
                body_hash=sending.body_hash,
                now_s=time.time(),
            )
        if not sending.is_first or sending.rule.is_web:
            return sending.headers
        injections = self._secrets.injections(request.agent, sending.url, sending.method)
        ours = [(injection.header, injection.value) for injection in injections]
        if request.payment is not None:
            ours.append(self._proof(request, request.payment))
        replaced = {name.lower() for name, _ in ours}
        return [*(pair for pair in sending.headers if pair[0].lower() not in replaced), *ours]

    def _proof(self, request: OutboundRequest, payment: str) -> tuple[str, str]:
        if self.payments is None:
            raise ActFailed(FaultCode.INVALID, "payments are not enabled on this node")
        return self.payments.proof(request.agent, payment, request.url.origin)

    async def _redacted_response(self, request: OutboundRequest, url: Url, answer: _Answer) -> str:
        # Create the redactor only now, to cover secrets that changed while we were connecting.
        redactor = self._secrets.redactor(request.agent, request.url, url)
        body = await without_secrets(redactor, answer.body)
        headers = _clean_headers(redactor, answer.raw)
        if request.s3:
            headers |= s3.stored_encoding(redactor, answer.raw)
            s3.refuse_redacted(redactor)
        if any(name.lower() == "set-cookie" for name, _ in answer.raw):
            request.on_cookie()
        if request.method == "HEAD" and answer.status not in _BODILESS:
            headers |= _declared_framing(redactor, answer.raw)
        offers = self._offers(request, url, answer, redactor)

        async def serialized(content: bytes | StoredBody) -> str:
            shown = answer_of(
                answer.status,
                headers,
                content,
                redactor.text(str(url)),
                payment_required=offers[0]["charge"] if offers else None,
            )
            # A separate key, because agents pass all of `payment_required` to `spend.charge`.
            if offers:
                shown = {**shown, "payment_offers": offers}
            return await long_json.write(shown, bytes_max=ANSWER_BYTES_MAX)

        try:
            return await serialized(answer.stored or body)
        except MalformedInput as malformed:
            if request.bodies is None or not body:
                raise unusable(malformed.why) from malformed
        # Base64 or JSON escapes made the body too large for a host call.
        with closing(request.bodies.writer(is_redacted=True)) as writer:
            for start in range(0, len(body), SCAN_BYTES):
                await writer.write(body[start : start + SCAN_BYTES])
                await settle()
            return await serialized(await writer.finish())

    def _offers(
        self, request: OutboundRequest, url: Url, answer: _Answer, redactor: Redactor
    ) -> list[dict[str, object]]:
        """Store the payment options in an HTTP 402 response, and describe them for the agent.

        Each description has the arguments that the agent must pass to `spend.charge` in order to
        pay. The result is empty if the agent may not make payments.
        """
        if self.payments is None or not self.payments.may_pay(request.agent):
            return []
        return [
            {
                "network": asked.network,
                "charge": {
                    "challenge": self.payments.challenged(request.agent, url.origin, asked),
                    "amount_micros": asked.amount.micro,
                    "currency": asked.amount.currency,
                    "rail": asked.rail,
                    "payee": asked.payee,
                },
            }
            for asked in challenge.read_all(answer.status, answer.raw, answer.body)
            # Skip a payee that contains a secret, since it would be displayed and recorded.
            if redactor.text(asked.payee) == asked.payee
        ]


def _upload(request: OutboundRequest, body: StoredBody, limit: _Timeout) -> StreamedBody:
    """Return a request body that streams `body`, a large body that the node stored for the task.

    Each chunk sent counts as progress for the timeout `limit`.
    """
    store = request.bodies
    if store is None:
        raise ActFailed(FaultCode.UNAVAILABLE, "this node cannot store large HTTP bodies")

    def chunks() -> Iterator[bytes]:
        for chunk in chunks_of(store, body):
            yield chunk
            limit.count(chunk)

    return StreamedBody(body.size_bytes, chunks)


def _batches(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Join short chunks, because each scan repeats its overlap.

    Yields empty bytes while a batch is incomplete, so that the caller can let other tasks run.
    """
    batch = bytearray()
    for chunk in chunks:
        batch += chunk
        if len(batch) < 2 * OVERLAP_BYTES:
            yield b""
        else:
            yield bytes(batch)
            batch.clear()
    yield bytes(batch)


def _may_compress(request: OutboundRequest, sending: _Sending) -> bool:
    """Return whether it is safe to request a gzip-compressed response on the agent's behalf."""
    # Servers change the ETag of a compressed response, which breaks conditional requests. Only
    # package indexes are worth that, because their pages are large and shrink tenfold.
    if not any(rule.is_index and rule.covers(sending.url, "GET") for rule in request.rules):
        return False
    names = {name.lower() for name, _ in sending.headers}
    # A range would apply to the compressed bytes, and an archive is compressed already.
    is_archive = sending.url.path.endswith((".gz", *ARCHIVE_SUFFIXES))
    if sending.method != "GET" or is_archive or names & {"range", "if-match"}:
        return False
    may_write = any(request.rule_for(sending.url, method) for method in _WRITING)
    return request.sink is not None or not may_write


def _refuse_declared_size(raw: Headers, bytes_max: int) -> None:
    """Refuse an oversized response before reading it. h11 has validated Content-Length."""
    for name, value in raw:
        if name.lower() == "content-length" and int(value) > bytes_max:
            raise unusable(stored_body.too_large(bytes_max))


async def _write_redacted(
    redactor: Redactor, data: bytes | bytearray, write: Callable[[bytes], Awaitable[None]]
) -> None:
    for start in range(0, len(data), SCAN_BYTES):
        await write(redactor.feed(bytes(data[start : start + SCAN_BYTES])))
        await settle()


def _clean_headers(redactor: Redactor, raw: Headers) -> dict[str, str]:
    visible = visible_headers(raw).items()
    return {redactor.text(name): redactor.text(value) for name, value in visible}


def _declared_framing(redactor: Redactor, raw: Headers) -> dict[str, str]:
    """Return the header that gives the length in a HEAD response, or says that it is unknown.

    A result always has one of the two. Release 0.10 stored neither, and the guest's proxy reported
    a length of 0. It must do so again when it replays such a result, or the task could diverge.
    """
    length = next((value for name, value in raw if name.lower() == "content-length"), "")
    if length and redactor.text(length) == length:
        return {"content-length": length}
    return {"transfer-encoding": "chunked"}


async def without_secrets(redactor: Redactor, data: bytes) -> bytes:
    """Redact secrets from `data`.

    Call this in a task whose event loop time is limited by a `LoopShare`: a server can echo a
    secret many times, and each occurrence costs CPU time.
    """
    clean = []
    for start in range(0, len(data), SCAN_BYTES):
        clean.append(redactor.feed(data[start : start + SCAN_BYTES]))
        await settle()
    return b"".join((*clean, redactor.finish()))


def _refuse_redirect_to_node(url: Url, status: int, headers: Headers) -> None:
    """Raise for a redirect to the node, which the agent's own HTTP client might follow."""
    locations = (value for name, value in headers if name.lower() == "location")
    if status in _REDIRECTS and any(leads_to_node(to, from_host=url.host) for to in locations):
        raise unusable("a redirect to one of the node's own hosts")


async def _next(
    request: OutboundRequest, sending: _Sending, answer: _Answer, secrets: SecretsPort
) -> _Sending | None:
    """If the response `answer` is a redirect to follow, return the next request; otherwise None.

    Raises RequestFailed if the redirect's URL is invalid, contains a secret or is not allowed.
    """
    may_follow = sending.rule.follows or request.as_page
    if answer.status not in _REDIRECTS or not may_follow or request.hop is None:
        return None
    location = next((value for name, value in answer.raw if name.lower() == "location"), None)
    if location is None:
        return None
    try:
        target = urljoin(str(sending.url), location)
        url = Url.parse(target.partition("#")[0] if request.as_page else target)
    except (MalformedInput, ValueError) as malformed:
        if request.as_page:  # the agent may be able to repair the URL
            return None
        raise unusable("a redirect to an invalid URL") from malformed
    # The server may have copied its secret into the location. Then neither the new server nor the
    # guest may get that URL.
    if await secrets.leaks(request.agent, str(url).encode()) is not None:
        raise unusable("a redirect to a URL that contains a secret")
    method = sending.method
    body = sending.body
    # Like browsers: 301, 302 and 303 turn a POST into a GET; 307 and 308 repeat it. Fetch §4.4.
    if (answer.status == 303 and method != "HEAD") or (answer.status < 303 and method == "POST"):
        method = "GET"
        body = b""
    rule = request.rule_for(url, method)
    is_near = url.origin == sending.url.origin
    if request.as_page and (rule is None or not sending.rule.follows):
        # Within one origin, a redirect carries data nowhere new. The agent gets any other redirect,
        # and one that needs a secret or an approval, and may make that request itself.
        if rule is None or not is_near or secrets.has_secret_for(url) or request.hop(url, method):
            return None
    elif rule is None or not rule.follows:
        raise unusable("a redirect to an endpoint that no rule allows")
    elif (why := request.hop(url, method)) is not None:
        raise unusable(f"a redirect that is not allowed: {why}")
    headers = tuple(_surviving(sending.headers, has_body=bool(body), is_near=is_near))
    return replace(
        sending, url=url, method=method, headers=headers, body=body, rule=rule, is_first=False
    )


def _surviving(
    headers: Iterable[tuple[str, str]], *, has_body: bool, is_near: bool
) -> Iterable[tuple[str, str]]:
    for name, value in headers:
        key = name.lower()
        if (is_near or key in _HARMLESS) and (has_body or not key.startswith("content-")):
            yield name, value


def _why(
    failure: PortRefused | AuditUnavailable | trio.TooSlowError, request: OutboundRequest
) -> str:
    match failure:
        case PortRefused():
            return failure.why
        case AuditUnavailable():
            return "the audit log of this node cannot be written"
        case _:
            remedy = "; raise the request's timeout_ms" if request.can_raise_timeout else ""
            return f"no answer within {request.timeout_s:g} s{remedy}"
