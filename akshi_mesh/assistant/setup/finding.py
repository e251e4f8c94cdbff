"""Find the models that this machine can use: in Ollama, in llama.cpp, or with an API key."""

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from akshi_mesh.features.inference import ollama
from akshi_mesh.features.inference.failures import HTTP_LOADING, HTTP_WRONG_KEY
from akshi_mesh.features.inference.listing import get_json
from akshi_mesh.features.inference.providers import PROVIDERS, ProviderName, is_embedding_model
from sandbox.errors import MalformedInput, PortRefused
from sandbox.models import traits
from sandbox.rules.endpoint import Url

TIMEOUT_S: Final = 5.0  # per request; a server reads from its disk, on a machine that may be busy
MODELS_MAX: Final = 32  # per server; Ollama lists the latest downloads first
# Models of two and three billion parameters failed most everyday requests; see `make bench-models`.
SMALL_BILLIONS: Final = 4
# A number of parameters as Ollama writes it, such as "135M" or "3.2B".
_OLLAMA_SIZE: Final = re.compile(r"(?P<number>[0-9]{1,4}(?:[.][0-9]{1,4})?)(?P<unit>[MB])")
LLAMA_CPP_PORT: Final = "8080"
# The model to suggest, if the provider still lists it.
SUGGESTED: Final[Mapping[ProviderName, str]] = {
    "anthropic": "claude-sonnet-5",
    "openai": "gpt-5.4-mini",
    "gemini": "gemini-flash-latest",
    "xai": "grok-4.3",
    "openrouter": "anthropic/claude-sonnet-5",
    "deepseek": "deepseek-flash",
}
# Google's SDKs read these variables, and prefer this key to GEMINI_API_KEY.
_PREFERRED_KEYS: Final = {"gemini": ("GOOGLE_API_KEY",)}
_GOOGLE_URL_VARIABLE: Final = "GOOGLE_GEMINI_BASE_URL"


@dataclass(frozen=True, slots=True)
class FoundModel:
    """A model that could be added.

    Attributes:
        model: None if the user still has to choose among the provider's models.
        remote_host: The host that receives the prompts, or None if they stay on the server.
        key_variable: The environment variable that holds the API key, if one is needed.
        context_tokens: The `num_ctx` of an Ollama model's own definition, if it sets one.
        is_thinking: Whether Ollama says that the model reasons before it answers.
        is_small: Whether the server reports a size below `SMALL_BILLIONS`.
    """

    provider: ProviderName
    url: str
    model: str | None = None
    remote_host: str | None = None
    key_variable: str | None = None
    context_tokens: int | None = None
    is_thinking: bool = False
    is_small: bool = False


@dataclass(slots=True)
class ModelSearch:
    """The usable models, and the reasons why a server that responded has none."""

    models: list[FoundModel] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


async def find_servers(ollama_url: str | None, environ: Mapping[str, str]) -> ModelSearch:
    """Ask the Ollama at `ollama_url`, if given, and this machine's llama.cpp for their models."""
    found = ModelSearch()
    if ollama_url is not None:
        await _find_ollama(found, ollama_url)
    port = environ.get("LLAMA_ARG_PORT", "")
    port = port if port.isdecimal() else LLAMA_CPP_PORT
    await _find_llama_cpp(found, f"http://127.0.0.1:{port}/v1")
    return found


def find_keys(environ: Mapping[str, str]) -> ModelSearch:
    """Return the providers whose API keys are in the environment. Nothing is sent."""
    found = ModelSearch()
    for provider in SUGGESTED:
        names = [*_PREFERRED_KEYS.get(provider, ()), f"{provider.upper()}_API_KEY"]
        variable = next((name for name in names if environ.get(name, "").strip()), None)
        if variable is None:
            continue
        url, url_variable = _base_url(provider, environ)
        try:
            host = Url.parse(url).host
        except MalformedInput:
            found.notes.append(f"{variable} was left out: {url_variable} is not a URL")
            continue
        found.models.append(FoundModel(provider, url, remote_host=host, key_variable=variable))
    return found


