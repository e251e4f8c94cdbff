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

Clean = Callable[[str], Awaitable[str]]  # returns the text with its secrets redacted


async def redacted_answer(
    route: Route, prompt: Prompt, received: PartialAnswer, cost: Money | None, clean: Clean
) -> ModelAnswer:
    """Build the result of a prompt or of a request for embeddings."""
    counts = received.counts
    if prompt.embed:
        vectors = [await clean(vector) for vector in received.vectors]
        answer = answer_of_vectors(vectors, route=route, tokens_in=counts.tokens_in, cost=cost)
        return ModelAnswer(await long_json.write(answer), cost)
    if received.passed is not None:  # the response to a forwarded API request keeps its format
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
        text=text_before_stop(await clean(received.text), prompt.stop),
        route=route,
        tokens_in=counts.tokens_in,
        tokens_out=counts.tokens_out,
        tokens_cached=counts.cached,
        finish=await clean(received.finish),
        cost=cost,
        tool_calls=[await _clean_call(call, clean) for call in calls] if prompt.tools else None,
        reasoning=await clean(received.reasoning),
        extra=await _if_clean(received.extra, clean),
        refusal=await clean("".join(received.declined)),
    )
    return ModelAnswer(await long_json.write(answer), cost)


async def _clean_call(call: AskedCall, clean: Clean) -> AskedCall:
    id, name, arguments = [await clean(text) for text in (call.id, call.name, call.arguments)]
    return AskedCall(id, name, arguments, await _if_clean(call.extra, clean))


async def _if_clean(extra: Table | None, clean: Clean) -> Table | None:
    """Return the provider metadata `extra`, or None if it contains a secret.

    The metadata is opaque, so the secret cannot be redacted from it.
    """
    if extra is None:
        return None
    text = guest_json.write(extra)
    return extra if await clean(text) == text else None
