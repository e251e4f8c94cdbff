"""Send agents' allowed HTTP requests, each at most once, and return the responses.

    leak check ─▶ connect ─▶ inject secrets ─▶ still allowed? ─▶ send ─▶ read within limits
                                                                           │
                 guest ◀── JSON ◀── redact secrets ◀── decompress ◀────────┘

A request that fails before its first byte is sent had no effect. A later failure has the code
`unknown`: the server may have processed the request, so it is not retried. Error messages never
include text from the server, which could echo a secret.
"""

import json
import ssl
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Final, NoReturn
from urllib.parse import urljoin

import trio

from akshi_mesh.http import challenge
from akshi_mesh.http.challenge import PaymentsPort
from akshi_mesh.http.client import (
    KEPT_S,
    Headers,
    HttpClient,
    HttpResponse,
    RequestContext,
    unusable,
)
from akshi_mesh.http.dial import Lookup
from sandbox.capabilities.http_fetch import (
    OutboundRequest,
    answer_of,
    cutting_header,
    is_searchable,
    visible_headers,
)
from sandbox.errors import ActFailed, AuditUnavailable, FaultCode, MalformedInput, PortRefused
from sandbox.formats import long_json
from sandbox.pacing.rate import settle
from sandbox.pacing.ticks import wait_tick
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.secrets import SCAN_BYTES, Redactor

BODY_BYTES_MAX: Final = 1 << 20
ANSWER_BYTES_MAX: Final = 1 << 20  # the size limit of a host call
STREAM_BYTES_MAX: Final = 8 << 30  # per download; the largest wheels are 3 GB
HOPS_MAX: Final = 5  # redirects per request

_REDIRECTS = frozenset({301, 302, 303, 307, 308})
_BODILESS = frozenset({204, 304})
# Headers that survive a cross-origin redirect. Any other header could be a credential.
_HARMLESS = frozenset({"accept", "accept-language", "content-type", "user-agent"})


@dataclass(frozen=True, slots=True)
class _Sending:
    """An HTTP request to send: the agent's original one, or one that follows a redirect."""

    url: Url
    method: str
    headers: tuple[tuple[str, str], ...]
    body: bytes
    rule: EndpointRule
    is_first: bool = True


@dataclass(frozen=True, slots=True)
class _Answer:
    """A complete, unredacted response. The guest must not see it until secrets are removed."""

    status: int
    raw: Headers
    body: tuple[bytes, ...]
    streamed_bytes: int | None = None  # set if the body was streamed to the request's sink


