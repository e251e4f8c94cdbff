"""`http_fetch`: make one HTTP request to an allowed endpoint.

    {"url": "https://api.example.com/v1", "method": "POST", "headers": {"Accept": "text/plain"},
     "body": "text", "timeout_ms": 10000}
    {"status": 200, "headers": {"content-type": "text/plain"}, "body": "…", "url": "…"}

A guest cannot control framing, routing or credentials: headers for these are refused by name.

A compressed body keeps its `Content-Encoding` only if the scan for secrets and any approval have
seen its content (`sandbox.formats.compressed_body`). Otherwise a request with that header is
refused. The proxy for native agents passes the header as `content_encoding` instead, and such a
request is sent without the header, because programs have always had those requests sent.
"""

import base64
import binascii
import encodings.aliases
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import (
    ARGUMENTS_BYTES_MAX,
    Allow,
    CallContext,
    CallPreview,
    Declaration,
    Deny,
    Effect,
    HostCall,
    NodeState,
    require_port,
)
from sandbox.capabilities.body_store import BodyStore
from sandbox.capabilities.confirmations import IS_CALL_APPROVED
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput, MissingRight, PortRefused
from sandbox.formats import compressed_body, guest_json, json_cbor
from sandbox.formats.stored_body import INLINE_BYTES_MAX, OnDownload, StoredBody
from sandbox.hostcall import BodySink
from sandbox.pacing.spans import current_traceparent
from sandbox.rules.approvals import SHOWN_BYTES_MAX, UnsentField
from sandbox.rules.endpoint import (
    METHODS,
    URL_CHARS_MAX,
    WEB,
    EndpointRule,
    ObjectUrl,
    Url,
    named_rules,
)
from sandbox.rules.labels import Egress, Flow, Label, Reach
from sandbox.rules.permissions import Use
from sandbox.rules.reserved_hosts import RESERVED_HOSTS
from sandbox.rules.s3_requests import S3Request, scope_of_target

if TYPE_CHECKING:
    from sandbox.ports import Ports


HEADERS_MAX = 32
HEADER_CHARS_MAX = 4_096
HEADERS_CHARS_MAX = 8_192  # many servers refuse more than 8 KiB of headers
TIMEOUT_MS_DEFAULT = 30_000
TIMEOUT_MS_MAX = 300_000
SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})  # RFC 9110 §9.2.1
ENCODING_KEY: Final = "content_encoding"

body_sink: ContextVar[BodySink | None] = ContextVar("body_sink", default=None)  # set per call
on_download: ContextVar[OnDownload | None] = ContextVar("on_download", default=None)  # likewise

_INLINE_KEYS = frozenset({"body", "body_base64"})
_KEYS = _INLINE_KEYS | {
    "url",
    "method",
    "headers",
    "stored_body",
    "timeout_ms",
    "payment",
    "as_page",
    ENCODING_KEY,
}
_ENCODING_HEADER: Final = "Content-Encoding"
_COPY_KEY: Final = "decompressed"  # only occurs in approval requests
BATCH_KEY: Final = "batch"  # shown in place of the long body of a batch delete in S3
# No underscore: many servers treat X_Api_Key and X-Api-Key as the same header.
_NAME = re.compile(r"[A-Za-z][A-Za-z0-9-]{0,63}")
_VALUE = re.compile(r"(?:[\x21-\x7e](?:[\x20-\x7e]*[\x21-\x7e])?)?")
# An S3 object stores its headers, so they may also be metadata of any name, and text in UTF-8.
_OBJECT_NAME = re.compile(r"(?ai)[a-z][a-z0-9-]{0,63}|x-amz-meta-[\w.-]{1,128}")
_OBJECT_VALUE = re.compile(r"(?! )[^\x00-\x1f\x7f-\x9f\ud800-\udfff]*(?<! )")
_PAYMENT = re.compile(r"[A-Za-z0-9_.:-]{1,128}")  # an id from spend.charge
_BODILESS = frozenset({"GET", "HEAD"})
_ASCII = "".join(map(chr, range(0x20, 0x7F)))
_CHARSET_CHARS_MAX: Final = 64  # IANA's names have at most 45
_ALIASES: Final = encodings.aliases.aliases
_CHARSETS: Final = frozenset((*_ALIASES, *_ALIASES.values(), "cp875"))  # the charsets worth testing

