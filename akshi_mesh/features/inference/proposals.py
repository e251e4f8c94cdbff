"""Suggest a route's name, URL, limits and prices from a provider name or URL."""

import re
import shlex
from collections.abc import Callable, Collection, Mapping
from datetime import UTC, date, datetime
from typing import Any, Final

import trio

from akshi_mesh.errors import UsageError
from akshi_mesh.features.inference import ollama
from akshi_mesh.features.inference.config import RouteConfig
from akshi_mesh.features.inference.operations import ProposedRoute
from akshi_mesh.features.inference.providers import (
    PROVIDERS,
    ProviderName,
    has_paid_name,
    is_embedding_model,
    plain_name,
    provider_at,
    thinks,
)
from akshi_mesh.features.inference.routes import is_loopback
from sandbox.capabilities.inference.route import Price
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import Url
from sandbox.rules.names import NAME_PATTERN

THINKING_TOKENS: Final = 16_384  # `max_tokens` for reasoning models
_ALIASES: Final[Mapping[str, ProviderName]] = {
    "claude": "anthropic",
    "google": "gemini",
    "grok": "xai",
    "llamacpp": "llama.cpp",
    "llama-cpp": "llama.cpp",
}
_ENDPOINT: Final = re.compile(r"/(chat/completions|responses|messages|api/chat)/?$")
_CLAUDE_POINT_RELEASE: Final = re.compile(r"(claude-[a-z]+-[0-9]{1,2})-([0-9]{1,2})(?:-[0-9]{8})?")
NO_PRICES: Final = {"price_in": "0.00USD", "price_out": "0.00USD"}


async def propose(
    given: str,
    *,
    given_url: str | None,
    name: str | None,
    model: str | None,
    settings: Mapping[str, Any],
    names: Collection[str],
    may_load: bool = False,
) -> ProposedRoute:
    """Suggest a model's settings from user input. `names` are the route names already in use.

    With `may_load`, Ollama loads the model, which shows how long it would keep it.

    Raises:
        UsageError, MalformedInput: there is no such provider, or its URL is invalid.
    """
    provider, url, is_service = _resolve_provider(given, given_url)
    is_unnamed = not name
    name = name or ("" if "/" in given or ":" in given else provider) or provider_at(url)
    name = name or ("local" if is_loopback(url) else url.host[:58].replace(":", "-"))
    model = plain_name(provider, model or "")
    if is_embedding_model(model) and provider != "anthropic":
        settings = {"vectors": True, **settings}
    if is_unnamed and name in names and settings.get("vectors"):  # avoid the chat model's name
        name = f"{name[:56]}-vectors"
    route = {"name": name, "provider": provider, "model": model, "base_url": str(url)}
    found: dict[str, Any] = {}
    has_price = False
    if model:
        like = str(settings.get("like", model))
        is_passed_on = not is_service and bool(await ollama.remote_host(provider, url, model))
        found, has_price = _settings(
            provider, like, url, is_service=is_service, is_passed_on=is_passed_on
        )
        if has_price and not settings.keys() & NO_PRICES.keys():
            seller = PROVIDERS[provider].prices if is_service else None
            found = await trio.to_thread.run_sync(_prices, like, seller, url) | found
        # An embedding model has no prompt cache to lose, and a cloud model is never loaded.
        has_cache = provider == "ollama" and not has_price and not settings.get("vectors")
        if may_load and has_cache and "keep_alive" not in settings:
            loaded = await ollama.load(str(url), model, settings.get("num_ctx"))
            if not loaded.is_kept:
                found["keep_alive"] = f"{ollama.KEEP_ALIVE_MINUTES}min"
    return ProposedRoute(
        route | found | dict(settings),
        needs_key=is_service,
        takes_key=provider != "ollama" or not is_loopback(url),
        has_price=has_price,
        is_taken=name in names,
    )


def refuse_provider_prefix(given: str, is_petname: Callable[[str], bool]) -> None:
    """Raise UsageError for PROVIDER/MODEL, the spelling of LiteLLM, unless a peer has that name."""
    provider, _, model = given.partition("/")
    is_provider = provider.lower() in {*PROVIDERS, *_ALIASES} and not is_petname(provider)
    if is_provider and model not in {"", "v1", "api"}:
        raise UsageError(
            f"{given[:80]} would be a model of the peer {provider}, but no peer has that name",
            hint=f"akshi-node models add {provider.lower()} --model {shlex.quote(model[:200])}",
        )


def split_peer_model(given: str, is_petname: Callable[[str], bool]) -> tuple[str, str] | None:
    """Return the node and model if `given` is NODE/MODEL or NODE, and not a provider or URL.

    >>> is_petname = {"server", "gpu.lan"}.__contains__
    >>> split_peer_model("server/llama.cpp", is_petname), split_peer_model("gpu.lan/v1", is_petname)
    (('server', 'llama.cpp'), None)
    """
    node, slash, model = given.partition("/")
    if given.lower() in {*PROVIDERS, *_ALIASES} or (model and not NAME_PATTERN.fullmatch(model)):
        return None
    if node.startswith("did:key:") or "@" in node:
        is_peer = True
    elif re.search("[.:]", given):  # it could be a URL without a scheme
        is_peer = is_petname(node) and model not in {"", "v1", "api"}
    else:
        is_peer = bool(slash) or is_petname(node)
    return (node, model) if is_peer else None


def typed_url(typed: str) -> Url:
    """Parse a server's address, whose scheme may be omitted. Raises MalformedInput."""
    if "://" not in typed:
        typed = f"{'http' if re.match(r'localhost|127[.]', typed) else 'https'}://{typed}"
    return Url.parse(typed)


