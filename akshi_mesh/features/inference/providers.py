"""The providers that the node knows by name."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal

from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import FORMAT_DEFAULT, HEADER_DEFAULT, PLAIN

ProviderName = Literal[
    "ollama", "openai", "anthropic", "gemini", "xai", "openrouter", "deepseek", "azure", "llama.cpp"
]
# The node implements "plain" itself. The others are pydantic-ai providers in the helper process.
Dialect = Literal["plain", "openai", "anthropic", "openrouter", "deepseek"]
CONCURRENCY_DEFAULT: Final = 1_024  # hosted services apply their own rate limits


@dataclass(frozen=True, slots=True)
class KnownProvider:
    """Default route settings for one provider.

    Attributes:
        base_url: the default URL; None if each customer has their own.
        prices: the provider's name in genai-prices; empty if it is self-hosted.
        protocol: the API that it serves.
        dialect: the implementation that encodes requests and decodes responses.
        concurrency: the limit on concurrent prompts. A local server lets excess ones time out.
        key_header: the header for the API key, and its format.
    """

    base_url: str | None
    prices: str = ""
    protocol: Literal["ollama", "openai", "anthropic"] = "openai"
    dialect: Dialect = "plain"
    concurrency: int = CONCURRENCY_DEFAULT
    key_header: tuple[str, str] = (HEADER_DEFAULT, FORMAT_DEFAULT)


PROVIDERS: Final[Mapping[ProviderName, KnownProvider]] = {
    "openai": KnownProvider("https://api.openai.com/v1", "openai", dialect="openai"),
    "anthropic": KnownProvider(
        "https://api.anthropic.com/v1",
        "anthropic",
        protocol="anthropic",
        dialect="anthropic",
        key_header=("x-api-key", PLAIN),
    ),
    "gemini": KnownProvider("https://generativelanguage.googleapis.com/v1beta/openai", "google"),
    "xai": KnownProvider("https://api.x.ai/v1", "x-ai"),
    "openrouter": KnownProvider("https://openrouter.ai/api/v1", "openrouter", dialect="openrouter"),
    "deepseek": KnownProvider("https://api.deepseek.com/v1", "deepseek", dialect="deepseek"),
    "azure": KnownProvider(None, "azure", dialect="openai"),
    "ollama": KnownProvider("http://127.0.0.1:11434", protocol="ollama", concurrency=2),
    "llama.cpp": KnownProvider("http://127.0.0.1:8080/v1", concurrency=4),
}
_AZURE: Final = (".openai.azure.com", ".cognitiveservices.azure.com", ".services.ai.azure.com")
# Models that reject plain requests, even when they are served through a gateway.
_MODELS: Final[Mapping[str, tuple[re.Pattern[str], Dialect]]] = {
    "openai": (re.compile(r"gpt-([5-9]|[12][0-9])|o[1-9](-|$)"), "openai"),
    "anthropic": (re.compile("claude-"), "anthropic"),
}
_EMBEDS: Final = re.compile(r"embed|minilm|mpnet|(^|[/-])(bge|e5|gte)-")
_OTHER_MEDIA: Final = re.compile(
    r"image|dall-e|whisper|transcribe|audio|speech|realtime|moderation|rerank|video"
    r"|(^|[/-])(tts|sora|veo)(-|$)"
)
# The price data mentions reasoning only in prose, which also praises models such as GPT-4 for it.
_THINKS: Final = re.compile(
    r"gpt-[5-9]|(^|/)o[1-9]|claude-[a-z]+-[4-9]|gemini-[2-9]|grok-[3-9]|reason"
    r"|thinking|gpt-oss|grok-(code|build)"
    r"|deepseek-(r[1-9]|v[4-9]|flash|pro)|kimi-k(2[.][5-9]|[3-9])|glm-(4[.][5-9]|[5-9])"
    r"|(claude|gemini|gpt|grok)(-(?!chat)[a-z]{1,12}){0,2}-latest"  # an alias for the newest model
)
_PAID: Final = re.compile(r"(^|/)(gpt-[3-9]|o[1-9](-|$)|claude-|gemini-|grok-)|[-:]cloud$")
_SEES: Final = re.compile(
    r"gpt-(4o|4[.]|[5-9])|claude-|gemini-|grok-[4-9]|vision|llava|[0-9-]vl([:-]|$)"
)


def provider_at(url: Url) -> ProviderName | None:
    """Return the provider to which the host of `url` belongs, or None."""
    for name, known in PROVIDERS.items():
        if known.prices and known.base_url and Url.parse(known.base_url).host == url.host:
            return name
    return "azure" if url.host.endswith(_AZURE) else None


def plain_name(provider: str, model: str) -> str:
    """Return a model's common name, as used in price lists.

    >>> plain_name("gemini", "models/gemini-2.5-flash"), plain_name("llama.cpp", "models/a.gguf")
    ('gemini-2.5-flash', 'models/a.gguf')
    """
    return model.removeprefix("models/") if provider == "gemini" else model


def is_embedding_model(model: str) -> bool:
    """Guess from its name whether `model` is an embedding model."""
    return _EMBEDS.search(model.lower()) is not None


def is_chat_model(model: str) -> bool:
    """Guess from its name whether `model` is for text chat, unlike an image or speech model."""
    return not is_embedding_model(model) and _OTHER_MEDIA.search(model.lower()) is None


def thinks(model: str) -> bool:
    """Guess from its name whether `model` is a reasoning model."""
    return _THINKS.search(model.lower()) is not None


def has_paid_name(model: str) -> bool:
    """Return whether `model` cannot be self-hosted, so that a local server can only be a proxy."""
    return _PAID.search(model.lower()) is not None


def sees_images(model: str) -> bool:
    """Guess from its name whether `model` accepts images."""
    return _SEES.search(model.lower()) is not None


def usual_dialect(provider: ProviderName, url: Url, model: str) -> tuple[Dialect, bool]:
    """Return the default API format ("dialect") for a model, and whether it is only a guess.

    Many third-party servers imitate the OpenAI or Anthropic API. So for those two providers, the
    dialect is chosen by the host in `url`. If the host is unknown, it is guessed from `model`.
    """
    if is_embedding_model(model):
        return "plain", False
    if provider not in _MODELS:
        return PROVIDERS[provider].dialect, False
    owner = provider_at(url)
    if owner is not None and PROVIDERS[owner].protocol == provider:
        return PROVIDERS[owner].dialect, False
    names, dialect = _MODELS[provider]
    return dialect if names.match(model) else "plain", True
