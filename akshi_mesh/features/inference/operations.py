"""Operations to add, list, test and remove the models in `[router]`, and to call them."""

import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Caller, Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.inference.service import InferenceService

TIMEOUT_S = 3_700.0  # the maximum `timeout_secs` of a route, plus time for an approval
_ZERO = re.compile(r"0+([.]0*)?[A-Za-z]+")


@dataclass(frozen=True, slots=True)
class ModelReply:
    """A model's response, or the error that prevented one.

    Attributes:
        answer: the result of `inference.prompt` (see docs/spec/agent-abi.md), or None.
        code: a fault code, or `no-model` if the client may not use a model with this name.
        why: a human-readable reason.
        status: the HTTP status, if the provider rejected the prompt.
        provider_code: the provider's error code, such as `context_length_exceeded`, if known.
        param: the parameter that the provider rejected, if known.
        retry_after_s: the retry delay that the provider requested.
        words: the provider's sanitized message, if it says that the prompt is too long.
    """

    answer: dict[str, Any] | None
    code: str = ""
    why: str = ""
    status: int | None = None
    provider_code: str = ""
    param: str = ""
    retry_after_s: float | None = None
    words: str = ""


@dataclass(frozen=True, slots=True)
class ModelPart:
    """One item of a streamed response: a text delta or, at the end, the complete reply."""

    text: str = ""
    reply: ModelReply | None = None
    cursor: str = ""  # always empty, because the stream cannot be resumed
    waits: str = ""  # why no text is arriving; not part of the response


@dataclass(frozen=True, slots=True)
class RouteInfo:
    """One configured model. Prices are per million tokens, or None if it is free.

    Attributes:
        mends: workarounds that the node applies because the provider rejected earlier requests.
        problem: the provider's error message, if the last prompt failed.
        tiers_above: the prompt lengths, in tokens, above which different prices apply.
        stated_percent: the highest cost that the provider reported, relative to these prices.
            Reservations are scaled by it.
        node: the peer that serves the model, if it is borrowed.
        follows: the name of the `[[router.follow]]` entry that the model comes from, if any.
        price_per_minute: the price of audio, for a transcription route that is not free.
        budget: the daily budget of such a route.
        agents: the agents that get this model from their settings, or as the default.
    """

    name: str
    provider: str
    model: str
    base_url: str
    dialect: str
    is_local: bool
    is_default: bool
    price_in: str | None
    price_out: str | None
    max_tokens: int
    mends: tuple[str, ...]
    problem: str
    tiers_above: tuple[int, ...] = ()
    stated_percent: int = 100
    node: str | None = None
    follows: str | None = None
    price_per_minute: str | None = None
    budget: str | None = None
    agents: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ModelSource:
    """One of the owner's devices, and the models that it shares with this node."""

    node: str
    models: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class FollowedModels:
    """The current models of a followed peer. Their names start with `name` and a dot.

    Attributes:
        left_out: why each of the peer's other shared models is not among `routes`.
        has_default: whether this node has a default model.
    """

    node: str
    name: str
    routes: tuple[RouteInfo, ...]
    left_out: dict[str, str]
    has_default: bool


@dataclass(frozen=True, slots=True)
class RouteTest:
    """The result of a test prompt. On failure, `why` and the HTTP `status` give the cause.

    If the provider was not reached, `unreachable` is "certificate" or "connection".
    """

    name: str
    ok: bool
    seconds: float
    text: str = ""
    tokens_in: int | None = None
    tokens_out: int | None = None
    cost: str | None = None
    why: str = ""
    status: int | None = None
    unreachable: str = ""


@dataclass(frozen=True, slots=True)
class ProposedRoute:
    """Suggested settings for a new model, which have not been saved yet.

    Attributes:
        route: the model's table for runtime.toml, without prices if they are unknown.
        needs_key: whether the provider requires an API key.
        takes_key: whether the provider accepts an API key.
        has_price: whether the user should review the prices, because the provider charges.
        is_taken: whether a configured model already has the same name.
    """

    route: dict[str, Any]
    needs_key: bool
    takes_key: bool
    has_price: bool
    is_taken: bool


@dataclass(frozen=True, slots=True)
class AddedRoute:
    """The result of adding a model. Its settings, `route`, were saved in `file`.

    Attributes:
        budget: a daily budget to suggest for agents; empty if the model is free.
        askers: the agents that may call models, mapped to whether each has a budget.
        price_notes: warnings about higher list prices or upcoming price changes.
    """

    route: dict[str, Any]
    file: str
    test: RouteTest | None
    budget: str
    askers: dict[str, bool]
    price_notes: tuple[str, ...] = ()


def written_price(typed: str) -> str:
    """Normalize a price to the format of runtime.toml. The default currency is USD.

    >>> written_price(" $3.00"), written_price("2.50EUR")
    ('3.00USD', '2.50EUR')
    """
    typed = typed.strip()
    return typed if typed[-1:].isalpha() else f"{typed.lstrip('$')}USD"


def with_prices(route: dict[str, Any], *, price_in: str, price_out: str) -> dict[str, Any]:
    """Return a suggested route with the prices that the user entered.

    Custom prices drop the suggested price tiers. If they are not in USD, the suggested cache prices
    are dropped as well.
    """
    typed = {"price_in": written_price(price_in), "price_out": written_price(price_out)}
    if typed.items() <= route.items():
        return route
    stale = {"price_tiers"}
    if not typed["price_in"].endswith("USD"):
        stale |= {"price_cached", "price_cache_write"}
    return {key: value for key, value in route.items() if key not in stale} | typed


