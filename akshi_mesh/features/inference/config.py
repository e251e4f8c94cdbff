"""[router] of runtime.toml: the models and their prices."""

import json
import math
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar, Final, Literal

from akshi_mesh.config.model import NO_MODEL_NOTE, Config, Name
from akshi_mesh.config.section import Distinct, Fits, Parsed, Section, WrongValue
from akshi_mesh.features.inference.providers import (
    PROVIDERS,
    Dialect,
    ProviderName,
    has_paid_name,
    usual_dialect,
)
from akshi_mesh.features.inference.routes import RouterSpec, RouteSpec, is_loopback
from identity.cbor import Between, Length
from identity.errors import Malformed
from identity.keys import Did
from identity.trust import Capability
from sandbox.capabilities.inference.parsing import EFFORTS, TOKENS_MAX
from sandbox.capabilities.inference.route import TOKENS_USUAL, Price
from sandbox.errors import MalformedInput
from sandbox.models.provider_bodies import LIMITS
from sandbox.models.traits import CONTEXT_TOKENS_MAX
from sandbox.pacing.rate import Rate
from sandbox.rules.budget import Money, SpendPolicy
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.secrets import VALUE_BYTES_MIN, SecretBinding, SecretSource
from sync.keep import Keep

TRANSCRIPTION: Final = "transcription"  # the name of the route in [router.transcription]
TRANSCRIPTION_PATH: Final = "/audio/transcriptions"
ROUTES_MAX: Final = 64
FOLLOWED_MAX: Final = 16
PREFIX_CHARS_MAX: Final = 24  # leaves room for the model's name within a route's name
TIERS_MAX: Final = 8
MODEL_CHARS_MAX: Final = 128
TIMEOUT_S_MAX: Final = 3_600
CONCURRENCY_MAX: Final = 65_536
BORROWED_CONCURRENCY: Final = 64  # half of the streams that a peer accepts
# The URL of a peer's model. It is never contacted, is not local, and matches no secret's endpoint.
_NO_URL: Final = Url.parse("https://peer.invalid")
_OLLAMA_SETTINGS: Final = ("num_ctx", "omit_fields", "keep_alive")
_LENDER_SETTINGS: Final = ("base_url", "api_key", "local", "silence_secs", *_OLLAMA_SETTINGS)
SET_PRICES: Final = "set them in runtime.toml, then: akshi-node reload"
_NEEDS_PRICES: Final = (
    "it needs 'price_in' and 'price_out' per million tokens, such as \"3.00USD\", or "
    '"0.00USD" if it is free'
)
_VARIABLE: Final = re.compile(r"\$\{([A-Za-z_][A-Za-z0-9_]{0,63})\}")
_PATH: Final = re.compile(r"(/[A-Za-z0-9_-]{1,64}){1,8}")
_PREFIX: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]*")
# The node relies on these fields to reserve the cost and to parse the response.
_OWN_FIELDS: Final = frozenset(
    {"model", "messages", "input", "stream", "n", "num_predict", *LIMITS}
)


def _extra_body(table: dict[str, Any]) -> str:
    """Return `table` as JSON. Raises ValueError."""
    options = table.get("options")
    for key in sorted(_OWN_FIELDS & {*table, *(options if isinstance(options, dict) else ())}):
        raise ValueError(f"the node sets {key!r} itself, so it cannot be overridden")
    try:
        return json.dumps(table, allow_nan=False)
    except TypeError as failure:
        raise ValueError(
            "this table is sent as JSON, and JSON has no dates; write them in quotes"
        ) from failure


def _duration_s(text: str) -> int:
    """Return the seconds in a duration such as "30min". Raises ValueError."""
    with suppress(ValueError):
        if seconds := Keep.parse(text).age_ms // 1_000:
            return seconds
    raise ValueError('expected a duration such as "30min" (s, min, h, d, w, y)')


