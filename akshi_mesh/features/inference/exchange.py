"""Send one request to a provider and read its response.

    encode ─▶ check, adapt ─▶ send ─▶ decode

Either the node or the helper process encodes and decodes. A pass-through request needs no encoding,
and `AnswerRelay` reads its response.

The helper process is not trusted with anything that costs money. The node validates its request,
sends it, and reads errors and token counts itself. If the helper cannot parse a response, the
node's more lenient decoder gets the same bytes.
"""

import json
import math
import re
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Mapping, Set
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, Self

import trio

from akshi_mesh.features.inference.billing import CountedPrompts
from akshi_mesh.features.inference.limits import tokens_for
from akshi_mesh.features.inference.passing import PASSED, STOPS, dialect_for, form_for
from akshi_mesh.features.inference.relay import USAGE_WAIT_S, AnswerRelay, PassedExchange
from akshi_mesh.features.inference.routes import PLAIN, RESPONSES, RouteSpec
from akshi_mesh.features.inference.side.frames import SideFrame
from akshi_mesh.features.inference.side_process import START_S, Line, SideProcess, SideProcessLost
from akshi_mesh.features.inference.text_stream import TextStream
from akshi_mesh.features.inference.timeouts import SILENCE_S, Timeouts
from akshi_mesh.http.client import HttpClient, HttpConnection, HttpResponse, RequestContext
from akshi_mesh.process.machine_clock import wall_ms
from sandbox.capabilities.inference.prompt import Prompt, Table
from sandbox.capabilities.inference.route import Route
from sandbox.errors import (
    ActFailed,
    FaultCode,
    MalformedInput,
    ModelRefused,
    ProviderRefusal,
    RequestFailed,
    first_of,
)
from sandbox.formats import long_json
from sandbox.formats.json_cbor import LONG_VALUES_MAX
from sandbox.formats.lines import LineTooLong
from sandbox.formats.request_size import RequestSize
from sandbox.formats.sse import EVENT_BYTES_MAX, EventLines, Events
from sandbox.models import provider_bodies as bodies
from sandbox.models.passed_requests import body_for
from sandbox.models.provider_answers import VECTOR_VALUES_MAX, PartialAnswer
from sandbox.models.provider_cache import MARK, with_marks
from sandbox.models.provider_refusals import (
    ErrorBody,
    ProviderRefused,
    check_event,
    read_refusal,
    retry_after_s,
)
from sandbox.models.provider_requests import body_of
from sandbox.models.provider_usage import TokenCounts
from sandbox.pacing.rate import settle
from sandbox.pacing.threads import in_thread_if
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import Redactor

REFUSAL_BYTES_MAX: Final = 16 << 10
STREAM_BYTES_MAX: Final = 8 << 20  # the minimum size allowed for a response
TOKEN_BYTES: Final = 400  # size allowed per output token; an OpenAI event is about 350 bytes
# How long to wait for the end of the HTTP body after the final event, so that the connection can be
# reused. Servers send both together, and a longer wait would cost more than a new handshake.
DRAIN_S: Final = 0.05
HTTP_OK: Final = 200
HTTP_BAD_REQUEST: Final = 400
NO_SUCH_PATH: Final = {404, 405}
# The only headers that the helper process may set. Its requests target a specific API version.
_SIDE_HEADERS: Final = ("anthropic-version", "anthropic-beta")
_HEADER_VALUE: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9, ._-]{0,511}")
# Cannot match model text, where quotes are escaped.
_FOR_THE_NODE: Final = re.compile(rb'_tokens"|"error"')
_FINISH: Final = re.compile(rb'"finish_reason": ?"')


@dataclass(frozen=True, slots=True)
class PromptContext:
    """State shared by all requests for one prompt.

    Attributes:
        prompt: the prompt, with placeholders instead of `images`.
        sent: tracks whether a billable request has been sent.
        listener: receives the text as it arrives.
        passage: the caller's original request, which is passed through instead of `prompt`.
        has_marks: whether to add cache breakpoints to `prompt`.
        client: the route's HTTP client.
        counted: the provider's token counts for this agent's earlier requests.
        asks_default_tier: whether to request the default service tier, unless the caller set one.
    """

    spec: RouteSpec
    route: Route
    prompt: Prompt
    images: Mapping[str, str]
    headers: Mapping[str, str] = field(repr=False)  # includes the API key
    secrets: SecretsPort
    sent: RequestContext
    listener: TextStream | None
    passage: PassedExchange | None = None
    has_marks: bool = False
    counted: CountedPrompts = field(default_factory=CountedPrompts)
    asks_default_tier: bool = False
    client: HttpClient = field(kw_only=True)


