"""Find out where Ollama runs, where it forwards a model's prompts, and how it loads a model.

A copy of a cloud model can have any name, so only `remote_host` in the model list is reliable.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import urlsplit

import trio

from akshi_mesh.features.inference.listing import get_json
from akshi_mesh.features.inference.routes import CLOUD_SUFFIXES, RouteSpec, is_loopback
from sandbox.errors import MalformedInput, PortRefused
from sandbox.models import traits
from sandbox.rules.endpoint import Url

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding

PORT: Final = 11_434
ANSWER_S: Final = 3.0  # Ollama reads the list from its disk
LOAD_S: Final = 600.0  # for a large model on a slow disk
# By default, Ollama unloads a model after five idle minutes, and its prompt cache with it.
KEEP_ALIVE_MINUTES: Final = 30
HOST_CHARS_MAX: Final = 100
_FAILED: Final = (PortRefused, MalformedInput, LookupError, TypeError, AttributeError, ValueError)
_THIS_MACHINE: Final = {"", "localhost", "127.0.0.1", "0.0.0.0", "::"}  # noqa: S104 - only compared


class LoadedModel(NamedTuple):
    """How Ollama runs a model when a request does not say. The defaults mean "unknown".

    Attributes:
        context_tokens: the context window.
        is_kept: whether it stays loaded for longer than `KEEP_ALIVE_MINUTES`.
    """

    context_tokens: int = 0
    is_kept: bool = False


def host_url(value: str) -> str:
    """Return the URL of Ollama's server when OLLAMA_HOST is `value`. Raises ValueError.

    >>> host_url(""), host_url("0.0.0.0:9"), host_url("https://gpu.lan/")
    ('http://127.0.0.1:11434', 'http://127.0.0.1:9', 'https://gpu.lan:443')
    """
    value = value.strip().strip("\"'")
    parts = urlsplit(value if "://" in value else f"//{value}")
    port = parts.port or {"http": 80, "https": 443}.get(parts.scheme, PORT)
    host = parts.hostname or ""
    if host in _THIS_MACHINE:
        host = "127.0.0.1"
    host = f"[{host}]" if ":" in host else host
    return f"{parts.scheme or 'http'}://{host}:{port}{parts.path.rstrip('/')}"


def unused_host(value: str) -> str | None:
    """Return a warning that OLLAMA_HOST, which is set to `value`, is ignored by `models add`.

    Return None if `value` is empty or is Ollama's default address, which `models add` uses anyway.
    """
    try:
        url = host_url(value)
    except ValueError:
        return "OLLAMA_HOST is set, but is not used; to use another server, add --url URL"
    if url == host_url(""):
        return None
    return f"OLLAMA_HOST is set, but is not used; to use that server, add --url {url}"


def forwarded_to(entry: Mapping[str, Any]) -> str:
    """Return where Ollama forwards the model with this `entry` in its list, or "" if nowhere."""
    is_cloud = entry["name"].lower().endswith(CLOUD_SUFFIXES)
    return str(entry.get("remote_host") or ("ollama.com" if is_cloud else ""))[:HOST_CHARS_MAX]


async def remote_host(provider: str, base_url: Url, model: str) -> str | None:
    """Return the host that Ollama forwards `model` to, or None if it is local or unknown."""
    if not is_loopback(base_url) or (provider != "ollama" and base_url.port != PORT):
        return None
    url = Url.parse(str(base_url).rstrip("/").removesuffix("/v1") + "/api/tags")
    names = {model.lower(), f"{model.lower()}:latest"}
    with suppress(*_FAILED), trio.move_on_after(ANSWER_S):
        for entry in (await get_json(url, {}))[1]["models"]:
            if entry["name"].lower() in names and entry.get("remote_host"):
                return str(entry["remote_host"])[:HOST_CHARS_MAX]
    return None


async def load(url: str, model: str, num_ctx: int | None = None) -> LoadedModel:
    """Load `model` without a prompt, and return the settings that Ollama gave it.

    The server's own settings, such as OLLAMA_CONTEXT_LENGTH, only show in a loaded model. If
    another program has loaded the model with a larger window, that window is returned.
    """
    api = f"{url.rstrip('/')}/api"
    request = {"model": model, "options": {"num_ctx": num_ctx} if num_ctx else {}}
    loaded = LoadedModel()
    with suppress(*_FAILED), trio.move_on_after(LOAD_S):
        loaded = await _loaded(api, model)
        await get_json(Url.parse(f"{api}/generate"), {}, request)
        now = await _loaded(api, model)
        return LoadedModel(max(loaded.context_tokens, now.context_tokens), now.is_kept)
    return loaded


async def _loaded(api: str, model: str) -> LoadedModel:
    _, running = await get_json(Url.parse(f"{api}/ps"), {})
    for entry in running["models"]:
        if entry["name"].lower() in {model.lower(), f"{model.lower()}:latest"}:
            now = datetime.now(UTC)
            left = datetime.fromisoformat(entry.get("expires_at") or now.isoformat()) - now
            window = traits.read_loaded(running, entry["name"]).context_tokens
            return LoadedModel(window or 0, left > timedelta(minutes=KEEP_ALIVE_MINUTES))
    return LoadedModel()


async def findings(routes: Sequence[RouteSpec]) -> list[Finding]:
    """Return a `doctor` finding for each supposedly local model whose prompts leave the machine."""
    found: list[Finding] = []

    async def check(route: RouteSpec) -> None:
        if host := await remote_host(route.provider, route.base_url, route.model):
            why = (
                f"the route counts as local, but Ollama sends the prompts for {route.model} to "
                f"{host}"
            )
            hint = "set local = false, price_in and price_out for the route in runtime.toml"
            found.append({"what": f"model {route.name}", "ok": False, "why": why, "remedy": hint})

    async with trio.open_nursery() as nursery:
        for route in routes:
            if route.is_local:
                nursery.start_soon(check, route)
    return sorted(found, key=lambda finding: finding["what"])
