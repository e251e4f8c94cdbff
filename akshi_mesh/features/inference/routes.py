"""Immutable route values: where a model is, how to call it, and what it costs."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from akshi_mesh.features.inference.providers import (
    CONCURRENCY_DEFAULT,
    Dialect,
    has_paid_name,
    is_embedding_model,
)
from sandbox.capabilities.inference.route import Price
from sandbox.models.provider_requests import Provider
from sandbox.rules.endpoint import Url

RESPONSES: Final = "responses"
PLAIN: Final = "plain"  # also a workaround, like RESPONSES, for a wrongly guessed dialect
_PATHS: Final[Mapping[Provider, str]] = {
    "ollama": "/api/chat",
    "openai": "/chat/completions",
    "anthropic": "/messages",
}
_EMBEDDING_PATHS: Final[Mapping[Provider, str]] = {"ollama": "/api/embed", "openai": "/embeddings"}
CLOUD_SUFFIXES: Final = ("-cloud", ":cloud")  # Ollama forwards such models to its service


@lru_cache(maxsize=256)  # each prompt needs its URL about ten times
def _below(base: Url, path: str) -> Url:
    return Url.parse(str(base).rstrip("/") + path)


@dataclass(frozen=True, slots=True)
class RouteSpec:
    """One `[[router.routes]]` entry: a model and its prices.

    Attributes:
        provider: the server's API protocol.
        timeout_s: the timeout for a whole response; infinite if not configured.
        silence_s: the idle timeout within a response, if configured.
        is_guessed: whether `dialect` was inferred from the model name, in which case the node may
            switch to another.
        like: a known model that this one behaves like, or empty.
        local: whether the model runs on this machine, if configured.
        is_elastic: True if the owner did not configure `max_tokens`, so a prompt may ask for more.
        keep_alive_s: how long Ollama keeps the model loaded after a request, if configured.
        extra_body: fields to add to each request, as a JSON object.
        vectors: whether to use the model for semantic search, if configured.
        context_tokens, images: the context window and image support, if configured.
        node: the name or DID of the peer that serves the model, or empty.
        is_followed: whether the route comes from a followed peer's list.
        refusal: why the owner must act before the model can be used, or empty.
        plain_key: the header and value for a local server's key that is not a secret, if any.
    """

    name: str
    provider: Provider
    base_url: Url
    model: str
    max_tokens: int
    timeout_s: float
    price: Price | None = None
    needs_key: bool = False
    dialect: Dialect = "plain"
    is_guessed: bool = False
    like: str = ""
    local: bool | None = None
    reasoning_effort: str | None = None
    num_ctx: int | None = None
    keep_alive_s: int | None = None
    extra_body: str = "{}"
    concurrency: int = CONCURRENCY_DEFAULT
    omit_fields: frozenset[str] = frozenset()
    silence_s: float | None = None
    is_elastic: bool = False
    pass_through: bool = True
    prompt_cache: bool = True
    vectors: bool | None = None
    context_tokens: int | None = None
    images: bool | None = None
    node: str = ""
    is_followed: bool = False
    refusal: str = ""
    plain_key: tuple[tuple[str, str], ...] = ()

    @property
    def origin(self) -> str:
        """Where prompts go, as shown in audit records and payments."""
        return f"node:{self.node}" if self.node else self.base_url.origin

    @property
    def only_embeds(self) -> bool:
        return bool(self.vectors) or is_embedding_model(self.model)

    @property
    def gives_vectors(self) -> bool:
        """Whether this model may compute embeddings for document search.

        The `vectors` setting decides. If it is unset, only a local embedding model qualifies.
        """
        return self.only_embeds and self.is_local if self.vectors is None else self.vectors

    @property
    def is_local(self) -> bool:
        """Return True if prompts stay on this machine."""
        stays = not self.has_paid_name if self.local is None else self.local
        return stays and is_loopback(self.base_url)

    @property
    def has_paid_name(self) -> bool:
        return has_paid_name(self.model) or has_paid_name(self.like)

    @property
    def url(self) -> Url:
        return self.below(_PATHS[self.provider])

    @property
    def embeddings_url(self) -> Url | None:
        """The embeddings endpoint, or None if the provider has none."""
        path = _EMBEDDING_PATHS.get(self.provider)
        return None if path is None else self.below(path)

    def below(self, path: str) -> Url:
        return _below(self.base_url, path)

    @property
    def headers(self) -> dict[str, str]:
        """The request headers, except for a secret API key."""
        version = {"anthropic-version": "2023-06-01"} if self.provider == "anthropic" else {}
        return {"Content-Type": "application/json", **version, **dict(self.plain_key)}

    @property
    def user(self) -> str:
        """The pseudo-agent name, `route.NAME`, that may use this route's API key in the vault."""
        return f"route.{self.name}"


@dataclass(frozen=True, slots=True)
class RouterSpec:
    """All configured models (routes), and which one is the default."""

    routes: tuple[RouteSpec, ...] = ()
    default_route: str | None = None


def is_loopback(url: Url) -> bool:
    return url.host == "localhost" or (url.address is not None and url.address.is_loopback)
