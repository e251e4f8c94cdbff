"""The routes of a node as values: where a model is, how it is asked, and what it costs."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from akshi_mesh.features.inference.providers import CONCURRENCY_DEFAULT, Dialect, is_for_vectors
from sandbox.capabilities.inference import Price
from sandbox.models.provider_requests import Provider
from sandbox.rules.endpoint import Url

RESPONSES: Final = "responses"
PLAIN: Final = "plain"  # a workaround, like RESPONSES: the guessed dialect was wrong
_PATHS: Final[Mapping[Provider, str]] = {
    "ollama": "/api/chat",
    "openai": "/chat/completions",
    "anthropic": "/messages",
}
_EMBEDDING_PATHS: Final[Mapping[Provider, str]] = {"ollama": "/api/embed", "openai": "/embeddings"}
_CLOUD: Final = ("-cloud", ":cloud")  # Ollama forwards prompts for such models to its service


@lru_cache(maxsize=256)  # each prompt needs its address ten times
def _below(base: Url, path: str) -> Url:
    return Url.parse(str(base).rstrip("/") + path)


@dataclass(frozen=True, slots=True)
class RouteSpec:
    """One `[[router.routes]]`: a model and its prices.

    Attributes:
        provider: the protocol of its server.
        timeout_s: the limit for a whole answer; infinite if the owner has set none.
        silence_s: the limit for silence within an answer, if the owner has set one.
        is_guessed: `dialect` follows only from the name of the model, so the node may correct it.
        like: a model whose rules hold for this one; or empty.
        local: what the owner says about the place of the model, if anything.
        is_elastic: the owner has set no `max_tokens`, so that is only the usual limit.
        extra_body: fields for each request, as a JSON object.
        keeps_temperature: a prompt with one goes plainly to Claude, whose dialect leaves it out.
        cuts_embeddings: Ollama is not told to refuse a text that is too long to embed.
        vectors: whether the owner wants it for the search by meaning, if they have said so.
        context_tokens, images: the context window, and whether it takes pictures; likewise.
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
    extra_body: str = "{}"
    concurrency: int = CONCURRENCY_DEFAULT
    keeps_temperature: bool = False
    cuts_embeddings: bool = False
    omit_fields: frozenset[str] = frozenset()
    silence_s: float | None = None
    is_elastic: bool = False
    pass_through: bool = True
    prompt_cache: bool = True
    vectors: bool | None = None
    context_tokens: int | None = None
    images: bool | None = None

    @property
    def only_embeds(self) -> bool:
        return bool(self.vectors) or is_for_vectors(self.model)

    @property
    def gives_vectors(self) -> bool:
        """True if it may get whole documents. They leave this machine only if the owner says so."""
        return self.only_embeds and self.is_local if self.vectors is None else self.vectors

    @property
    def is_local(self) -> bool:
        """Return True if prompts stay on this machine."""
        stays = not self.model.lower().endswith(_CLOUD) if self.local is None else self.local
        return stays and is_loopback(self.base_url)

    @property
    def url(self) -> Url:
        return self.below(_PATHS[self.provider])

    @property
    def embeddings_url(self) -> Url | None:
        """Return the address that embeds texts, or None if the provider has none."""
        path = _EMBEDDING_PATHS.get(self.provider)
        return None if path is None else self.below(path)

    def below(self, path: str) -> Url:
        return _below(self.base_url, path)

    @property
    def headers(self) -> dict[str, str]:
        """Return the headers of a request besides the API key."""
        version = {"anthropic-version": "2023-06-01"} if self.provider == "anthropic" else {}
        return {"Content-Type": "application/json", **version}

    @property
    def user(self) -> str:
        """Return the name for the secret with the API key: `--agent route.NAME`."""
        return f"route.{self.name}"


@dataclass(frozen=True, slots=True)
class RouterSpec:
    """All routes, and the default one."""

    routes: tuple[RouteSpec, ...] = ()
    default_route: str | None = None


def is_loopback(url: Url) -> bool:
    return url.host == "localhost" or (url.address is not None and url.address.is_loopback)
