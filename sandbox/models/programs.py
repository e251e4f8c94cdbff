"""Parse a client's model request for both translation and passthrough, and format the response.

    body ─┬─ protocol.read ──▶ prompt ────────┬─▶ the gate ─▶ route with another API: the prompt
          └─ examine ────────▶ passed request ┘               route with this API: the request

A request only has to be valid in one of the two forms.
"""

from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any

from sandbox.errors import MalformedInput
from sandbox.formats.original import Original
from sandbox.models.passed_events import events_of
from sandbox.models.passed_requests import examine
from sandbox.models.protocol import (
    Answer,
    Event,
    Json,
    ModelProtocol,
    ModelRefusal,
    ModelRequest,
    line_of,
    model_of,
    table_of,
)
from sandbox.models.provider_refusals import TOO_LONG
from sandbox.models.restrictions import split_restrictions


class ProgramPrompt(dict[str, Any]):
    """A prompt for `inference.prompt`, translated from the API client's request in `original`."""

    original: Original


class ProgramRequest:
    """One model request from an API client, with methods to format its response.

    Args:
        id: An alphanumeric ID for a translated response.
        headers: The request headers, with lowercase names.
        routes: The known route names. If given, any other model selects the default route.

    Raises:
        MalformedInput: The request can be neither translated nor passed through.
    """

    def __init__(
        self,
        protocol: ModelProtocol,
        body: object,
        *,
        id: str,
        created_s: int,
        headers: Iterable[tuple[str, str]] = (),
        routes: Container[str] | None = None,
    ) -> None:
        restrictions, body = split_restrictions(table_of(body, "body"))
        model = model_of(body)
        passed = None
        problem = ""
        try:
            passed = examine(protocol.api, body, headers)
        except MalformedInput:
            asked = protocol.read(body)  # if this fails too, its error is more specific
        else:
            try:
                asked = protocol.read(body)
            except MalformedInput as malformed:
                problem = malformed.why
                asked = ModelRequest({"model": model, "sha256": passed.sha256}, is_streamed=False)
        options = body.get("stream_options")
        self.protocol = protocol
        self.model = model
        self.is_streamed = body.get("stream") is True
        self._has_usage = isinstance(options, dict) and options.get("include_usage") is True
        route = model if routes is None or model in routes else None
        self.original = Original(passed, route, problem, restrictions)
        self.prompt = ProgramPrompt(asked.prompt)
        self.prompt.original = self.original
        if route is None:
            del self.prompt["model"]
        self._writer = protocol.write(id, created_s, asked)

    def headers(self) -> dict[str, str]:
        """Return the response headers that report how the node changed the request."""
        found = {}
        original = self.original
        if original.lowered_to is not None:
            found["akshi-max-tokens"] = str(original.lowered_to)
        if original.passed is not None and original.passed.left_out:
            found["akshi-left-out"] = ", ".join(original.passed.left_out)
        return found

    def whole(self, answer: Answer) -> Json:
        """Return the body of a non-streamed response."""
        self.original.lowered_to = answer.get("max_tokens")  # also set on replay
        if "passed" not in answer:
            return self._writer.whole(answer)
        cost = {"cost": answer["cost"]} if self.protocol.api == "chat" else {}
        return {**answer["passed"], **cost}

    def text(self, part: str, encode: Callable[[object], bytes]) -> bytes:
        """Encode `part`, the next chunk of the model's reply, as server-sent events for the client.

        `encode` serializes an event's JSON data. If the provider's own events are being relayed,
        `part` is already in that format and is sent unchanged.
        """
        if self.original.is_relayed:
            return part.encode()
        return b"".join(line_of(event, encode) for event in self._writer.text(part))

    def aside(self, text: str, encode: Callable[[object], bytes]) -> bytes:
        """Encode a status note for the client as server-sent events.

        If the client's API has no event for such notes, use an SSE comment.
        """
        line = " ".join(text.split())
        events = b"".join(line_of(event, encode) for event in self._writer.aside(line))
        return events or b": " + encode(line) + b"\n\n"

    def end(self, answer: Answer, encode: Callable[[object], bytes]) -> bytes:
        """Encode the unsent remainder of the response as server-sent events."""
        events = self._last_events(answer) if "passed" in answer else self._writer.end(answer)
        own = "".join(self.original.last_events if "passed" in answer else ())
        return own.encode() + b"".join(line_of(event, encode) for event in events)

    def refusal_events(self, refusal: ModelRefusal) -> bytes:
        """Return the provider's own error events if the prompt was too long, else b""."""
        is_too_long = refusal.provider is not None and refusal.provider.code == TOO_LONG
        return "".join(self.original.last_events).encode() if is_too_long else b""

    def _last_events(self, answer: Answer) -> Iterator[Event]:
        body = self.whole(answer)
        api = self.protocol.api
        if not self.original.is_relayed:  # a replayed response
            yield from ((event.get("type", ""), event) for event in events_of(api, body))
        if api == "chat":
            if self._has_usage:
                yield "", body | {"object": "chat.completion.chunk", "choices": []}
            yield "", None