Timeout = Annotated[float, Between(0, TIMEOUT_S_MAX), Fits(bool, "more than 0")]
Model = Annotated[str, Length(1, MODEL_CHARS_MAX), Fits(str.isprintable, "printable characters")]
# Too short for the vault, whose values are redacted wherever they occur.
PlainKey = Annotated[
    str,
    Length(1, VALUE_BYTES_MIN - 1),
    Fits(re.compile("[!-~]+").fullmatch, "ASCII without spaces"),
]
Effort = Annotated[str, Fits(EFFORTS.__contains__, f"one of {', '.join(EFFORTS)}")]


@dataclass(frozen=True, slots=True)
class PriceTier:
    """[[router.routes.price_tiers]]: the prices for a prompt of more than `above_tokens`."""

    above_tokens: Annotated[int, Between(1, 100 * TOKENS_MAX)]
    price_in: Money
    price_out: Money
    price_cached: Money | None = None
    price_cache_write: Money | None = None

    @property
    def prices(self) -> tuple[Money, Money, Money | None, Money | None]:
        return self.price_in, self.price_out, self.price_cached, self.price_cache_write


@dataclass(frozen=True, slots=True)
class RouteConfig:
    """[[router.routes]]: one model. Prices are per million tokens."""

    #: The name that agents use.
    name: Name
    #: `"openai"` is also any OpenAI-compatible service.
    provider: ProviderName
    #: The provider's model name.
    model: Model
    #: The API URL including its version, such as `https://api.openai.com/v1`. Default: the
    #: provider's; required for openai and azure
    base_url: Url | None = None
    #: `"${VARIABLE}"` in the node's environment, never the key itself. `models add` stores a key in
    #: the vault instead, for the agent `route.NAME`.
    api_key: str | None = None
    #: The price per million input tokens. Required, with `price_out`, unless the model is a peer's,
    #: or is local and has no [paid
    #: name](capabilities/inference.md#cloud-models-and-local-gateways).
    price_in: Money | None = None
    #: The price per million output tokens.
    price_out: Money | None = None
    #: The longest response, including reasoning. Default:
    #: [automatic](../spec/capabilities.md#output-token-limits)
    max_tokens: Annotated[int, Between(1, TOKENS_MAX)] | None = None
    #: The timeout for a complete response. Default: from `[router]`
    timeout_secs: Timeout | None = None
    #: The price of input read from the provider's cache. Default: `price_in`
    price_cached: Money | None = None
    #: The price of input written to that cache. Default: `price_in`, times 1.25 with a cache marker
    price_cache_write: Money | None = None
    #: Used unless the prompt specifies one. Default: the provider's
    reasoning_effort: Effort | None = None
    #: More prompts are queued, and their timeouts start when they are sent. Default: 2 for
    #: ollama, 4 for llama.cpp, {BORROWED_CONCURRENCY} with `node`, else 1,024
    concurrency: Annotated[int, Between(1, CONCURRENCY_MAX)] | None = None
    #: Set to `false` if a local server [forwards prompts
    #: elsewhere](capabilities/inference.md#cloud-models-and-local-gateways). Default: by address
    #: and model
    local: bool | None = None
    #: Unless it is `"plain"`, [a helper process](../adr/0033-provider-helper-process.md) builds
    #: requests by each model's rules. Default: by provider, host and model
    dialect: Dialect | None = None
    #: A known model whose rules apply to this one, as for an Azure deployment.
    like: Model | None = None
    #: For Ollama, the context size in tokens. Default: Ollama's
    num_ctx: Annotated[int, Between(1, 100 * TOKENS_MAX)] | None = None
    #: Extra fields for every request except embeddings. They cannot override the model, messages or
    #: token limit. Default: none
    extra_body: Annotated[str, Parsed(_extra_body, takes=dict)] = "{}"
    #: Tables with `above_tokens` and the `price_` keys above. Their prices apply to all tokens of a
    #: longer prompt and its response.
    price_tiers: Annotated[
        tuple[PriceTier, ...], Length(0, TIERS_MAX), Distinct("above_tokens")
    ] = ()
    #: With `false`, client requests are always translated, so [unknown
    #: fields](../spec/passed-requests.md) never reach the provider.
    pass_through: bool = True
    #: Add cache markers for Claude.
    prompt_cache: bool = True
    #: For Ollama, fields to omit from requests.
    omit_fields: tuple[Literal["shift", "truncate"], ...] = ()
    #: The idle timeout during a response. Default: [120 or 600](#model-timeouts)
    silence_secs: Timeout | None = None
    #: Marks an embedding model, which does not count when choosing the default route. The first one
    #: serves the model `vectors`, so it receives all text that [the documents
    #: agent](../spec/assistant.md#retrieval) indexes. Default: by name, if local
    vectors: bool | None = None
    #: The context window reported to agents. It does not affect requests. Default: detected
    context_tokens: Annotated[int, Between(1, CONTEXT_TOKENS_MAX)] | None = None
    #: Whether agents are told that the model accepts images. Default: detected
    images: bool | None = None
    #: The name or DID of [the peer that serves
    #: `model`](../howto/models.md#use-a-model-on-another-device). The prices must be at least the
    #: peer's.
    node: Model | None = None
    #: A key such as `lm-studio`, for a server on loopback. It is neither encrypted nor redacted.
    plain_key: PlainKey | None = None
    #: For Ollama, how long the model stays loaded, as an age. Default: Ollama's
    keep_alive: Annotated[int, Parsed(_duration_s)] | None = None

    def __post_init__(self) -> None:
        if self.plain_key and (self.api_key or not is_loopback(self.url)):
            why = "'plain_key' is only for a server on this machine, and replaces 'api_key'"
            raise WrongValue("plain_key", why=why)
        if self.node is not None:
            self._check_borrowed()
            return
        known = PROVIDERS[self.provider]
        # "openai" is also the name of a protocol. A key for another service must not go to OpenAI.
        if self.base_url is None and (self.provider == "openai" or known.base_url is None):
            example = known.base_url or "https://NAME.openai.azure.com/openai/v1"
            raise WrongValue(
                why=f"a route for {self.provider!r} needs a 'base_url', such as {example}"
            )
        if self.base_url is not None and self.base_url.query:
            raise WrongValue("base_url", why="'base_url' must not have a query string")
        if (
            self.dialect
            and self.dialect != "plain"
            and PROVIDERS[self.dialect].protocol != known.protocol
        ):
            raise WrongValue(
                "dialect", why=f"{self.provider!r} does not support the dialect {self.dialect!r}"
            )
        for key in _OLLAMA_SETTINGS:
            if getattr(self, key) and known.protocol != "ollama":
                raise WrongValue(key, why=f'{key!r} is only for the provider "ollama"')
        if self.vectors and known.protocol == "anthropic":
            raise WrongValue("vectors", why=f"{self.provider!r} has no embedding model")
        if self.local and not is_loopback(self.url):
            raise WrongValue(
                "local", why=f"{self.url.host} is not this machine, so the route cannot be 'local'"
            )
        self._check_prices()
        try:
            self.secret()
        except MalformedInput as malformed:
            raise WrongValue("api_key", why=f"'api_key': {malformed}") from malformed

    def _check_borrowed(self) -> None:
        keys = [key for key in _LENDER_SETTINGS if getattr(self, key)]
        if self.extra_body != "{}":
            keys.append("extra_body")
        for key in keys:
            raise WrongValue(
                key, why=f"{key!r} cannot be combined with 'node'; set it on that node"
            )
        self._check_prices()

    def _check_prices(self) -> None:
        if (self.price_in is None) != (self.price_out is None):
            raise WrongValue(why="'price_in' and 'price_out' must be set together")
        keys = ("price_out", "price_cached", "price_cache_write")
        of_tiers = (("price_tiers", amount) for tier in self.price_tiers for amount in tier.prices)
        for key, price in (*((key, getattr(self, key)) for key in keys), *of_tiers):
            if price and self.price_in is None:
                raise WrongValue(key, why=f"{key!r} needs 'price_in' and 'price_out'")
            if price and self.price_in and price.currency != self.price_in.currency:
                raise WrongValue(
                    key, why=f"{key!r} expects {self.price_in.currency}, the currency of 'price_in'"
                )
        # A remote model needs a price, or no spending limit would apply to it. If only its name
        # suggests that, the node still starts, and refuses its prompts (`why_unpriced`).
        is_remote = self.local is False or not is_loopback(self.url)
        if self.price_in is None and self.node is None and is_remote:
            raise WrongValue(why=f"route {self.name!r} is not on this machine, so {_NEEDS_PRICES}")

    @property
    def why_unpriced(self) -> str:
        """Why the route refuses prompts until it has prices, or empty if it does not."""
        is_paid = has_paid_name(self.model) or has_paid_name(self.like or "")
        if not is_paid or self.price_in is not None or self.node is not None:
            return ""
        return f"route {self.name!r} has the name of a paid model, so {_NEEDS_PRICES}"

    @property
    def url(self) -> Url:
        """The configured `base_url`, or the provider's default."""
        if self.node is not None:
            return _NO_URL
        return self.base_url or Url.parse(PROVIDERS[self.provider].base_url or "")

    @property
    def price(self) -> Price | None:
        """Return the prices, or None if the route is free."""
        if self.price_in is None or self.price_out is None:
            return None
        of_tiers = (price for tier in self.price_tiers for price in (tier.price_in, tier.price_out))
        if not any(price.micro for price in (self.price_in, self.price_out, *of_tiers)):
            return None
        tiers = {tier.above_tokens: Price(*tier.prices) for tier in self.price_tiers}
        cache = (self.price_cached, self.price_cache_write)
        return Price(self.price_in, self.price_out, *cache, tiers=tuple(sorted(tiers.items())))

    def spec(self, timeout_s: float | None = None) -> RouteSpec:
        """Return this model's settings as a `RouteSpec`, with defaults filled in.

        `timeout_s` applies if the route sets no timeout itself.
        """
        known = PROVIDERS[self.provider]
        timeout_s = self.timeout_secs or (None if self.silence_secs else timeout_s)
        dialect, is_guessed = usual_dialect(self.provider, self.url, self.like or self.model)
        concurrency = known.concurrency if self.node is None else BORROWED_CONCURRENCY
        header, form = known.key_header
        return RouteSpec(
            name=self.name,
            provider=known.protocol,
            base_url=self.url,
            model=self.model,
            max_tokens=self.max_tokens or TOKENS_USUAL,
            pass_through=self.pass_through,
            prompt_cache=self.prompt_cache,
            vectors=self.vectors,
            context_tokens=self.context_tokens,
            images=self.images,
            node=self.node or "",
            is_elastic=self.max_tokens is None,
            timeout_s=timeout_s or math.inf,
            silence_s=self.silence_secs,
            price=self.price,
            refusal=self.why_unpriced,
            needs_key=self.api_key is not None,
            plain_key=((header, form.format(self.plain_key)),) if self.plain_key else (),
            dialect=self.dialect or dialect,
            is_guessed=is_guessed and self.dialect is None,
            like=self.like or "",
            local=self.local,
            reasoning_effort=self.reasoning_effort,
            num_ctx=self.num_ctx,
            keep_alive_s=self.keep_alive,
            omit_fields=frozenset(self.omit_fields),
            extra_body=self.extra_body,
            concurrency=self.concurrency or concurrency,
        )

    def secret(self) -> SecretSource | None:
        """Describe which environment variable has the API key, and where the key may be sent.

        Return None if `api_key` is not set.
        """
        if self.api_key is None:
            return None
        spec = self.spec()
        return _key_source(self.api_key, spec, PROVIDERS[self.provider].key_header)