# Default headers of urllib, requests and httpx. For an agent with labels, the node substitutes its
# own, because their spelling, order and version could be a covert channel.
_USUAL_HEADER: Final = re.compile(
    r"accept: \*/\*|user-agent: (?:Python-urllib/3|python-requests/2|python-httpx/0)\.\d\d(?:\.\d)?"
)

# Headers that a guest may not set, with the reasons.
_REFUSED: Final = {
    "controls message framing, so only the node may set it": re.compile(
        r"accept-encoding|connection|content-length|expect|http2-settings|keep-alive"
        r"|te|trailer|transfer-encoding|upgrade"
    ),
    "must be gzip or deflate, and is not allowed with GET or HEAD": re.compile(r"content-encoding"),
    "is not allowed: only the URL may determine the destination": re.compile(
        r"forwarded|host|proxy-.*|via|x-forwarded-.*|x-original-.*|x-real-ip|x-rewrite-.*"
    ),
    "carries credentials, so only the node may set it": re.compile(
        r"authorization|cookie2?|payment-signature|x-payment"
    ),
    "is not allowed: it would override the HTTP method": re.compile(
        r"x-http-method|x-(http-)?method-override"
    ),
    "is reserved for browsers": re.compile(r"sec-.*"),
}

# Headers that are forbidden in a request with a credential. The response is scanned for the
# credential, so it must be complete and in a known charset.
_CUTTING = re.compile(r"range|^(?:a-im|im|accept-charset|want-.*digest)$")
_CHARSET = re.compile(r"charset *=([^;,]*)")
_PARTIAL = frozenset({206, 226})  # RFC 9110 §15.3.7, RFC 3229 §10.4.1

# Hop-by-hop headers, and headers that a guest has no use for, such as cookies.
_HIDDEN_HEADER = re.compile(
    r"connection|content-(encoding|length)|keep-alive|proxy-(authenticate|connection)"
    r"|set-cookie2?|te|trailer|transfer-encoding|upgrade"
)


@dataclass(frozen=True, slots=True)
class FetchRequest:
    """A guest's validated HTTP request.

    Attributes:
        headers: Unique headers, with names in their original case.
        payment: The ID of a payment to prove to the server, or None.
        stored_body: A large body, which is sent instead of `body`.
        as_page: Whether to follow redirects within the origin, and return cookies during redirects.
    """

    url: Url
    method: str = "GET"
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""
    timeout_ms: int = TIMEOUT_MS_DEFAULT
    payment: str | None = None
    stored_body: StoredBody | None = None
    as_page: bool = False


@dataclass(frozen=True, slots=True)
class BodyEncoding:
    """The `Content-Encoding` of a request body.

    Attributes:
        name: The header's value, in lowercase.
        is_optional: Whether a body that cannot be checked is sent without the header.
        arguments: The guest's JSON request without the encoding, for an approval request.
    """

    name: str
    is_optional: bool
    arguments: Mapping[str, Any] = field(compare=False)


