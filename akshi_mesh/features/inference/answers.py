"""Convert a provider's response into the result that an agent receives, without any secrets."""

from collections.abc import Awaitable, Callable

from akshi_mesh.features.inference.text_stream import text_before_stop
from sandbox.capabilities.inference.answer import (
    AskedCall,
    ModelAnswer,
    answer_of,
    answer_of_vectors,
)
from sandbox.capabilities.inference.prompt import Prompt, Table
from sandbox.capabilities.inference.route import Route
from sandbox.formats import guest_json, long_json
from sandbox.models.provider_answers import PartialAnswer
from sandbox.rules.budget import Money

Redact = Callable[[str], Awaitable[str]]  # returns the text with its secrets redacted


async def redacted_answer(
    route: Route, prompt: Prompt, received: PartialAnswer, cost: Money | None, redact: Redact
) -> ModelAnswer:
    """Build the result of a prompt or of a request for embeddings.

    The response to an API client's forwarded request (`received.passed`) keeps its provider's
    format. `PassedExchange` has already redacted it.
    """
    counts = received.counts
    if prompt.embed:
        vectors = [await redact(vector) for vector in received.vectors]
        answer = answer_of_vectors(vectors, route=route, tokens_in=counts.tokens_in, cost=cost)
        return ModelAnswer(await long_json.write(answer), cost)
    if received.passed is not None:
        answer = answer_of(
            text="",
            route=route,
            finish="",
            cost=cost,
            tokens_in=counts.tokens_in,
            tokens_out=counts.tokens_out,
        )
        return ModelAnswer(await long_json.write(answer | {"passed": received.passed}), cost)
    # Not every provider supports disabling parallel tool calls.
    calls = received.tool_calls[:1] if prompt.parallel_tool_calls is False else received.tool_calls
    answer = answer_of(
        text=text_before_stop(await redact(received.text), prompt.stop),
        route=route,
        tokens_in=counts.tokens_in,
        tokens_out=counts.tokens_out,
        tokens_cached=counts.cached,
        finish=await redact(received.finish),
        cost=cost,
        tool_calls=[await _redact_call(call, redact) for call in calls] if prompt.tools else None,
        reasoning=await redact(received.reasoning),
        extra=await _drop_if_secret(received.extra, redact),
        refusal=await redact("".join(received.declined)),
    )
    return ModelAnswer(await long_json.write(answer), cost)


async def _redact_call(call: AskedCall, redact: Redact) -> AskedCall:
    return AskedCall(
        await redact(call.id),
        await redact(call.name),
        await redact(call.arguments),
        await _drop_if_secret(call.extra, redact),
    )


async def _drop_if_secret(extra: Table | None, redact: Redact) -> Table | None:
    """Return the provider metadata `extra`, or None if it contains a secret.

    The metadata is opaque, so the secret cannot be redacted from it.
    """
    if extra is None:
        return None
    text = guest_json.write(extra)
    return extra if await redact(text) == text else None