@dataclass(frozen=True, slots=True)
class TranscriptionConfig:
    """[router.transcription]: the server that turns voice notes into text. It gets no prompts."""

    #: The API URL including its version.
    base_url: Url
    #: The server's model name.
    model: Model
    #: As for a model. A stored key belongs to `route.transcription`.
    api_key: str | None = None
    #: Required unless the server is on this machine.
    price_per_minute: Money | None = None
    #: The daily limit, which a paid route requires. `[spend] daily` and the kill switch also apply.
    budget: Money | None = None
    #: The spoken language, such as `"de"`. Default: detected
    language: Annotated[str, Length(2, 3), Fits(str.isalpha, "a code such as en")] | None = None
    #: The timeout for a recording, which later messages in the chat wait for. A failed request is
    #: not retried.
    timeout_secs: Timeout = 60.0
    #: The endpoint below `base_url`.
    path: Annotated[str, Fits(_PATH.fullmatch, "a path such as /inference")] = TRANSCRIPTION_PATH

    def __post_init__(self) -> None:
        price = self.price_per_minute
        if self.base_url.query:
            raise WrongValue("base_url", why="'base_url' must not have a query string")
        if price is None and not is_loopback(self.base_url):
            why = (
                "a server on another machine needs 'price_per_minute', or \"0.00USD\" if it is free"
            )
            raise WrongValue(why=why)
        if price and price.micro and (not self.budget or self.budget.currency != price.currency):
            raise WrongValue(why=f"'price_per_minute' needs a daily 'budget' in {price.currency}")
        try:
            self.secret()
        except MalformedInput as malformed:
            raise WrongValue("api_key", why=f"'api_key': {malformed}") from malformed

    @property
    def is_paid(self) -> bool:
        return self.price_per_minute is not None and self.price_per_minute.micro > 0

    @property
    def url(self) -> Url:
        return Url.parse(str(self.base_url).rstrip("/") + self.path)

    @property
    def user(self) -> str:
        """The pseudo-agent name that may use the API key and the budget."""
        return f"route.{TRANSCRIPTION}"

    def secret(self) -> SecretSource | None:
        if self.api_key is None:
            return None
        return _key_source(self.api_key, self, PROVIDERS["openai"].key_header)


