"""Find the context window of a route, the limit of its answers, and whether it takes pictures.

    the keys of the route ─▶ what its server says ─▶ the list of prices, and the name ─▶ a guess

The first source that knows a trait counts. The server is asked only when an agent wants to know.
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
from akshi_mesh.features.inference.routes import RouteSpec
from sandbox.errors import MalformedInput, PortRefused
from sandbox.models import traits
from sandbox.models.traits import ModelTraits, StatedTraits
from sandbox.pacing.rate import LoopShare
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url

ANSWER_S: Final = 10.0  # for all requests to one server; a task waits meanwhile
FRESH_S: Final = 10.0  # a free server is one's own, which may start again with another context
PAID_FRESH_S: Final = 3_600.0
# Guesses. Too small a context only makes an agent sum up early; too large a one ends its job.
FREE_CONTEXT_TOKENS: Final = 32_768
PAID_CONTEXT_TOKENS: Final = 128_000
ANSWER_PARTS: Final = 4  # agents keep room for a whole answer, so that gets a quarter at most
_NOTHING: Final = StatedTraits()


@dataclass(slots=True)
class RouteTraits:
    """The traits of one route. What its server has said holds until it says something else."""

    _stated: StatedTraits = _NOTHING
    _fresh_until_s: float = -math.inf
    _asking: trio.Lock = field(default_factory=trio.Lock)

    async def get(self, spec: RouteSpec, secrets: SecretsPort) -> ModelTraits:
        """Return the traits, also if the server does not answer."""
        written = StatedTraits(spec.context_tokens or spec.num_ctx, takes_images=spec.images)
        if written.context_tokens is None or written.takes_images is None:
            await self._refresh(spec, secrets)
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

    async def _refresh(self, spec: RouteSpec, secrets: SecretsPort) -> None:
        async with self._asking:
            if trio.current_time() < self._fresh_until_s:
                return
            stated = _NOTHING
            with trio.move_on_after(ANSWER_S), LoopShare().charged():
                stated = await _ask_server(spec, secrets)
            self._stated = stated.over(self._stated)
            is_lasting = spec.price is not None and stated != _NOTHING
            self._fresh_until_s = trio.current_time() + (PAID_FRESH_S if is_lasting else FRESH_S)


async def _ask_server(spec: RouteSpec, secrets: SecretsPort) -> StatedTraits:
    async def ask(path: str, body: object = None, *, at_root: bool = False) -> object:
        with suppress(PortRefused, MalformedInput):
            if at_root:  # the key is only for the paths below `base_url`
                root = str(spec.base_url).rstrip("/").removesuffix("/v1")
                return (await get_json(Url.parse(root + path), {}))[1]
            keys = {
                one.header: one.value for one in secrets.injections(spec.user, spec.url, "POST")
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
    # A server with several models wants the name; it would load the model to answer.
    props = await ask(f"/props?model={quote(spec.model, safe='')}&autoload=false", at_root=True)
    return traits.read_props(props).over(stated)


def _listed_context(spec: RouteSpec) -> int | None:
    from akshi_mesh.features.inference.prices import listed_context  # takes 0.3 s

    return listed_context(spec.like or spec.model, url=str(spec.base_url))