@dataclass(frozen=True, slots=True)
class OutboundRequest:
    """An allowed HTTP request, with the rules to enforce while sending it.

    Attributes:
        rules: The agent's endpoint rules, which control private addresses and redirects.
        stop_reason: Returns a reason to abort, or None. Called before sending and while reading.
        hop: Returns why a redirect to a URL and method is refused, or None. If `hop` is not set,
            redirects are not followed.
        sink: Receives the final response as a stream, if it has a body. `timeout_s` is then an idle
            timeout, and the result contains only the status and size.
        bodies: Holds `stored_body`, and receives a response that is too large for the result.
        can_raise_timeout: Whether the agent's author can ask for a longer `timeout_s`.
        as_page: As in `FetchRequest`.
        compression: How the body is compressed (one of `compressed_body.ENCODINGS`), or empty.
        on_unchecked_body: Called with the reason if the compressed body cannot be scanned to its
            end. Unless this raises, the request is sent without `Content-Encoding`.
        on_cookie: Called if the final response sets a cookie, which the guest does not get.
        s3: Set if this is an S3 request, which is signed instead of getting a secret's header.
        on_download: Called when a large S3 object starts to arrive, if the agent can follow it.
    """

    agent: str
    url: Url
    method: str
    headers: tuple[tuple[str, str], ...]
    body: bytes
    rules: tuple[EndpointRule, ...]
    timeout_s: float
    stop_reason: Callable[[], str | None]
    payment: str | None = None
    hop: Callable[[Url, str], str | None] | None = None
    sink: BodySink | None = None
    stored_body: StoredBody | None = None
    bodies: BodyStore | None = None
    can_raise_timeout: bool = False
    as_page: bool = False
    compression: str = ""
    on_unchecked_body: Callable[[str], None] = lambda _why: None
    on_cookie: Callable[[], None] = lambda: None
    s3: S3Request | None = None
    on_download: OnDownload | None = None

    def rule_for(self, url: Url, method: str) -> EndpointRule | None:
        """Merge all rules that allow `url` into one. Return None if there are none.

        Allowlist entries are additive: no entry removes what another allows.
        """
        covering = named_rules(self.rules, url, method)
        has_web = WEB in self.rules and WEB.covers(url, method)
        if not covering:
            return WEB if has_web else None
        is_private = any(rule.is_private for rule in covering)
        # The web rule must not let a public page redirect to a private endpoint.
        follows = any(rule.follows for rule in covering) or (has_web and not is_private)
        return replace(covering[0], is_private=is_private, follows=follows)


def read_fetch(table: Any, *, is_for_s3: bool = False) -> FetchRequest:
    """Parse an HTTP request from a guest's JSON value. Raises `MalformedInput`.

    `is_for_s3` also accepts the keys and headers that only an S3 object may have.
    """
    if not isinstance(table, dict):
        raise MalformedInput("expected an object with a url")
    if unknown := table.keys() - _KEYS:
        raise MalformedInput(f"unknown key {sorted(unknown)[0][:64]!r}")
    url = table.get("url")
    if not isinstance(url, str):
        raise MalformedInput("url must be a string")
    method = table.get("method", "GET")
    if method not in METHODS:
        raise MalformedInput(f"method must be one of {', '.join(METHODS)}")
    body = _read_body(table)
    stored_body = StoredBody.parse(table["stored_body"]) if "stored_body" in table else None
    if stored_body and table.keys() & _INLINE_KEYS:
        raise MalformedInput("expected stored_body or an inline body, not both")
    if (body or stored_body) and method in _BODILESS:
        raise MalformedInput(f"a {method} request cannot have a body")
    as_page = table.get("as_page", False)
    if not isinstance(as_page, bool) or (as_page and (method != "GET" or "payment" in table)):
        raise MalformedInput("as_page must be a boolean, and needs a GET without a payment")
    return FetchRequest(
        (ObjectUrl if is_for_s3 else Url).parse(url),
        method,
        _read_headers(table.get("headers", {}), is_for_s3=is_for_s3),
        body,
        _read_timeout(table.get("timeout_ms", TIMEOUT_MS_DEFAULT)),
        _read_payment(table.get("payment")),
        stored_body,
        as_page,
    )


def _split_encoding(table: Any) -> tuple[Any, BodyEncoding | None]:
    """Return a guest's JSON request without the encoding of its body, and that encoding.

    A `Content-Encoding` header that is not supported stays, so that `read_fetch` refuses it.
    """
    if not isinstance(table, dict):
        return table, None
    has_body = table.get("method", "GET") not in ("GET", "HEAD")
    if ENCODING_KEY in table:
        name = table[ENCODING_KEY]
        if not (isinstance(name, str) and has_body):
            raise MalformedInput(f"{ENCODING_KEY} must be a string, and needs a method with a body")
        rest = {key: value for key, value in table.items() if key != ENCODING_KEY}
        return rest, BodyEncoding(name.lower(), is_optional=True, arguments=rest)
    headers = table.get("headers")
    if has_body and isinstance(headers, dict):
        for header, value in headers.items():
            name = value.lower() if isinstance(value, str) else ""
            if header.lower() == _ENCODING_HEADER.lower() and name in compressed_body.ENCODINGS:
                others = {key: text for key, text in headers.items() if key != header}
                rest = table | {"headers": others}
                return rest, BodyEncoding(name, is_optional=False, arguments=rest)
    return table, None


