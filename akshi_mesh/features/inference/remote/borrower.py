"""Send one prompt to a peer's model, and read the response.

The lender handles its provider's dialect, retries and timeouts. Its response is as untrusted as a
provider's, so it goes through the same decoders, size limits and redaction.
"""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, Self

import trio

from akshi_mesh.features.inference.billing import PLAUSIBLE_FACTOR
from akshi_mesh.features.inference.exchange import PromptContext
from akshi_mesh.features.inference.passing import PASSED, form_for
from akshi_mesh.features.inference.relay import AnswerRelay
from akshi_mesh.features.inference.remote import wire
from akshi_mesh.features.inference.remote.offers import expected_prices
from akshi_mesh.features.inference.remote.requests import write_request
from akshi_mesh.features.inference.remote.wire import OpenStream, WireReader
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.stream import LinkStream
from sandbox.capabilities.inference.ask_model import ResponseInterrupted
from sandbox.capabilities.inference.prompt import Prompt
from sandbox.errors import (
    ActFailed,
    FaultCode,
    MalformedInput,
    ModelRefused,
    RequestFailed,
    first_of,
)
from sandbox.formats import long_json
from sandbox.models.protocol import Json, list_of, table_of
from sandbox.models.provider_answers import PartialAnswer
from sandbox.models.provider_refusals import (
    WAIT_S_MAX,
    ProviderRefused,
    read_refusal,
    redact_possible_keys,
    says_too_long,
)
from sandbox.pacing.threads import in_thread_if
from sandbox.rules.budget import Money

BYTES_PER_TOKEN: Final = 4  # typical for English text and code
REASON_CHARS_MAX: Final = 400  # fits a sentence and a command with a DID
HTTP_ERRORS: Final = range(400, 600)
HTTP_UNAVAILABLE: Final = 503


