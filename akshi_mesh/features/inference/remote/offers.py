"""Describe a shared model to a borrower, and turn that description into the borrower's route."""

import hashlib
import json
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.inference.operations import ProposedRoute
from akshi_mesh.features.inference.remote import wire
from akshi_mesh.features.inference.remote.wire import OpenStream, WireReader
from akshi_mesh.features.inference.routes import PLAIN, RouteSpec
from akshi_mesh.transport.streams.errors import StreamReset
from sandbox.capabilities.inference.route import Price
from sandbox.errors import MalformedInput, RequestFailed
from sandbox.models.protocol import Json, without_none
from sandbox.models.traits import ModelTraits
from sandbox.rules.budget import Money
from sandbox.rules.names import NAME_PATTERN

INFO_S: Final = 30.0  # the lender may have to query its model server first
INFO_BYTES_MAX: Final = 32 << 10
_PRICES: Final = ("price_in", "price_out", "price_cached", "price_cache_write")
# The only settings that a lender may choose. Others could redirect prompts or read an API key.
_ADOPTED: Final = (
    *("provider", "like", "dialect", "max_tokens", "pass_through", "prompt_cache"),
    *(*_PRICES, "price_tiers"),
)


def describe(spec: RouteSpec, traits: ModelTraits) -> Json:
    """Describe a shared model to a peer: its API format, prices, token limits and image support."""
    entry = {
        "id": spec.name,
        "context_window": traits.context_tokens,
        "max_tokens": traits.answer_tokens,
        "capabilities": {"image_input": {"supported": traits.takes_images}},
    }
    return {"route": _settings(spec), "data": [entry]}


def version_of(specs: Iterable[RouteSpec]) -> str:
    """Return a digest that changes whenever the shared settings of these models do."""
    text = json.dumps({spec.name: _settings(spec) for spec in specs})
    return hashlib.sha256(text.encode()).hexdigest()


def adopted_settings(offered: Json) -> Json:
    """Return those of a lender's route settings that a borrower may use."""
    return {key: offered[key] for key in _ADOPTED if key in offered}


def _settings(spec: RouteSpec) -> Json:
    route: Json = {
        "provider": spec.provider,
        "like": (spec.like or spec.model).rpartition("/")[2] or None,  # it may be a private path
        "dialect": None if spec.dialect == PLAIN else spec.dialect,
        "max_tokens": None if spec.is_elastic else spec.max_tokens,
        "pass_through": None if spec.pass_through else False,
        "prompt_cache": None if spec.prompt_cache else False,
        "vectors": spec.only_embeds or None,
    }
    if spec.price is not None:
        tiers = [{"above_tokens": above, **_prices(price)} for above, price in spec.price.tiers]
        route |= {**_prices(spec.price), "price_tiers": tiers or None}
    return without_none(route)


def _prices(price: Price) -> dict[str, str]:
    amounts = (price.million_in, price.million_out, price.million_cached, price.million_written)
    return {key: str(amount) for key, amount in zip(_PRICES, amounts, strict=True) if amount}


def expected_prices(price: Price | None) -> list[str]:
    """Return the input and output prices that this node expects to pay for a peer's model.

    They are sent with each prompt, so that the peer can refuse if its prices have gone up.
    """
    return [str(price.million_in), str(price.million_out)] if price else []


def covers_price(expected: object, price: Price) -> bool:
    """Return whether a peer is prepared to pay at least `price` for one of this node's models.

    `expected` is the unvalidated [input price, output price] list from the peer's request.
    """
    if not isinstance(expected, list):
        return False
    try:
        price_in, price_out = (Money.parse(str(amount)) for amount in expected)
    except ValueError:
        return False
    return all(
        theirs.currency == ours.currency and theirs.micro >= ours.micro
        for theirs, ours in ((price_in, price.million_in), (price_out, price.million_out))
    )


async def fetch_info(
    open_stream: OpenStream, node: str, model: str | None, *, is_following: bool = False
) -> Json:
    """Ask the peer `node` which models it shares, and about `model`. Raises RequestFailed."""
    arguments = {"follow": True} if is_following else {"model": model}
    try:
        async with await open_stream(node, wire.INFO_SERVICE, arguments) as stream:
            reader = WireReader(stream, INFO_BYTES_MAX)
            message = await reader.read_within(wire.GREETING_S)
            with trio.fail_after(INFO_S):
                while "models" not in message:
                    message = await reader.read()
            return message
    except (StreamReset, MalformedInput) as failure:
        raise RequestFailed(str(failure)) from failure
    except trio.TooSlowError:
        raise RequestFailed(f"no response in {INFO_S:g} s") from None


async def propose_borrowed(
    open_stream: OpenStream,
    node: str,
    model: str | None,
    *,
    name: str | None,
    settings: Mapping[str, Any],
    names: Collection[str],
) -> ProposedRoute:
    """Suggest settings for using `model`, which the peer `node` serves.

    `model` may be None if the peer shares only one. `names` are the model names already in use on
    this node.

    Raises:
        UsageError: the peer does not share this model, or `settings` are invalid for it.
        CommandFailed: the peer is offline, or shares no model.
    """
    if settings.keys() & _PRICES:
        raise BadRequest(f"{node} sets the prices of its models; omit --price-in and --price-out")
    try:
        info = await fetch_info(open_stream, node, model)
        shared = names_in(info)
        if model is None and len(shared) == 1:
            model = shared[0]
            info = await fetch_info(open_stream, node, model)
    except RequestFailed as failure:
        raise CommandFailed(f"could not list the models of {node}: {failure.why}") from failure
    offered = info.get("route")
    if model is None or not isinstance(offered, dict):
        problem = (
            f"{node} does not share a model {model!r}" if model else f"{node} has several models"
        )
        raise NotFound(
            f"{problem}; this node may use: {', '.join(shared) or 'none'}",
            hint=f"akshi-node models add {node}/MODEL",
        )
    if offered.get("vectors") and not settings.get("vectors"):
        # Such a route receives all indexed documents, so the lender must not be the one to decide.
        raise BadRequest(
            f"{node}/{model} is an embedding model, so {node} would receive all indexed documents",
            hint="to agree, add --vectors",
        )
    adopted = adopted_settings(offered)
    route = {"name": name or model, "node": node, "model": model, **adopted, **settings}
    is_taken = route["name"] in names
    return ProposedRoute(
        route, needs_key=False, takes_key=False, has_price=False, is_taken=is_taken
    )


def names_in(info: Json) -> list[str]:
    """Return the valid model names in a `model-info` result."""
    names = info["models"] if isinstance(info["models"], list) else []
    return [name for name in names if isinstance(name, str) and NAME_PATTERN.fullmatch(name)]
