"""Read the response to a pass-through request, and forward its events with secrets redacted."""

import json
import re
import secrets
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.features.inference.text_stream import TextStream
from akshi_mesh.process.machine_clock import wall_ms
from sandbox.errors import MalformedInput, RequestFailed
from sandbox.formats import long_json
from sandbox.formats.lines import LineTooLong
from sandbox.formats.original import Original, PassedRequest
from sandbox.formats.sse import EVENT_BYTES_MAX, EventLines, Events
from sandbox.models.passed_answers import ASSEMBLIES, Piece, Stage
from sandbox.models.passed_events import events_of, is_whole
from sandbox.models.protocol import Json
from sandbox.models.provider_answers import PartialAnswer
from sandbox.models.provider_refusals import (
    TOO_LONG,
    ProviderRefused,
    check_event,
    redact_possible_keys,
)
from sandbox.pacing.rate import settle
from sandbox.rules.secrets import Redactor

USAGE_WAIT_S: Final = 5.0  # the time to wait for token counts after the end of the text
RELAYED_CHARS_MAX: Final = 48 << 20  # buffered for a caller that is not reading: 128,000 events
CHANNELS_MAX: Final = 256  # concurrently streamed strings in one response
_NAME: Final = re.compile(r"[\w.-]{1,128}")


@dataclass(frozen=True, slots=True)
class PassedExchange:
    """A request forwarded to a provider untranslated, and the callbacks for its response.

    Attributes:
        on_events: receives the stream's lines, if the caller requested streaming.
        redactors: returns fresh redactors for one streamed string.
        clean: redacts secrets from a complete string.
    """

    request: PassedRequest
    original: Original
    on_events: Callable[[str], None] | None
    redactors: Callable[[], Iterable[Redactor]]
    clean: Callable[[str], Awaitable[str]]