def headers_with_key(
    spec: RouteSpec, route: Route, secrets: SecretsPort, *, is_audited: bool = True
) -> dict[str, str]:
    """Return a route's headers, with its current API key. Raises PortRefused."""
    injected = secrets.injections(spec.user, spec.url, "POST", are_sent=is_audited)
    if spec.needs_key and not injected:
        raise ActFailed(FaultCode.UNAVAILABLE, f"the API key for model {route.name} is missing")
    return spec.headers | {key.header: key.value for key in injected}


class _OverReservation(Exception):
    """A model request was not sent, because it could cost more than the budget reserved for it."""


class Exchange:
    """One request to a provider, and its response.

    Attributes:
        received: the response so far.
        workarounds: adjustments that make the provider accept the request: the names of fields to
            drop or rename, and RESPONSES or PLAIN to switch to another request format.
    """

    def __init__(self, context: PromptContext, workarounds: Set[str], side: SideProcess) -> None:
        self.received = PartialAnswer(vectors_wanted=len(context.prompt.embed))
        self.workarounds = set(workarounds)
        self.on_accepted: Callable[[], None] = lambda: None
        self._context = context
        self._spec = context.spec
        self._side = side
        self._fields: Set[str] = frozenset()  # top-level keys of the body that was sent
        self._url = context.spec.url
        self._form = (
            PASSED if context.passage else form_for(context.spec, context.prompt, workarounds)
        )
        self.timeouts = Timeouts(context.spec, context.prompt, start_s=START_S)

    @property
    def is_late(self) -> bool:
        """Whether one of the route's timeouts expired."""
        return self.timeouts.scope.cancelled_caught

    async def run(self) -> None:
        """Send the request, and read until the response ends or times out. It may be incomplete.

        Raises:
            ProviderRefused: the provider returned an error.
            ModelRefused: the model does not support what the prompt requires; nothing was sent.
            RequestFailed: `PromptContext.sent` indicates whether the provider may charge.
            ActFailed: too little was reserved for the request; nothing was sent.
        """
        try:
            with self.timeouts.scope:
                await self._ask()
        except ExceptionGroup as group:
            raise first_of(group) from None
        except _OverReservation:
            self._context.counted.clear()  # the next attempt then reserves one token per byte
            why = f"model {self._spec.name} needs the prompt in a form that may cost more"
            raise ActFailed(FaultCode.UNAVAILABLE, f"{why} than was reserved; try again") from None
        counts = self.received.counts
        is_final = self.received.is_complete and counts.tokens_out is not None
        # Ollama may omit cached tokens from its count.
        if is_final and counts.tokens_in and self._spec.price and self._spec.provider != "ollama":
            self._context.counted.note(self._form, self._size, counts.tokens_in)

    async def _ask(self) -> None:
        if self._context.passage is not None:
            return await self._pass(self._context.passage)
        if self._dialect != PLAIN:
            # pydantic-ai inlines every `$ref`, so its request can be far larger than the prompt. If
            # that exceeds the reservation, fall back to the plain format.
            with (
                suppress(_OverReservation),
                self._side.line(self._dialect, await self._work(self._question)) as line,
            ):
                return await self._ask_through(line)
            self._form = PLAIN
        return await self._ask_plainly()

    def workaround_for(self, refusal: ErrorBody) -> str | None:
        """Return an untried change to the request that may avoid the error `refusal`, or None."""
        spec = self._spec
        facts = refusal.facts
        if self._context.has_marks and MARK in refusal.words and MARK not in self.workarounds:
            return MARK
        if self._context.passage is not None:
            return bodies.workaround_for(refusal, self._fields - STOPS, self.workarounds)
        may_change = spec.provider == "openai" and not self.workarounds & {RESPONSES, PLAIN}
        if may_change and self._url == spec.url and f"/{RESPONSES}" in refusal.words:
            return RESPONSES if spec.is_guessed or spec.dialect == "openai" else None
        has_no_path = facts.status in NO_SUCH_PATH and not facts.code
        if may_change and spec.is_guessed and has_no_path and self._url.path.endswith(RESPONSES):
            return PLAIN
        return bodies.workaround_for(refusal, self._fields, self.workarounds)

    @property
    def _dialect(self) -> str:
        return dialect_for(self._spec, self._context.prompt, self.workarounds)

    @property
    def _size(self) -> RequestSize:
        passage = self._context.passage
        return self._context.prompt.size if passage is None else passage.request.size

    async def _pass(self, passage: PassedExchange) -> None:
        spec = self._spec
        route = self._context.route
        request = passage.request
        is_openai = spec.dialect in {"openai", "openrouter"}
        body = body_for(request, route, effort=spec.reasoning_effort, is_openai=is_openai)
        url = spec.below(f"/{RESPONSES}") if request.api == RESPONSES else spec.url
        async with self._response(url, body, request.headers) as response:
            await AnswerRelay(passage, spec.name, self.received).read(response)

    async def _ask_plainly(self) -> None:
        spec = self._spec
        prompt = self._context.prompt
        body = await self._work(partial(body_of, spec.provider, self._context.route, prompt))
        if spec.num_ctx is not None:
            body = bodies.merged(body, {"options": {"num_ctx": spec.num_ctx}})
        if spec.keep_alive_s is not None:
            body = {**body, "keep_alive": f"{spec.keep_alive_s}s"}
        url = (spec.embeddings_url if prompt.embed else None) or spec.url
        async with self._response(url, body, {}) as response:
            await _read_answer(response, self.received, self._context.listener)

    @asynccontextmanager
    async def _response(
        self, url: Url, body: Table, headers: Mapping[str, str]
    ) -> AsyncIterator[_Body]:
        """Send a request and yield the response body. Raises ProviderRefused unless it is a 200."""
        context = self._context
        body = bodies.with_workarounds(body, self.workarounds | self._spec.omit_fields)
        self._url = url
        self._fields = body.keys()
        data = await self._written(body)
        self.timeouts.begin(len(data))
        connect_s = min(self._spec.timeout_s, SILENCE_S)
        client = context.client
        async with client.connection(url, is_private=True, timeout_s=connect_s) as connection:
            try:
                response = await connection.ask(
                    "POST",
                    url,
                    tuple({**context.headers, **headers}.items()),
                    data,
                    context=context.sent,
                    bytes_max=max(STREAM_BYTES_MAX, TOKEN_BYTES * context.route.max_tokens),
                    inflates=True,
                )
            except RequestFailed:
                if self._may_resend(connection):
                    context.sent.has_left = False
                    client.close()  # the other idle connections are probably stale too
                raise
            if response.status != HTTP_OK:
                raise ProviderRefused(await refusal_in(response))
            self.on_accepted()
            yield _Body(response, self.timeouts)
            if client.idle_max:
                with suppress(RequestFailed), trio.move_on_after(DRAIN_S):
                    async for _ in response:
                        pass

    def _may_resend(self, connection: HttpConnection) -> bool:
        """Return whether a request that failed on `connection` is safe to send again.

        It is if the pooled connection may have gone stale, and the request cannot have been billed:
        either the connection closed before the request was sent, or the model is local and free.
        """
        is_free = self._spec.is_local and self._spec.price is None
        return connection.may_be_stale and (is_free or connection.was_closed_before_request())

    async def _written(self, body: Table) -> bytes:
        """Serialize the request body for the model provider.

        Raises _OverReservation if the request may have more input tokens than were budgeted for.
        """
        context = self._context
        route = self._context.route
        passage = self._context.passage
        is_long = context.prompt.is_long or (passage is not None and passage.request.is_long)
        images = context.images if passage is None else {}
        data = await in_thread_if(
            lambda: bodies.written(self._finished(body), images, is_long=is_long), is_long=is_long
        )
        if route.tokens_in is not None:
            in_base64 = images.values() if passage is None else passage.request.texts[1:]
            text_bytes = len(data) - sum(map(len, in_base64))
            tokens = max(text_bytes, tokens_for(self._spec, route, self._size))
            if tokens - context.counted.excess(self._form, self._size) > route.tokens_in:
                raise _OverReservation
        return data

    def _finished(self, body: Table) -> Table:
        context = self._context
        if context.prompt.embed:
            return body
        if context.has_marks and MARK not in self.workarounds:
            body = with_marks(body, context.prompt)
        if context.asks_default_tier and body.get("service_tier") in {None, "auto"}:
            body = {**body, "service_tier": "default"}
        body = bodies.merged(body, context.route.restrictions)
        return bodies.merged(body, json.loads(self._spec.extra_body))

    async def _work[ResultT](self, work: Callable[[], ResultT]) -> ResultT:
        """Call `work`, in a thread if the prompt is long enough to stall the event loop."""
        return await in_thread_if(work, is_long=self._context.prompt.is_long)

    def _question(self) -> bytes:
        spec = self._spec
        question = {
            "dialect": self._dialect,
            "base_url": str(spec.base_url),
            "model": spec.like or spec.model,
            "max_tokens": self._context.route.max_tokens,
            "needs_responses": RESPONSES in self.workarounds,
            "prompt": replace(self._context.prompt, counted_size=None),
        }
        if self._context.prompt.is_long:  # `iterencode` lets other threads take the GIL
            return b"".join(map(str.encode, _QUESTIONS.iterencode(question)))
        return _QUESTIONS.encode(question).encode()

    async def _ask_through(self, line: Line) -> None:
        redactor = self._context.secrets.redactor(self._spec.user, self._spec.url)
        kind, data = await line.receive()
        if kind != SideFrame.REQUEST:
            raise _encoding_error(self._spec.name, await long_json.read(data))
        try:
            await self._relay(line, data, redactor)
        except ProviderRefused as refused:
            # Claude may reject old thinking blocks. Given the error, the library retries without
            # them.
            words = refused.refusal.words
            status = refused.refusal.facts.status
            if status != HTTP_BAD_REQUEST or "thinking" not in words:
                raise
            self._context.sent.has_left = False
            error = {"type": "invalid_request_error", "message": redactor.text(words)}
            line.send(SideFrame.HEAD, b"400")
            line.send(SideFrame.BODY, json.dumps({"type": "error", "error": error}).encode())
            line.send(SideFrame.END)
            kind, data = await line.receive()
            if kind != SideFrame.REQUEST:
                raise
            await self._relay(line, data, redactor)

    async def _relay(self, line: Line, request: bytes, redactor: Redactor) -> None:
        """Send the provider the `request` that the helper process built, and read the response.

        The response is passed to the helper process over `line` for decoding. If the helper fails,
        the response is decoded in this process instead.
        """
        keep, kept = trio.open_memory_channel[bytes](math.inf)  # bounded by the response size limit
        counts = TokenCounts()
        async with (
            self._response(*await self._checked(request)) as response,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(_forward, response, line, keep, counts, redactor)
            is_alive = True
            whole = None
            try:
                whole = await self._receive_decoded(line)
            except SideProcessLost:
                is_alive = False
            if whole is not None:
                self.received = whole
                whole.counts = counts
            else:
                # The helper failed, so decode the buffered bytes here, without streaming any text
                # twice.
                listener = None if self.received.parts else self._context.listener
                self.received = PartialAnswer()
                await _read_answer(kept, self.received, listener)
                if is_alive and self._spec.is_guessed and RESPONSES not in self.workarounds:
                    self.workarounds.add(PLAIN)
            nursery.cancel_scope.cancel()

    async def _checked(self, request: bytes) -> tuple[Url, Table, dict[str, str]]:
        """Validate a request from the helper process, and return its URL, body and headers."""
        spec = self._spec
        (first, _, rest) = request.partition(b"\n")
        try:
            head = await long_json.read(first)
            body = await long_json.read(rest, values_max=2 * LONG_VALUES_MAX)
            is_responses = head["api"] == RESPONSES and spec.provider == "openai"
            check = partial(bodies.checked, body, self._context.route, is_responses=is_responses)
            body = await self._work(check)
            headers = {key: head["headers"][key] for key in _SIDE_HEADERS if key in head["headers"]}
            if not all(map(_HEADER_VALUE.fullmatch, headers.values())):
                raise RequestFailed("a request with an invalid header")
        except (RequestFailed, MalformedInput, LookupError, TypeError) as failure:
            why = failure.why if isinstance(failure, RequestFailed) else "a malformed request"
            raise SideProcessLost(f"the helper process produced {why}") from failure
        return spec.below(f"/{RESPONSES}") if is_responses else spec.url, body, headers

    async def _receive_decoded(self, line: Line) -> PartialAnswer | None:
        """Return the response as decoded by the helper process, or None if decoding failed."""
        while (received := await line.receive())[0] == SideFrame.TEXT:
            try:
                self.received.feed_text(received[1].decode(errors="surrogatepass"))
            except UnicodeDecodeError:
                return None
            if self._context.listener is not None:
                await self._context.listener.advance(self.received.parts)
        with suppress(MalformedInput):
            answer = await long_json.read(received[1])
            if (
                received[0] == SideFrame.ANSWER
                and isinstance(answer, dict)
                and "error" not in answer
            ):
                return PartialAnswer.of_whole(answer)
        return None


@dataclass(frozen=True, slots=True)
class _Body:
    """Iterates over a response's chunks, updating the idle timeout for each."""

    response: HttpResponse
    timeouts: Timeouts

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        piece = await anext(self.response)
        self.timeouts.heard(piece)
        return piece


async def refusal_in(response: HttpResponse) -> ErrorBody:
    """Parse an error response. An oversized or malformed body is ignored."""
    data = b""
    body = None
    with suppress(RequestFailed, MalformedInput), trio.move_on_after(USAGE_WAIT_S):
        async for piece in response:
            data += piece
            if len(data) > REFUSAL_BYTES_MAX:
                break
        else:
            body = await long_json.read(data)
    wait_s = retry_after_s(response.headers, now_unix_s=wall_ms() / 1_000)
    return read_refusal(response.status, body, retry_after_s=wait_s)


def _fields_of(value: Any) -> dict[str, object]:
    """Return the fields of a dataclass; `asdict` would copy each value of each schema."""
    return {name: getattr(value, name) for name in value.__slots__}


_QUESTIONS: Final = json.JSONEncoder(ensure_ascii=False, default=_fields_of)


def _encoding_error(name: str, answer: object) -> Exception:
    """Return the error for a prompt that the helper process could not turn into a request.

    No provider was contacted, so the message cannot contain an API key.
    """
    answer = answer if isinstance(answer, dict) else {}
    if answer.get("error") != "unsupported":
        return SideProcessLost(f"the helper process failed: {str(answer.get('error'))[:64]!r}")
    refusal = read_refusal(
        HTTP_BAD_REQUEST, {**answer, "error": None, "message": answer.get("words")}
    )
    param = refusal.facts.param
    why = refusal.words[:300] or f"it does not support {param} as used in this prompt"
    facts = ProviderRefusal(HTTP_BAD_REQUEST, "unsupported_parameter", param)
    return ModelRefused(FaultCode.INVALID, f"model {name}: {why}", facts)


async def _forward(
    response: _Body,
    line: Line,
    keep: trio.MemorySendChannel[bytes],
    counts: TokenCounts,
    redactor: Redactor,
) -> None:
    """Copy a provider's response to the decoding helper process and to the channel `keep`.

    Along the way, record token usage in `counts` and check for error events.
    """
    lines = EventLines(bytes_max=EVENT_BYTES_MAX)
    has_begun = False
    line.send(SideFrame.HEAD, b"200")
    with keep, trio.CancelScope() as timeout:
        while piece := await _next_chunk(response):
            keep.send_nowait(piece)
            try:
                found = lines.feed(piece)
            except LineTooLong as failure:
                raise RequestFailed("a line in the response is too long") from failure
            for raw in found:
                await settle()
                if b'"delta"' in raw:  # any earlier count does not include this delta
                    has_begun = True
                    counts.tokens_out = None
                if _FOR_THE_NODE.search(raw) and (event := await _event_in(raw)):
                    check_event(event, has_begun=has_begun)
                    counts.feed(event, has_text=has_begun)
                if _FINISH.search(raw):
                    timeout.deadline = min(timeout.deadline, trio.current_time() + USAGE_WAIT_S)
            if found:  # a provider may echo the key, but no key spans two lines
                line.send(
                    SideFrame.BODY, redactor.feed(b"\n".join([*found, b""])) + redactor.finish()
                )
    line.send(SideFrame.END)


async def _next_chunk(response: _Body) -> bytes:
    """Return the next chunk, or b"" at EOF or on error. The decoder detects truncation."""
    try:
        return await anext(response, b"")
    except RequestFailed:
        return b""


async def _event_in(line: bytes) -> dict[str, Any] | None:
    with suppress(MalformedInput):
        event = await long_json.read(line.removeprefix(b"data:"))
        return event if isinstance(event, dict) else None
    return None


async def _read_answer(
    pieces: AsyncIterable[bytes], received: PartialAnswer, listener: TextStream | None
) -> None:
    """Read a response until its final event or EOF.

    Raises:
        RequestFailed: the stream failed before the text was complete.
    """
    events = Events(values_max=VECTOR_VALUES_MAX) if received.vectors_wanted else Events()
    lines = EventLines(bytes_max=EVENT_BYTES_MAX)
    with trio.CancelScope() as timeout:
        try:
            async for piece in pieces:
                await _take(received, events, lines.feed(piece))
                if listener is not None:
                    await listener.advance(received.parts)
                if received.is_done:
                    break
                if received.is_complete:  # the counts may follow, but some providers send none
                    timeout.deadline = min(timeout.deadline, trio.current_time() + USAGE_WAIT_S)
            else:
                await _take(received, events, [lines.rest(), b""])
        except (RequestFailed, LineTooLong) as failure:
            if not received.is_complete:
                if isinstance(failure, LineTooLong):
                    raise RequestFailed("a line in the response is too long") from failure
                raise


async def _take(received: PartialAnswer, events: Events, lines: Iterable[bytes]) -> None:
    for line in lines:
        await settle()
        for event in await events.read(line):
            if event is None:
                received.is_done = True
                return
            received.feed(event)