def with_gateway_prices(route: dict[str, Any], *, price_in: str, price_out: str) -> dict[str, Any]:
    """Return a route that seemed free, with the prices that the user entered for it.

    A server that charges passes prompts on, so it is not local. Zero prices change nothing.
    """
    priced = with_prices(route, price_in=price_in, price_out=price_out)
    if all(_ZERO.fullmatch(priced[key]) for key in ("price_in", "price_out")):
        return route
    return {"local": False, **priced}


operations = Operations("inference")


@operations.changes(for_clients=True, timeout_s=TIMEOUT_S)
async def prompt(
    inference: InferenceService, caller: Caller, request: dict[str, Any]
) -> ModelReply:
    """Call a model with an `inference.prompt` request, under the same rules as an agent."""
    return await inference.clients.prompt(caller, request)


@operations.streams(for_clients=True, changes=True)  # each request may cost money
async def stream(
    inference: InferenceService, caller: Caller, request: dict[str, Any], *, after: str = ""
) -> AsyncIterator[ModelPart]:
    """Call a model like `prompt`, and stream the response."""
    if after:
        raise BadRequest("an interrupted model stream cannot be resumed")
    return inference.clients.stream(caller, request)


@operations.reads(for_clients=True)
async def models(inference: InferenceService, caller: Caller) -> list[str]:
    """List the models that this client may use."""
    return inference.clients.models(caller)


@operations.reads(offline=True)
async def routes(inference: InferenceService) -> list[RouteInfo]:
    """List the models, their prices, and their last failures.

    Example: akshi-node models list
    """
    return inference.listed()


@operations.changes(offline=True, timeout_s=TIMEOUT_S)
async def check(
    inference: InferenceService,
    name: Annotated[str | None, "The model to test. Defaults to all."] = None,
) -> list[RouteTest]:
    """Send a short prompt to a model, and show the response or error.

    Example: akshi-node models test anthropic
    """
    return await inference.test(name)


@operations.changes(offline=True, timeout_s=TIMEOUT_S)
async def try_route(
    inference: InferenceService, route: dict[str, Any], key: str | None
) -> RouteTest:
    """Send a short prompt to an unsaved route, given as a runtime.toml table."""
    return await inference.trials.try_new(route, key)


@operations.changes(offline=True, timeout_s=TIMEOUT_S)
async def offered(inference: InferenceService, route: dict[str, Any], key: str | None) -> list[str]:
    """List the models that a route's provider offers. Empty if it has no such list."""
    return await inference.trials.offered(route, key)


@operations.reads(offline=True, timeout_s=TIMEOUT_S)
async def propose(
    inference: InferenceService,
    provider: str,
    *,
    url: str | None = None,
    name: str | None = None,
    model: str | None = None,
    settings: dict[str, Any] | None = None,
    may_load: bool = False,
) -> ProposedRoute:
    """Suggest a route for a provider, a URL or NODE/MODEL. With `model`, also suggest prices.

    With `may_load`, Ollama loads the model, and the route may get a `keep_alive`.
    """
    return await inference.propose(
        provider, url=url, name=name, model=model, settings=settings, may_load=may_load
    )


@operations.changes(offline=True, timeout_s=TIMEOUT_S)
async def add(
    inference: InferenceService,
    route: dict[str, Any],
    key: str | None,
    *,
    default: bool = False,
    replace: bool = False,
    test: bool = True,
) -> AddedRoute:
    """Send a test prompt to a route, then save the route and its API key."""
    return await inference.editor.add(route, key, default=default, replace=replace, test=test)


@operations.reads(offline=True)
async def transcription(inference: InferenceService) -> list[RouteInfo]:
    """List the transcription route, if there is one. `routes` omits it, as it takes no prompts."""
    return inference.transcription.listed() if inference.trials.section.transcription else []


@operations.changes(offline=True, timeout_s=TIMEOUT_S)
async def add_transcription(
    inference: InferenceService,
    route: dict[str, Any],
    key: str | None,
    *,
    replace: bool = False,
    test: bool = True,
) -> RouteTest | None:
    """Send a test recording to a transcription route, then save the route and its API key."""
    return await inference.transcription.add(route, key, replace=replace, test=test)


@operations.reads()
async def sources(inference: InferenceService) -> list[ModelSource]:
    """List the owner's reachable devices that share models and are not followed yet."""
    return await inference.follow_editor.sources()


@operations.changes(timeout_s=TIMEOUT_S)
async def follow(
    inference: InferenceService,
    node: str,
    *,
    name: str | None = None,
    default: bool = False,
    accept: tuple[str, ...] = (),
) -> FollowedModels:
    """Use all models that a peer shares, now and later, as NAME.MODEL.

    `name` defaults to the peer's name. `default` makes the peer's default model this node's.
    `accept` lists the models whose higher prices the owner accepts, or has ``*`` for all.
    """
    return await inference.follow_editor.follow(node, name=name, default=default, accept=accept)


@operations.changes(offline=True, timeout_s=TIMEOUT_S, urgent=True)
async def remove(
    inference: InferenceService,
    name: Annotated[str, "Name of the model, or 'NODE/*' to stop following a peer's models."],
) -> Done:
    """Remove a model, and delete its API key.

    Example: akshi-node models remove anthropic
    """
    return {"note": await inference.remove(name)}