def _resolve_provider(given: str, given_url: str | None) -> tuple[ProviderName, Url, bool]:
    """Return the provider, its base URL, and whether it is a hosted service that needs a key."""
    word = given.lower()
    named = _ALIASES.get(word) or next((name for name in PROVIDERS if name == word), None)
    if named is None and not re.search("[.:]", word):
        raise UsageError(
            f"no provider {word[:40]!r}; expected a URL, or one of {', '.join(PROVIDERS)}"
        )
    if named is None and given_url:
        raise UsageError("--url can only be combined with a provider name, not with another URL")
    typed = given if named is None else given_url or PROVIDERS[named].base_url
    if typed is None:
        why = "azure needs the address of your resource, such as https://NAME.openai.azure.com"
        raise UsageError(why, hint="add --url URL")
    url = typed_url(typed)
    provider = named or provider_at(url) or ("ollama" if url.port == ollama.PORT else "openai")
    if named is None and url.path.rstrip("/").endswith("/messages"):
        provider = "anthropic"
    path = _ENDPOINT.sub("", url.path).rstrip("/")
    if provider == "ollama":
        path = path.removesuffix("/v1")
    elif provider == "azure":  # the Azure portal shows URLs for an older API
        path = path.partition("/openai")[0] + "/openai/v1"
    elif not path:
        path = Url.parse(PROVIDERS[provider].base_url or "").path
    is_service = bool(PROVIDERS[provider].prices if named else provider_at(url))
    return provider, Url.parse(url.origin + path), is_service


def _settings(
    provider: ProviderName, model: str, url: Url, *, is_service: bool, is_passed_on: bool
) -> tuple[dict[str, Any], bool]:
    """Return the suggested settings for a new model, and whether using the model costs money."""
    known = PROVIDERS[provider]
    is_elsewhere = is_service or is_passed_on or has_paid_name(model)
    is_own = (is_loopback(url) or not known.prices) and not is_elsewhere
    if is_own and is_loopback(url):
        return {}, False
    found: dict[str, Any] = dict(NO_PRICES) if is_own else {}
    if thinks(model):
        found["max_tokens"] = THINKING_TOKENS
    if is_loopback(url):
        found["local"] = False
    if is_service and provider_at(url) is None and provider in {"openai", "anthropic"}:
        found["dialect"] = known.dialect
    return found, not is_own


def price_notes(route: RouteConfig, today: date | None = None) -> list[str]:
    """Return warnings if a model's published prices exceed the configured ones, or will change."""
    own = route.price
    today = today or datetime.now(UTC).date()
    if own is None or route.node or own.million_in.currency != "USD":
        return []
    seller = provider_at(route.url) or (None if route.provider == "openai" else route.provider)
    model = route.like or route.model
    price_list = seller and PROVIDERS[seller].prices
    listed = _listed(model, price_list, route.url, today)
    notes = []
    if (similar := _priced_like(model, price_list, route.url, today)) != model:
        notes.append(f"{model} has no list price yet; check that it costs the same as {similar}")
    for day, prices in listed.items():
        if day > today:
            notes.append(f"from {day}, the list price is {_in_and_out(prices)}")
        elif above := _first_underpriced_tier(prices, own):
            notes.append(f"budgets undercount the cost: the list price is {_in_and_out(above)}")
    return notes


def _first_underpriced_tier(listed: Mapping[str, Any], own: Price) -> Mapping[str, Any] | None:
    tiers: list[Mapping[str, Any]] = [listed, *listed.get("price_tiers", ())]
    for tier in tiers:
        configured = own.at(tier.get("above_tokens", 0) + 1)
        pairs = (
            (tier["price_in"], configured.million_in),
            (tier["price_out"], configured.million_out),
        )
        if any(Money.parse(price) > paid for price, paid in pairs):
            return tier
    return None


def _in_and_out(tier: Mapping[str, Any]) -> str:
    above = f" over {tier['above_tokens']:,} tokens" if "above_tokens" in tier else ""
    return f"{tier['price_in']} in, {tier['price_out']} out{above}"


def _prices(model: str, provider: str | None, url: Url) -> dict[str, Any]:
    today = datetime.now(UTC).date()
    return _listed(model, provider, url, today).get(today, {})


def _listed(model: str, provider: str | None, url: Url, today: date) -> dict[date, dict[str, Any]]:
    return _listed_exactly(_priced_like(model, provider, url, today), provider, url, today)


def _priced_like(model: str, provider: str | None, url: Url, today: date) -> str:
    """Return `model`, or its latest listed predecessor if it is a new point release of Claude."""
    names = [model]
    if release := _CLAUDE_POINT_RELEASE.fullmatch(model):
        major, minor = release.groups()
        names += [*(f"{major}-{earlier}" for earlier in range(int(minor), 0, -1)), major]
    return next((name for name in names if _listed_exactly(name, provider, url, today)), model)


def _listed_exactly(
    model: str, provider: str | None, url: Url, today: date
) -> dict[date, dict[str, Any]]:
    from akshi_mesh.features.inference.prices import listed_prices  # takes 0.3 s

    model = plain_name("gemini", model)  # a gateway may keep Gemini's names
    found = listed_prices(model, provider=provider or None, url=str(url), today=today)
    if not found and has_paid_name(model):  # a gateway most likely charges the vendor's prices
        found = listed_prices(model, provider=None, url=None, today=today)
    return found