class AnswerRelay:
    """Relays a provider's response to a caller whose request was forwarded untranslated.

    The token counts and the complete response body are stored in `received`.
    """

    def __init__(self, passage: PassedExchange, route: str, received: PartialAnswer) -> None:
        head = {"id": f"akshi-{secrets.token_hex(12)}", "created": wall_ms() // 1_000}
        self._passage = passage
        self._received = received
        self._assembly = ASSEMBLIES[passage.request.api](route, head)
        self._texts: dict[tuple[object, ...], tuple[TextStream, Piece]] = {}
        self._lines: list[str] = []  # not forwarded yet
        self._last: list[str] = []
        self._has_begun = False
        self._chars = 0

    async def read(self, pieces: AsyncIterable[bytes]) -> None:
        """Read the response until its final event or EOF.

        Raises:
            RequestFailed: the stream failed before it was complete.
            ProviderRefused: the provider reported an error before generating anything.
        """
        assembly = self._assembly
        events = Events()
        lines = EventLines(bytes_max=EVENT_BYTES_MAX)
        with trio.CancelScope() as timeout:
            try:
                async for piece in pieces:
                    await self._take(events, lines.feed(piece))
                    if assembly.is_done:
                        break
                    if assembly.is_complete:  # the counts may follow, but some providers send none
                        wait_until_s = trio.current_time() + USAGE_WAIT_S
                        timeout.deadline = min(timeout.deadline, wait_until_s)
                else:
                    await self._take(events, [lines.rest(), b""])
            except (RequestFailed, LineTooLong, MalformedInput, RecursionError) as failure:
                if not assembly.is_complete:
                    if isinstance(failure, RequestFailed):
                        raise
                    raise RequestFailed("the response could not be parsed") from failure
        if assembly.is_complete or (assembly.is_done and self._passage.request.api == "chat"):
            await self._finish()

    async def _take(self, events: Events, lines: Iterable[bytes]) -> None:
        for line in lines:
            await settle()
            for event in await events.read(line):
                if event is None:
                    self._assembly.is_done = True
                    break
                api = self._passage.request.api
                for part in events_of(api, event) if api != "chat" and is_whole(event) else [event]:
                    await self._feed(part)
            if self._assembly.is_done:
                break
        if self._has_begun:
            self._hand_on()

    async def _feed(self, event: Json) -> None:
        await self._check(event)
        stage = self._assembly.feed(event)
        counts = self._received.counts
        if stage is Stage.TEXT and event.get("type") != "ping":
            counts.tokens_out = None  # any earlier count does not include this delta
        self._has_begun |= stage in {Stage.TEXT, Stage.TURN, Stage.END}
        counts.feed(event, has_text=self._has_begun)
        if self._passage.on_events is None or stage is Stage.NONE:
            return
        if stage is Stage.TURN:
            await self._end_texts()
        for piece in list(self._assembly.pieces(event)):
            text = self._text_of(piece)
            piece.holder[piece.key] = await text.feed(piece.holder[piece.key])
            if stage is Stage.END:  # no later event may continue it
                piece.holder[piece.key] += text.finish()
        if stage is Stage.END and not self._last:
            await self._end_texts()
            self._lines += [await self._line(extra) for extra in self._assembly.closing_events()]
        (self._last if stage is Stage.END else self._lines).append(await self._line(event))

    async def _check(self, event: Json) -> None:
        try:
            check_event(event, has_begun=self._has_begun)
        except ProviderRefused as refused:
            refusal = refused.refusal
            passage = self._passage
            if passage.request.api == "responses" and refusal.facts.code == TOO_LONG:
                # Codex only compacts its history after this event.
                error = {"code": TOO_LONG, "message": redact_possible_keys(refusal.words)}
                failed = {"type": "response.failed", "response": {"error": error}}
                passage.original.last_events = [*self._lines, await self._line(failed)]
            raise

    def _text_of(self, piece: Piece) -> TextStream:
        """Return the secret-redacting stream for the text that the delta `piece` continues.

        The stream is kept between deltas, because a secret can be split across two of them.
        """
        if piece.channel not in self._texts:
            if len(self._texts) == CHANNELS_MAX:
                raise RequestFailed(
                    "too many concurrent text streams in the response from the model"
                )
            self._texts[piece.channel] = (TextStream(self._passage.redactors(), _ignore), piece)
        return self._texts[piece.channel][0]

    async def _end_texts(self) -> None:
        texts = self._texts
        self._texts = {}
        for text, piece in texts.values():
            if rest := text.finish():
                self._lines.append(await self._line(piece.event_with(rest)))

    async def _line(self, event: Json) -> str:
        kind = event.get("type") if self._passage.request.api != "chat" else None
        name = f"event: {kind}\n" if isinstance(kind, str) and _NAME.fullmatch(kind) else ""
        line = await self._passage.clean(f"{name}data: {_written(event)}\n\n")
        self._chars += len(line)
        if self._chars > RELAYED_CHARS_MAX:
            raise RequestFailed("too many events in the model's response stream")
        return line

    def _hand_on(self) -> None:
        if self._lines and self._passage.on_events is not None:
            self._passage.original.is_relayed = True
            self._passage.on_events("".join(self._lines))
            self._lines.clear()

    async def _finish(self) -> None:
        passage = self._passage
        whole = self._assembly.whole()
        if passage.on_events is not None:
            await self._end_texts()
            self._hand_on()
            # The stream ended with only `[DONE]`.
            if not self._last and passage.request.api == "chat":
                self._last.append(await self._line([*events_of("chat", whole)][-1]))
            passage.original.is_relayed = True
            passage.original.last_events = self._last
            # These fields echo the request; do not store them.
            if passage.request.api == "responses":
                whole |= {"instructions": None, "tools": []}
        text = await passage.clean(_written(whole))
        self._received.passed = await long_json.read(text.encode(), values_max=len(text))
        if not isinstance(self._received.passed, dict):
            raise RequestFailed("the response could not be parsed")
        self._received.is_done = True


def _written(value: Json) -> str:
    """Serialize `value` as compact JSON.

    The result may contain unpaired UTF-16 surrogates, so pass it through `PassedExchange.clean`
    before encoding it as UTF-8.
    """
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def _ignore(_text: str) -> None:
    """Do nothing. This is the `TextStream` callback for callers that only use `feed`'s result."""