def _key_source(
    api_key: str, route: RouteSpec | TranscriptionConfig, header: tuple[str, str]
) -> SecretSource:
    """Bind the environment variable that `api_key` names to the endpoint of `route`."""
    variable = _VARIABLE.fullmatch(api_key)
    if variable is None:
        why = (
            "'api_key' expects \"${VARIABLE}\", because keys must not be stored in this file; "
            f"or omit it and run: akshi-node secrets set NAME --endpoint {route.base_url} "
            f"--agent {route.user} --header {header[0]} --format '{header[1]}'"
        )
        raise WrongValue("api_key", why=why)
    url = route.url
    endpoint = EndpointRule(url.host, url.scheme, url.port, url.path, ("POST",))
    return SecretSource(SecretBinding(variable[1], endpoint, route.user, *header), variable[1])


@dataclass(frozen=True, slots=True)
class RouteProfile:
    """[agents.route_profile]: how to route an agent's prompts that do not specify a model."""

    #: The preferred route.
    prefer: str
    #: The route to use if the preferred one [is
    #: unreachable](capabilities/inference.md#fallback-routes) or exceeds a limit below.
    fallback: str | None = None
    #: Use the fallback if the preferred route was slower than this in the last 30 s.
    max_latency_ms: Annotated[int, Between(1, 1_000 * TIMEOUT_S_MAX)] | None = None
    #: The highest possible cost per prompt.
    max_cost: Money | None = None