class BorrowedPrompt:
    """Sends one prompt to a model that a peer serves, and reads the response.

    `prompt` must include its images, whereas `context.prompt` only has placeholders for them.

    Attributes:
        route: the model's settings for this prompt. The peer may lower the output token limit.
        cost: what the peer charged for the response, or None if the model is free.
    """

    def __init__(self, context: PromptContext, prompt: Prompt, open_stream: OpenStream) -> None:
        self.route = context.route
        self.cost: Money | None = None
        self._context = context
        self._spec = context.spec
        self._prompt = prompt
        self._passed = context.passage.request if context.passage else None
        self._open_stream = open_stream
        self._subject = f"model {context.spec.name} on {context.spec.node}"
        self._received = PartialAnswer()
        self._response: _LenderResponse | None = None

    async def run(self) -> PartialAnswer:
        """Return the complete response. Raises ActFailed."""
        if self._spec.refusal:
            raise ActFailed(FaultCode.UNAVAILABLE, f"{self._subject}: {self._spec.refusal}")
        request = await self._request()
        arguments = {"model": self._spec.model, "prices": expected_prices(self._spec.price)}
        try:
            async with await self._open_stream(
                self._spec.node, wire.PROMPT_SERVICE, arguments
            ) as stream:
                with trio.fail_after(self._spec.timeout_s):
                    result = await self._exchange(stream, request)
            if "error" in result:
                raise self._refusal(result)
            return self._answer(table_of(result["answer"], "answer"))
        except StreamReset as failure:
            if isinstance(failure, StreamRefused):
                self._context.sent.has_left = False
            raise self._interrupted(str(failure)[:REASON_CHARS_MAX]) from failure
        except trio.TooSlowError:
            why = f"did not respond in {self._spec.timeout_s:g} s (timeout_secs)"
        except (MalformedInput, RequestFailed) as failure:
            why = f"sent an invalid response: {failure.why}"
        code = FaultCode.UNKNOWN if self._context.sent.has_left else FaultCode.UNAVAILABLE
        raise ActFailed(code, f"{self._subject} {why}")

    async def _request(self) -> bytes:
        effort = self._spec.reasoning_effort
        write = partial(write_request, self._prompt, self._passed, self.route, effort=effort)
        request = await in_thread_if(write, is_long=(self._passed or self._prompt).is_long)
        try:
            return wire.pack_message(await long_json.write(request))
        except MalformedInput as malformed:
            raise ActFailed(FaultCode.INVALID, malformed.why) from malformed

    async def _exchange(self, stream: LinkStream, request: bytes) -> Json:
        """Send `request`, stream the text to the caller, and return the final message."""
        reader = WireReader(stream)
        greeted = trio.Event()

        async def send() -> None:
            # Waiting costs a round trip, but proves that a silent lender has billed nothing.
            if self._spec.price is not None:
                await greeted.wait()
            with suppress(StreamReset):  # the reader reports it
                await stream.send_all(request)

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send)
                await reader.read_within(wire.GREETING_S)
                self._context.sent.has_left = True
                greeted.set()
                response = self._response = _LenderResponse(reader)
                await self._read_text(response)
                nursery.cancel_scope.cancel()
        except ExceptionGroup as group:
            raise first_of(group) from None
        except BaseException:
            stream.reset(wire.CANCELLED)
            raise
        return response.result

    async def _read_text(self, response: _LenderResponse) -> None:
        context = self._context
        if context.passage is not None:
            with suppress(ProviderRefused):  # the final message has the reason
                await AnswerRelay(context.passage, self._spec.name, self._received).read(response)
            async for _ in response:
                pass
            return
        async for data in response:
            self._received.feed_text(data.decode())
            if context.listener is not None:
                await context.listener.advance(self._received.parts)

    def _answer(self, answer: Json) -> PartialAnswer:
        """Validate the response from a peer's model, and record its cost and token usage."""
        if self._passed is None:
            self._received = _decode(answer, vectors_wanted=len(self._prompt.embed))
        elif not self._received.is_complete:
            raise MalformedInput("the streamed response events are incomplete")
        limit = answer.get("max_tokens")
        if type(limit) is int and 0 < limit < self.route.max_tokens:
            self.route = replace(self.route, max_tokens=limit)
        if (ceiling := self.route.ceiling) is not None:
            stated = Money.parse(str(answer.get("cost") or Money(0, ceiling.currency)))
            self.cost = Money(min(stated.micro, PLAUSIBLE_FACTOR * ceiling.micro), ceiling.currency)
            tokens_in = self._received.counts.tokens_in
            if tokens_in and self._spec.provider != "ollama":  # Ollama may omit cached tokens
                form = PASSED if self._passed else form_for(self._spec, self._prompt, set())
                self._context.counted.note(form, (self._passed or self._prompt).size, tokens_in)
        return self._received

    def _refusal(self, result: Json) -> ActFailed:
        error = table_of(result["error"], "error")
        status = error.get("status")
        wait_s = result.get("retry_after_s")
        refusal = read_refusal(
            status if type(status) is int and status in HTTP_ERRORS else HTTP_UNAVAILABLE,
            result,
            retry_after_s=wait_s
            if isinstance(wait_s, int | float) and 0 <= wait_s <= WAIT_S_MAX
            else None,
        )
        reason = refusal.words[:REASON_CHARS_MAX]
        why = f"{self._subject}: {reason}"
        if error.get("fault") == FaultCode.UNKNOWN:
            return ActFailed(FaultCode.UNKNOWN, why)
        facts = replace(
            refusal.facts, words=redact_possible_keys(reason) if says_too_long(reason) else ""
        )
        is_invalid = error.get("fault") == FaultCode.INVALID
        return ModelRefused(FaultCode.INVALID if is_invalid else FaultCode.UNAVAILABLE, why, facts)

    def _interrupted(self, reason: str) -> ActFailed:
        if self._response is None or not self._context.sent.has_left:
            return ActFailed(FaultCode.UNAVAILABLE, f"{self._subject}: {reason}")
        estimate = None
        if self._spec.price is not None and self.route.ceiling is not None:
            tokens_in = (self._passed or self._prompt).size.tokens_max // BYTES_PER_TOKEN
            tokens_out = (
                self._response.events if self._passed else self._received.chars // BYTES_PER_TOKEN
            )
            cost = self._spec.price.of(tokens_in=tokens_in, tokens_out=tokens_out)
            estimate = min(cost, self.route.ceiling)
        why = f"the response of {self._subject} was interrupted: {reason}"
        return ResponseInterrupted(why, estimate)


class _LenderResponse:
    """Iterates over the text that a peer's model streams back.

    When the iteration ends, `result` holds the peer's final message: a response or an error.
    """

    def __init__(self, reader: WireReader) -> None:
        self.result: Json = {}
        self.events = 0  # the number of server-sent events in the text
        self._reader = reader

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        while not self.result:
            message = await self._reader.read_within(wire.SILENCE_S)
            if "answer" in message or "error" in message:
                self.result = message
            elif isinstance(text := message.get("text"), str):
                self.events += text.count("\n\n")
                return text.encode(errors="replace")
        raise StopAsyncIteration


def _decode(answer: Json, *, vectors_wanted: int) -> PartialAnswer:
    """Parse a result of `inference.prompt`. Raises MalformedInput or RequestFailed."""
    if vectors_wanted:
        received = PartialAnswer(vectors_wanted=vectors_wanted)
        received.feed({"embeddings": list_of(answer, "embeddings")})
    else:
        calls = list_of(answer, "tool_calls")
        state = {"reasoning": answer.get("reasoning_content"), "extra": answer.get("extra_content")}
        received = PartialAnswer.of_whole({**answer, **state, "calls": calls})
        for call, given in zip(received.calls, calls, strict=True):
            if "extra_content" in given:
                call.extra = table_of(given["extra_content"], "extra_content")
    usage = table_of(answer.get("usage"), "usage")
    counts = {
        "prompt_tokens": usage.get("tokens_in"),
        "completion_tokens": usage.get("tokens_out"),
        "prompt_tokens_details": {"cached_tokens": usage.get("tokens_cached")},
    }
    received.counts.feed({"usage": counts}, has_text=bool(received.chars))
    return received