def _read_body(table: dict[str, Any]) -> bytes:
    if "body" in table and "body_base64" in table:
        raise MalformedInput("expected body or body_base64, not both")
    text = table.get("body", table.get("body_base64", ""))
    if not isinstance(text, str):
        raise MalformedInput("the body must be a string")
    try:
        body = base64.b64decode(text, validate=True) if "body_base64" in table else text.encode()
    except (binascii.Error, ValueError) as malformed:
        raise MalformedInput("body_base64 is not base64") from malformed
    if len(body) > INLINE_BYTES_MAX:
        raise MalformedInput(f"the body exceeds {INLINE_BYTES_MAX} bytes")
    return body


def _read_headers(headers: object, *, is_for_s3: bool) -> tuple[tuple[str, str], ...]:
    if not isinstance(headers, dict) or len(headers) > HEADERS_MAX:
        raise MalformedInput(f"expected headers as an object with at most {HEADERS_MAX} keys")
    for name, value in headers.items():
        if not (_OBJECT_NAME if is_for_s3 else _NAME).fullmatch(name):
            raise MalformedInput(f"invalid header name {name[:64]!r}")
        if why := why_refused(name):
            raise MalformedInput(f"the header {name} {why}")
        if not isinstance(value, str) or len(value) > HEADER_CHARS_MAX:
            raise MalformedInput(
                f"the header {name} must be a string of at most {HEADER_CHARS_MAX} characters"
            )
        if not (_OBJECT_VALUE if is_for_s3 else _VALUE).fullmatch(value):
            raise MalformedInput(
                f"the header {name} must be printable ASCII without surrounding spaces"
            )
    if len({name.lower() for name in headers}) != len(headers):
        raise MalformedInput("a header occurs twice")
    if sum(len(name) + len(value) + 4 for name, value in headers.items()) > HEADERS_CHARS_MAX:
        raise MalformedInput(f"the headers exceed {HEADERS_CHARS_MAX} characters")
    return tuple(headers.items())


def why_refused(name: str) -> str | None:
    """Return why a guest may not set the header `name`, or None if it may."""
    return next((why for why, names in _REFUSED.items() if names.fullmatch(name.lower())), None)


def _read_timeout(value: object) -> int:
    if type(value) is not int or not 1 <= value <= TIMEOUT_MS_MAX:
        raise MalformedInput(f"expected timeout_ms from 1 to {TIMEOUT_MS_MAX}")
    return value


def _read_payment(value: object) -> str | None:
    if value is None:
        return None
    if not isinstance(value, str) or not _PAYMENT.fullmatch(value):
        raise MalformedInput("payment must be an ID returned by spend.charge")
    return value


def partial_response_header(headers: Iterable[tuple[str, str]]) -> str | None:
    """Return the first header that requests a partial response or an unusual charset."""
    for name, value in headers:
        charsets = map(_charset_name, _CHARSET.findall(value.lower()))
        is_usual = all(charset in _CHARSETS and _is_ascii_based(charset) for charset in charsets)
        if not is_usual or _CUTTING.search(name.lower()):
            return name
    return None


def is_searchable(status: int, headers: Iterable[tuple[str, str]]) -> bool:
    """Return whether a response can be scanned for secrets: complete and ASCII-compatible."""
    visible = visible_headers(headers)
    kind = visible.get("content-type", "").lower()
    is_whole = (
        status not in _PARTIAL and "content-range" not in visible and "byteranges" not in kind
    )
    return is_whole and _is_ascii_based(_charset_name(kind.partition("charset=")[2]))


