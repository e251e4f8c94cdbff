"""Determine a route's context window, output limit and image support.

    route settings ─▶ the server's metadata ─▶ the price list and model name ─▶ a guess

The first source that knows a trait wins. The server is only queried on demand.
"""

import math
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import quote

import trio

from akshi_mesh.features.inference.limits import TOKENS_OF_PROGRAMS
from akshi_mesh.features.inference.listing import get_json
from akshi_mesh.features.inference.providers import sees_images
from akshi_mesh.features.inference.remote.offers import fetch_info
from akshi_mesh.features.inference.remote.wire import OpenStream
from akshi_mesh.features.inference.routes import RouteSpec
from sandbox.errors import MalformedInput, PortRefused
from sandbox.models import traits
from sandbox.models.traits import ModelTraits, StatedTraits
from sandbox.pacing.rate import LoopShare
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url

ANSWER_S: Final = 10.0  # for all requests to one server, while a task is waiting
FRESH_S: Final = 10.0  # a self-hosted server may restart with a different context size
PAID_FRESH_S: Final = 3_600.0
# Conservative guesses: too small a context makes an agent compact early, but too large a one fails.
FREE_CONTEXT_TOKENS: Final = 32_768
PAID_CONTEXT_TOKENS: Final = 128_000
ANSWER_PARTS: Final = 4  # agents reserve context for a full response, so cap that at a quarter
_NOTHING: Final = StatedTraits()


@dataclass(slots=True)
class RouteTraits:
    """Caches what a model's server reports about it: token limits and image support.

    A reported value is kept until the server changes it.
    """

    _stated: StatedTraits = _NOTHING
    _fresh_until_s: float = -math.inf
    _asking: trio.Lock = field(default_factory=trio.Lock)

    async def get(
        self, spec: RouteSpec, secrets: SecretsPort, open_stream: OpenStream
    ) -> ModelTraits:
        """Return the model's token limits and image support, guessing any that are unknown."""
        written = StatedTraits(spec.context_tokens or spec.num_ctx, takes_images=spec.images)
        if written.context_tokens is None or written.takes_images is None:
            await self._refresh(spec, secrets, open_stream)
        known = written.over(self._stated)
        context = known.context_tokens
        if context is None and not spec.is_local:
            context = await trio.to_thread.run_sync(_listed_context, spec)
        context = context or (PAID_CONTEXT_TOKENS if spec.price else FREE_CONTEXT_TOKENS)
        limit = TOKENS_OF_PROGRAMS if spec.is_elastic else spec.max_tokens
        limit = min(limit, known.answer_tokens or limit, math.ceil(context / ANSWER_PARTS))
        has_images = known.takes_images
        if has_images is None:
            has_images = sees_images(spec.like or spec.model)
        return ModelTraits(context, limit, has_images)

    async def _refresh(
        self, spec: RouteSpec, secrets: SecretsPort, open_stream: OpenStream
    ) -> None:
        async with self._asking:
            if trio.current_time() < self._fresh_until_s:
                return
            stated = _NOTHING
            with trio.move_on_after(ANSWER_S), LoopShare().charged():
                if spec.node:
                    stated = await _ask_peer(spec, open_stream)
                else:
                    stated = await _ask_server(spec, secrets)
            self._stated = stated.over(self._stated)
            is_lasting = spec.price is not None and stated != _NOTHING
            self._fresh_until_s = trio.current_time() + (PAID_FRESH_S if is_lasting else FRESH_S)


async def _ask_peer(spec: RouteSpec, open_stream: OpenStream) -> StatedTraits:
    with suppress(PortRefused):
        return traits.read_listing(await fetch_info(open_stream, spec.node, spec.model), spec.model)
    return _NOTHING


async def _ask_server(spec: RouteSpec, secrets: SecretsPort) -> StatedTraits:
    async def ask(path: str, body: object = None, *, at_root: bool = False) -> object:
        with suppress(PortRefused, MalformedInput):
            if at_root:  # the key is only for the paths below `base_url`
                root = str(spec.base_url).rstrip("/").removesuffix("/v1")
                return (await get_json(Url.parse(root + path), {}))[1]
            keys = {
                key.header: key.value for key in secrets.injections(spec.user, spec.url, "POST")
            }
            return (await get_json(spec.below(path), spec.headers | keys, body))[1]
        return None

    if spec.provider == "ollama":
        shown = traits.read_shown(await ask("/api/show", {"model": spec.model}))
        return shown.over(traits.read_loaded(await ask("/api/ps"), spec.model))
    listing = await ask("/models?limit=1000" if spec.provider == "anthropic" else "/models")
    stated = traits.read_listing(listing, spec.model)
    if not traits.is_llama_cpp(listing):
        return stated
    # A multi-model server needs the name, and would load the model without `autoload=false`.
    props = await ask(f"/props?model={quote(spec.model, safe='')}&autoload=false", at_root=True)
    return traits.read_props(props).over(stated)


def _listed_context(spec: RouteSpec) -> int | None:
    from akshi_mesh.features.inference.prices import listed_context  # takes 0.3 s

    return listed_context(spec.like or spec.model, url=str(spec.base_url))