@dataclass(frozen=True, slots=True)
class FollowedPeer:
    """[[router.follow]]: each model that the peer `node` shares is the route `NAME.MODEL`."""

    name: str
    node: str  # a DID, because a name can pass to another key

    def __post_init__(self) -> None:
        if not self.is_name(self.name):
            why = f"'name' expects 1 to {PREFIX_CHARS_MAX} letters, digits, _ or -"
            raise WrongValue("name", why=why)
        try:
            Did.parse(self.node)
        except Malformed as malformed:
            raise WrongValue("node", why=f"'node' expects a DID: {malformed}") from malformed

    @staticmethod
    def is_name(name: str) -> bool:
        return len(name) <= PREFIX_CHARS_MAX and bool(_PREFIX.fullmatch(name))

    @property
    def key(self) -> bytes:
        return Did.parse(self.node).public_key

    @property
    def prefix(self) -> str:
        return f"{self.name}."


@dataclass(frozen=True, slots=True)
class RouterConfig:
    """[router]: all models, and the default route for prompts that do not specify one."""

    LATER: ClassVar[Mapping[str, str]] = {
        key: f"{key!r} has no effect: set prefer and fallback in [agents.route_profile]"
        for key in ("profile", "threshold", "fallback_model", "local_model", "cloud_model")
    }

    #: The model for prompts that do not specify one. Default: the only route
    default_route: str | None = None
    #: For routes that set [no timeout](#model-timeouts) of their own.
    timeout_secs: Timeout | None = None
    #: The limit for each [API client](../howto/connections.md#give-a-program-a-token), and for each
    #: peer without its own `--rate`.
    client_rate: Rate | None = None
    #: The models, as `[[router.routes]]` with the keys below.
    routes: Annotated[tuple[RouteConfig, ...], Length(0, ROUTES_MAX), Distinct("name")] = ()
    #: `[[router.follow]]` tables with a `name`, and a peer's DID as `node`. Each chat model that
    #: [the peer shares](../howto/models.md#use-all-of-a-devices-models) is the route `NAME.MODEL`,
    #: unless `routes` has that name.
    follow: Annotated[tuple[FollowedPeer, ...], Length(0, FOLLOWED_MAX), Distinct("name")] = ()
    #: [The route for voice notes](#routertranscription).
    transcription: TranscriptionConfig | None = None

    def routes_to(self, peer: str) -> list[str]:
        """Return the names of the routes whose `node` is `peer`."""
        return [route.name for route in self.routes if route.node == peer]

    def __post_init__(self) -> None:
        if self.transcription and self.may_have(TRANSCRIPTION):  # they would share a key
            why = f"a model cannot be named {TRANSCRIPTION!r} if there is a transcription route"
            raise WrongValue("transcription", why=why)
        name = self.default_route
        if name is not None and not self.may_have(name):
            why = f"'default_route': there is no route {name[:64]!r}"
            raise WrongValue("default_route", why=why)

    def may_have(self, name: str) -> bool:
        """Return whether `name` is a route, or could be one of a followed peer's models."""
        is_followed = any(name.startswith(peer.prefix) for peer in self.follow)
        return is_followed or any(route.name == name for route in self.routes)

    @property
    def spec(self) -> RouterSpec:
        """The resolved routes. If the owner added only one chat route, it is the default."""
        routes = tuple(route.spec(self.timeout_secs) for route in self.routes)
        added = [route for route in routes if not route.is_followed]
        chat_routes = [route for route in added if not route.only_embeds] or added
        only = chat_routes[0].name if len(chat_routes) == 1 else None
        return RouterSpec(routes, self.default_route or only)

    @property
    def secrets(self) -> tuple[SecretSource, ...]:
        routes = (*self.routes, self.transcription)
        return tuple(secret for route in routes if route and (secret := route.secret()))

    @property
    def budgets(self) -> dict[str, SpendPolicy]:
        """Return the budget of the transcription route, by its pseudo-agent name."""
        route = self.transcription
        return {route.user: SpendPolicy(route.budget)} if route and route.budget else {}