def _charset_name(charset: str) -> str:
    """Return the charset name at the start of `charset`, normalized for Python's codecs."""
    name = charset.partition(";")[0].partition(",")[0].strip(" \"'")[:_CHARSET_CHARS_MAX]
    return encodings.normalize_encoding(name).replace(".", "_")


def _is_ascii_based(name: str) -> bool:
    """Return whether a character set encodes ASCII as ASCII; UTF-16, UTF-7 and EBCDIC do not."""
    # Python caches every codec name that it looks up, so a server could leak our memory with
    # made-up names. An unknown name is usually a misspelling of a common charset.
    if name not in _CHARSETS:
        return True
    try:
        return _ASCII.encode(name) == _ASCII.encode()
    except LookupError:  # not a character set, but a codec such as zlib
        return True
    except ValueError:
        return False


def visible_headers(headers: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return the response headers that an agent may see, without cookies or hop-by-hop headers.

    Names are lowercased, and the values of a repeated header are joined with commas.
    """
    visible: dict[str, str] = {}
    for name, value in headers:
        key = name.lower()
        if not _HIDDEN_HEADER.fullmatch(key):
            visible[key] = f"{visible[key]}, {value}" if key in visible else value
    return visible


def answer_of(
    status: int,
    headers: Mapping[str, str],
    body: bytes | StoredBody,
    url: str,
    *,
    payment_required: object = None,
) -> dict[str, object]:
    """Build the guest's HTTP response. `long_json.write` later encodes a binary body as base64."""
    answer: dict[str, object] = {"status": status, "headers": dict(headers)}
    if isinstance(body, StoredBody):
        answer = {"stored_body": str(body), **answer}  # first, so that a worker need not parse it
    else:
        try:
            answer["body"] = body.decode()
        except UnicodeDecodeError:
            answer["body_base64"] = body
    answer["url"] = url
    if payment_required is not None:
        answer["payment_required"] = payment_required
    return answer


class HttpPort(Protocol):
    """The node's HTTP client for agents."""

    async def fetch(self, request: OutboundRequest) -> str:
        """Send the request, and return the response as JSON."""


@dataclass(frozen=True, slots=True)
class Fetch(HostCall):
    """Make a request, and return the answer as JSON."""

    name = "http-fetch.fetch"
    past_tense = "sent a request:"
    example = ({"url": "https://example.org/", "method": "GET"},)
    capability = Capability.HTTP_FETCH
    effect = Effect.OUTSIDE
    json_bytes_max = ARGUMENTS_BYTES_MAX

    request: FetchRequest
    encoding: BodyEncoding | None = None
    dropped_headers: tuple[str, ...] = ()  # the lowercase names that `completed` has removed
    secret_problem: Fault | None = None  # why `completed` could not get the request's secrets
    why_only_s3: str = ""  # why the request is malformed, unless it turns out to be for S3

    @classmethod
    def read(cls, request: object) -> Self:
        table, encoding = _split_encoding(request)
        try:
            return cls(read_fetch(table), encoding)
        except MalformedInput as malformed:
            with suppress(MalformedInput):
                return cls(read_fetch(table, is_for_s3=True), encoding, why_only_s3=str(malformed))
            raise

    def completed(self, context: CallContext) -> Self:
        """Remove the headers that a secret replaces.

        They are removed here, and not when the secret is added. That way they reach no server after
        a redirect, or if the secret is deleted in the meantime, so they need no rating.
        """
        request = self.request
        agent = context.agent
        secrets = context.ports.secrets
        if not request.headers or secrets is None:
            return self
        if not named_rules(agent.endpoints, request.url, request.method):
            return self  # the web rule never sends a secret
        try:
            injections = secrets.injections(agent.name, request.url, request.method, are_sent=False)
        except PortRefused as refused:  # the request would fail, so it needs no approval
            return replace(self, secret_problem=refused.fault)
        replaced = {injection.header.lower() for injection in injections}
        kept = tuple(pair for pair in request.headers if pair[0].lower() not in replaced)
        dropped = tuple(name.lower() for name, _ in request.headers if name.lower() in replaced)
        return replace(self, request=replace(request, headers=kept), dropped_headers=dropped)

    @property
    def target(self) -> str:
        return f"{self.request.method} {self.request.url}"

    @classmethod
    def listed_in(cls, first: bytes) -> str:
        url, method = (json_cbor.peek(first, key, URL_CHARS_MAX) for key in ("url", "method"))
        return f"{method or 'GET'} {Url.parse(url).origin}" if method in ("", *METHODS) else ""

    @property
    def pays(self) -> bool:
        """Whether the request presents a payment proof, which may trigger the payment."""
        return self.request.payment is not None

    @property
    def is_irreversible(self) -> bool:
        return self.request.method not in SAFE_METHODS or self.pays

    @property
    def approved_body(self) -> bytes:
        return self.request.body

    @property
    def has_unseen_content(self) -> bool:
        is_encoded = self.encoding is not None and not self.encoding.is_optional
        return is_encoded and self._shown_with_copy() is None

    @property
    def shown_arguments(self) -> tuple[str, ...] | None:
        if self.encoding is None:
            return None
        return (self._shown_with_copy() or guest_json.write(self.encoding.arguments),)

    @property
    def _compression(self) -> str:
        """The encoding of the body if the node can decompress it, or else an empty string."""
        name = self.encoding.name if self.encoding else ""
        return name if name in compressed_body.ENCODINGS else ""

    def _shown_with_copy(self) -> str | None:
        """Return the request as JSON with its decompressed body, if an approval can show that."""
        assert self.encoding is not None, "only an encoded body has a copy"
        request = self.request
        if not self._compression or request.stored_body or len(request.body) > SHOWN_BYTES_MAX:
            return None
        try:
            members = compressed_body.members_of(
                request.body, self._compression, bytes_max=SHOWN_BYTES_MAX
            )
        except MalformedInput:
            return None
        arguments = self.encoding.arguments
        headers = {**arguments.get("headers", {}), _ENCODING_HEADER: self._compression}
        shown = guest_json.write({**arguments, "headers": headers, _COPY_KEY: members})
        # The approval request also holds the function and the target; see `canonical`.
        whole = guest_json.write([self.name, shown, {"at": str(request.url)}])
        return shown if len(whole.encode()) <= SHOWN_BYTES_MAX else None

    @classmethod
    def scope_of_shown(cls, arguments: Sequence[object], target: str) -> str:
        (shown,) = arguments
        if isinstance(shown, dict):
            shown = {
                key: value for key, value in shown.items() if key not in (_COPY_KEY, BATCH_KEY)
            }
        call = cls.read(shown)
        return scope_of_target(target, call.request.url, call.request.method) or call.scope(target)

    @property
    def risk_fields(self) -> tuple[str, ...]:
        request = self.request
        fields = ["http_fetch.url", f"http_fetch.method.{request.method}"]
        fields += [f"http_fetch.headers.{name.lower()}" for name, _ in request.headers]
        fields += [UnsentField(f"http_fetch.headers.{name}") for name in self.dropped_headers]
        if self._compression:
            fields.append("http_fetch.headers.content-encoding")
        if request.url.query:
            fields.append("http_fetch.query")
        if request.body or request.stored_body:
            fields.append("http_fetch.body")
        if request.payment is not None:
            fields.append("http_fetch.payment")
        return tuple(fields)

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        url = self.request.url
        method = self.request.method
        if self.why_only_s3:
            return Deny(FaultCode.INVALID, self.why_only_s3)
        if url.host in RESERVED_HOSTS:  # a rule with a wildcard must not send it to the network
            return Deny(
                FaultCode.NOT_ALLOWED, f"{url.host} belongs to the node, which has no such URL"
            )
        rules = [rule for rule in agent.endpoints if rule.covers(url, method)]
        if any(rule.is_private or not url.needs_private for rule in rules):
            return Allow(str(url))
        missing = MissingRight(
            agent.name, Capability.HTTP_FETCH, f"{method} {url.origin}", "endpoints"
        )
        if rules:  # connecting would fail too, but without naming the rule that is missing
            why = f"{missing} with 'private', and its host is not public"
            return Deny(FaultCode.NOT_ALLOWED, why, missing)
        return Deny.lacking(missing)

    def scope(self, target: str) -> str:  # noqa: ARG002 - that is the whole URL
        """Return the "always allow" rule for this request, such as `GET https://example.org`.

        If the request has a payment or a header such as `X-HTTP-Method-Override`, the rule names it
        too (`GET https://example.org with payment`), so that the plain rule does not match.
        """
        request = self.request
        more = sorted(
            f"{name.lower()}: {value}"
            for name, value in request.headers
            if "method" in name.lower()
        )
        if self.pays:
            more.append("payment")
        return " with ".join((f"{request.method} {request.url.origin}", *more))

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        """Return where the request sends data, and the data flow label of its response.

        The response is always untrusted. It is also private if the node sends secrets to this
        server, or if a `private` endpoint rule covers it.
        """
        request = self.request
        url = self.request.url
        secrets = context.ports.secrets
        rules = named_rules(agent.endpoints, url, request.method)
        is_web = not rules and WEB in agent.endpoints
        has_secret = not is_web and secrets is not None and secrets.has_secret_for(url)
        is_private = has_secret or any(rule.is_private for rule in rules)
        source = Label.of(url.origin, is_outside=True, is_private=is_private)
        scope = self.scope("")
        if request.method not in _BODILESS or scope != f"{request.method} {url.origin}":
            return Flow(source, Egress(Reach.SENDS, url.origin, (scope,)))
        own = (f"{name.lower()}: {value}" for name, value in self._own_headers)
        values = (url.origin if url.target == "/" else str(url), *own)
        exit = Egress(Reach.LOOKS, url.origin, (scope,), is_reading=True, values=values)
        return Flow(source, replace(exit, is_unlisted=True) if is_web else exit)

    @property
    def _own_headers(self) -> tuple[tuple[str, str], ...]:
        """The request headers, except those that HTTP libraries add to every request."""
        return tuple(
            (name, value)
            for name, value in self.request.headers
            if not _USUAL_HEADER.fullmatch(f"{name.lower()}: {value}")
        )

    def use(self, target: str, state: NodeState) -> Use:  # noqa: ARG002 - override
        return Use(Capability.HTTP_FETCH, url=self.request.url, method=self.request.method)

    def preview(self, agent: str, ports: Ports) -> CallPreview:
        if ports.secrets is None:
            return CallPreview()
        url = self.request.url
        method = self.request.method
        names = ports.secrets.names_for(agent, url, method)
        if not names:
            return CallPreview()
        spec = ports.labels.spec_of(agent) if ports.labels else None
        if spec is not None and not named_rules(spec.endpoints, url, method):
            return CallPreview()  # the web rule never sends a secret
        return CallPreview(
            fields=("http_fetch.secret",), secrets=names, problem=self.secret_problem
        )

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        return await context.waited(self._fetch_paid(context), leaves=True)

    async def _fetch_paid(self, context: CallContext) -> str:
        if not self.pays:
            return await self._fetch(context)
        spend = require_port(context.ports.spend, "payments are not available on this node")
        with spend.paying(task_id=context.task.id, number=context.number):
            return await self._fetch(context)

    def _encoding_headers(self, context: CallContext) -> tuple[tuple[str, str], ...]:
        """Return the `Content-Encoding` header, unless the body is known to be unchecked."""
        if self.encoding is None:
            return ()
        if not self._compression:
            self._drop_encoding(context, "has an encoding other than gzip or deflate")
            return ()
        if IS_CALL_APPROVED.get() and self._shown_with_copy() is None:
            self._drop_encoding(context, "could not be shown decompressed for approval")
            return ()
        return ((_ENCODING_HEADER, self._compression),)

    def _drop_encoding(self, context: CallContext, why: str) -> None:
        """Log that the body is sent without its encoding, or raise if the guest requires that."""
        assert self.encoding is not None, "only an encoded body is decompressed"
        reason = f"the body {why}; send it uncompressed, or in smaller parts"
        if not self.encoding.is_optional:
            raise ActFailed(FaultCode.INVALID, f"could not check the compressed request: {reason}")
        origin = self.request.url.origin
        context.log(
            "warning", f"a request to {origin} is sent without its Content-Encoding: {reason}"
        )

    async def _fetch(self, context: CallContext) -> str:
        request = self.request

        def refuse_redirect(url: Url, method: str) -> str | None:
            return context.refusal(Fetch(replace(request, url=url, method=method), self.encoding))

        def stop_reason() -> str | None:
            stopped = context.stop_reason()
            return stopped if stopped or not self.pays else context.still_paying()

        http = require_port(context.ports.http, "this node has no HTTP client")
        may_be_free = context.agent.labels is not None and request.method in _BODILESS
        headers = self._own_headers if may_be_free else request.headers
        # Only propagate traces to a proxied A2A server. Other servers should not be able to
        # correlate requests.
        if context.agent.url and (traceparent := current_traceparent()):
            headers = (*headers, ("traceparent", traceparent))
        encoding_headers = self._encoding_headers(context)

        def on_unchecked_body(why: str) -> None:
            if encoding_headers:  # otherwise the log already says so
                self._drop_encoding(context, why)

        blobs = context.ports.blobs
        outbound = OutboundRequest(
            agent=context.task.agent,
            url=request.url,
            method=request.method,
            headers=headers + encoding_headers,
            body=request.body,
            rules=context.agent.endpoints,
            timeout_s=request.timeout_ms / 1_000,
            stop_reason=stop_reason,
            payment=request.payment,
            hop=refuse_redirect,
            sink=body_sink.get(),
            stored_body=request.stored_body,
            bodies=blobs.bodies(context.task) if blobs else None,
            # The proxy for an A2A server is our code, and native agents get the maximum.
            can_raise_timeout=not context.agent.url and request.timeout_ms < TIMEOUT_MS_MAX,
            as_page=request.as_page,
            compression=self._compression,
            on_unchecked_body=on_unchecked_body,
            on_cookie=partial(_warn_of_cookie, context),
        )
        return await http.fetch(self.outbound(outbound, context))

    def outbound(self, request: OutboundRequest, context: CallContext) -> OutboundRequest:  # noqa: ARG002 - see `S3Fetch`
        """Return the request to send. `S3Fetch` overrides this."""
        return request


def _warn_of_cookie(context: CallContext) -> None:
    if context.agent.tier > 1:  # an ordinary HTTP client would have kept a session
        context.ports.log.warn_once(
            context.task.agent,
            context.task.id,
            "the node drops the header Set-Cookie from responses, so a login does not last; store "
            "an API key or the session cookie: akshi-node secrets set NAME --endpoint URL",
        )


_PLAIN_HEADERS: Final = (
    "a2a-version accept accept-charset accept-language cache-control content-encoding "
    "content-language content-type idempotency-key if-match if-modified-since if-none-match "
    "if-unmodified-since pragma prefer range traceparent user-agent x-request-id"
)


def covers(agent: AgentSpec) -> Sequence[str]:
    """Return the endpoints that the agent may use."""
    buckets = (grant.path + (" (read and write)" if grant.write else "") for grant in agent.s3)
    allowed = (*map(str, agent.endpoints), *buckets)
    return allowed or ("nowhere: [agents.endpoints] allowed is empty",)


DECLARATION: Final = Declaration(
    title="Web",
    purpose="use the web",
    functions=(Fetch,),
    risks={
        "url": "medium",
        "query": "low",
        "timeout_ms": "low",
        "body": "medium",
        "payment": "high",
        "secret": "medium",
        "s3_headers": "low",  # `s3_requests` refuses all but the ordinary ones
        # Methods that can tunnel other methods are unlisted, and therefore high risk.
        "method": {
            **dict.fromkeys(("GET", "HEAD", "OPTIONS"), "low"),
            **dict.fromkeys(("POST", "PUT", "PATCH"), "medium"),
            "DELETE": "high",
        },
        "headers": dict.fromkeys(_PLAIN_HEADERS.split(), "low"),
    },
    covers=covers,
    section="endpoints",
)