def _base_url(provider: ProviderName, environ: Mapping[str, str]) -> tuple[str, str]:
    """Return the base URL for `provider`'s key, and the environment variable that overrides it.

    As in the providers' SDKs, that variable means that the key belongs to another server.
    """
    if provider == "gemini" and environ.get(_GOOGLE_URL_VARIABLE):
        return f"{environ[_GOOGLE_URL_VARIABLE].rstrip('/')}/v1beta/openai", _GOOGLE_URL_VARIABLE
    variable = f"{provider.upper()}_BASE_URL"
    url = environ.get(variable, "").rstrip("/") or str(PROVIDERS[provider].base_url)
    if provider == "anthropic":  # its SDK's base URL has no version
        url = f"{url.removesuffix('/v1')}/v1"
    return url, variable


async def _find_ollama(found: ModelSearch, url: str) -> None:
    _, listing = await _try_request(f"{url}/api/tags")
    entries = _named_entries(listing.get("models"), name_key="name")
    without_tools = []
    for entry in entries:
        if model := await _ollama_model(url, entry):
            found.models.append(model)
        else:
            without_tools.append(entry["name"])
    if without_tools:
        names = ", ".join(without_tools)
        found.notes.append(f"the assistant needs tool calling, which Ollama lacks for {names}")
    elif "models" in listing and not entries:
        found.notes.append("Ollama is running, but has no model")


async def _ollama_model(url: str, entry: dict[str, Any]) -> FoundModel | None:
    """Describe an entry of Ollama's listing, or return None if the model cannot call tools."""
    name = entry["name"]
    _, details = await _try_request(f"{url}/api/show", {"model": name})
    capabilities = details.get("capabilities")
    if not isinstance(capabilities, list):  # an old Ollama does not report them
        capabilities = [] if is_embedding_model(name) else ["tools"]
    if "tools" not in capabilities:
        return None
    if remote_host := ollama.forwarded_to(entry):
        return FoundModel("ollama", url, name, remote_host=remote_host)
    return FoundModel(
        "ollama",
        url,
        name,
        context_tokens=traits.read_shown(details).context_tokens,
        is_thinking="thinking" in capabilities,
        is_small=_is_small(entry),
    )


async def _find_llama_cpp(found: ModelSearch, url: str) -> None:
    status, listing = await _try_request(f"{url}/models")
    if traits.is_llama_cpp(listing):  # many other programs use its port
        found.models += [
            FoundModel("llama.cpp", url, entry["id"], is_small=_is_small(entry))
            for entry in _named_entries(listing.get("data"), name_key="id")
            if not is_embedding_model(entry["id"])
        ]
    elif status == HTTP_LOADING:
        found.notes.append(f"the server at {url} is not ready; llama.cpp may still be loading")
    elif status == HTTP_WRONG_KEY:
        found.notes.append(f"the server at {url} needs a key: akshi-node models add llama.cpp")


def _is_small(entry: Mapping[str, Any]) -> bool:
    """Return whether an entry of Ollama's or llama.cpp's listing states a small size."""
    match entry:
        case {"details": {"parameter_size": str(text)}} if size := _OLLAMA_SIZE.fullmatch(text):
            return size["unit"] == "M" or float(size["number"]) < SMALL_BILLIONS
        case {"meta": {"n_params": int(count)}}:
            return 0 < count < SMALL_BILLIONS * 10**9
    return False


async def _try_request(url: str, body: object = None) -> tuple[int | None, dict[str, Any]]:
    """Return the status and JSON object of a response. A `body` makes the request a POST.

    Return (None, {}) after any failure, because most machines do not run these servers.
    """
    with suppress(PortRefused, MalformedInput), trio.move_on_after(TIMEOUT_S):
        status, answer = await get_json(Url.parse(url), {}, body)
        if isinstance(answer, dict):
            return status, answer
    return None, {}


def _named_entries(entries: object, *, name_key: str) -> list[dict[str, Any]]:
    """Return those of the first MODELS_MAX items of a JSON array that have a printable name."""
    if not isinstance(entries, list):
        return []
    named = []
    for entry in entries[:MODELS_MAX]:
        name = entry.get(name_key) if isinstance(entry, dict) else None
        if isinstance(name, str) and name and name.isprintable():
            named.append(entry)
    return named