SECTIONS: Final = {"router": RouterConfig}
AGENT_SECTIONS: Final = {"route_profile": RouteProfile}


def check(root: Section, config: Config) -> None:
    """Report unknown routes, missing prices, and `inference` grants on a node with no routes."""
    router = config.section(RouterConfig)
    routes = router.routes
    for number, route in enumerate(routes):
        if route.why_unpriced:
            why = f"{route.why_unpriced}; until then, its prompts are refused"
            root.note("router", "routes", number, "model", why=why)
    profiles = config.of_agents(RouteProfile)
    for number, spec in enumerate(config.agents):
        if spec.model and not router.may_have(spec.model):
            why = f"'model': there is no route {spec.model[:64]!r}, so every prompt will fail"
            root.note("agents", number, "model", why=why)
        profile = profiles.get(spec.name)
        for key in ("prefer", "fallback") if profile else ():
            name = getattr(profile, key)
            if name is not None and not router.may_have(name):
                why = f"{key!r}: there is no route {name[:64]!r}"
                root.wrong("agents", number, "route_profile", key, why=why)
    if routes or router.follow:
        return
    for number, spec in enumerate(config.agents):
        if Capability.INFERENCE in spec.capabilities:
            root.note("agents", number, "capabilities", "inference", why=NO_MODEL_NOTE)