class Fetcher:
    """The `HttpPort` that sends agents' requests. Its `run` method closes idle connections.

    Args:
        secrets: The secrets to inject, and to scan requests and responses for.
        payments: Handles payment challenges and proofs, or None if payments are disabled.
        tls: Returns the TLS context that verifies servers. Defaults to the node's.
        lookup: Resolves a hostname. The default is the system resolver with separate threads per
            agent, so that one agent's hanging lookups do not delay another agent.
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
        """Close all idle connections; the others close after their requests."""
        for client in self._clients.values():
            client.close()

    async def fetch(self, request: OutboundRequest) -> str:
        """Send `request`, and return the response as JSON for the guest.

        Raises:
            PortRefused: The request may have been sent only if the code is `unknown`.
        """
        client = self._clients.get(request.agent)
        if client is None:
            client = self._clients[request.agent] = HttpClient(tls=self._tls, lookup=self._lookup)
        context = RequestContext(request.still_allowed)
        try:
            with trio.fail_after(request.timeout_s) as limit, client.share.charged():
                return await self._fetch(request, client, context, limit)
        except (PortRefused, AuditUnavailable, trio.TooSlowError) as failure:
            if isinstance(failure, PortRefused) and not context.has_left:
                raise
            code = FaultCode.UNKNOWN if context.has_left else FaultCode.UNAVAILABLE
            raise ActFailed(code, _why(failure, request)) from failure

    async def _fetch(
        self,
        request: OutboundRequest,
        client: HttpClient,
        context: RequestContext,
        limit: trio.CancelScope,
    ) -> str:
        rule = request.rule_for(request.url, request.method)
        if rule is None:
            raise ActFailed(
                FaultCode.NOT_ALLOWED,
                f"{request.url.origin} is not in the agent's allowed endpoints",
            )
        await self._refuse_leaks(request)
        self._refuse_parts(request)
        sending = _Sending(request.url, request.method, request.headers, request.body, rule)
        for _ in range(HOPS_MAX + 1):
            answer = await self._exchange(request, sending, client, context, limit)
            if answer.streamed_bytes is not None:
                return json.dumps({"status": answer.status, "bytes": answer.streamed_bytes})
            self._require_searchable(request, sending.url, answer.status, answer.raw)
            following = await _next(request, sending, answer, self._secrets)
            if following is None:
                return await self._redacted_response(request, sending.url, answer)
            sending = following
        raise unusable(f"a redirect beyond the limit of {HOPS_MAX}")

    async def _refuse_leaks(self, request: OutboundRequest) -> None:
        texts = [str(request.url), *(f"{name}: {value}" for name, value in request.headers)]
        sent = (*(text.encode() for text in texts), request.body)
        found = await self._secrets.leaks(request.agent, *sent)
        if found is not None:
            raise ActFailed(FaultCode.NOT_ALLOWED, f"the request contains the secret {found}")

    def _refuse_parts(self, request: OutboundRequest) -> None:
        """Reject a request for partial content if the server knows one of the node's credentials.

        An agent could otherwise read the credential back in fragments that redaction would not
        recognize.
        """
        header = cutting_header(request.headers)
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
        return request.payment is not None or self._secrets.are_known_to(url)

    async def _exchange(
        self,
        request: OutboundRequest,
        sending: _Sending,
        client: HttpClient,
        context: RequestContext,
        limit: trio.CancelScope,
    ) -> _Answer:
        url = sending.url
        is_private = sending.rule.is_private
        async with client.connection(url, is_private=is_private) as connection:
            response = await connection.ask(
                sending.method,
                url,
                self._headers(request, sending),
                sending.body,
                context=context,
                bytes_max=BODY_BYTES_MAX if request.sink is None else STREAM_BYTES_MAX,
                inflates=request.sink is None,  # a streamed chunk could inflate a thousandfold
            )
            status = response.status
            raw = response.headers
            may_follow = status in _REDIRECTS and sending.rule.follows
            if request.sink is None or status in _BODILESS or may_follow:
                response.bytes_max = BODY_BYTES_MAX
                return _Answer(status, raw, tuple([piece async for piece in response]))
            return _Answer(status, raw, (), await self._pass(request, url, response, limit))

    async def _pass(
        self, request: OutboundRequest, url: Url, response: HttpResponse, limit: trio.CancelScope
    ) -> int:
        """Stream `response` to `request.sink` with secrets redacted, and return the body's size.

        The deadline of `limit` is extended after each chunk.
        """
        sink = request.sink
        size = 0
        assert sink is not None
        self._require_searchable(request, url, response.status, response.headers)
        redactor = self._secrets.redactor(request.agent, request.url, url)
        await sink.begin(response.status, _clean_headers(redactor, response.headers))
        async for piece in response:
            size += len(piece)
            for start in range(0, len(piece), SCAN_BYTES):
                await sink.write(redactor.feed(piece[start : start + SCAN_BYTES]))
                await settle()
            limit.deadline = trio.current_time() + request.timeout_s
        await sink.write(redactor.finish())
        return size

    def _headers(self, request: OutboundRequest, sending: _Sending) -> Headers:
        """Return the headers to send.

        Secrets and payment proofs override the guest's headers, but are never added after a
        redirect.
        """
        if not sending.is_first:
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
        body = await without_secrets(redactor, b"".join(answer.body))
        headers = _clean_headers(redactor, answer.raw)
        offers = self._offers(request, url, answer, redactor)
        shown = answer_of(
            answer.status,
            headers,
            body,
            redactor.text(str(url)),
            payment_required=offers[0]["charge"] if offers else None,
        )
        # A separate key, because agents pass all of `payment_required` to `spend.charge`.
        if offers:
            shown = {**shown, "payment_offers": offers}
        try:
            return await long_json.write(shown, bytes_max=ANSWER_BYTES_MAX)
        except MalformedInput as malformed:
            raise unusable(malformed.why) from malformed

    def _offers(
        self, request: OutboundRequest, url: Url, answer: _Answer, redactor: Redactor
    ) -> list[dict[str, object]]:
        """Store the server's payment offers, and return each with its `spend.charge` arguments."""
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
            for asked in challenge.read_all(answer.status, answer.raw, b"".join(answer.body))
            # Skip a payee that contains a secret, since it would be displayed and recorded.
            if redactor.text(asked.payee) == asked.payee
        ]


def _clean_headers(redactor: Redactor, raw: Headers) -> dict[str, str]:
    visible = visible_headers(raw).items()
    return {redactor.text(name): redactor.text(value) for name, value in visible}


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


async def _next(
    request: OutboundRequest, sending: _Sending, answer: _Answer, secrets: SecretsPort
) -> _Sending | None:
    """Return the request that follows a redirect, or None if there is none to follow."""
    if answer.status not in _REDIRECTS or not sending.rule.follows or request.hop is None:
        return None
    location = next((value for name, value in answer.raw if name.lower() == "location"), None)
    if location is None:
        return None
    try:
        url = Url.parse(urljoin(str(sending.url), location))
    except (MalformedInput, ValueError) as malformed:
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
    if rule is None or not rule.follows:
        raise unusable("a redirect to an endpoint that no rule allows")
    if (why := request.hop(url, method)) is not None:
        raise unusable(f"a redirect that is not allowed: {why}")
    is_near = url.origin == sending.url.origin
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
            return f"no answer within {request.timeout_s:g} s"
