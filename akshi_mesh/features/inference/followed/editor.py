"""Start and stop following a peer's models: `[[router.follow]]` in runtime.toml.

Following only makes models available under new names. It changes the default model only if the
owner asks, or if the node has neither a model nor an agent that could use one.
"""

import re
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.inference.adding import DEFAULT, RouteEditor
from akshi_mesh.features.inference.config import (
    PREFIX_CHARS_MAX,
    FollowedPeer,
    RouteProfile,
    RouterConfig,
)
from akshi_mesh.features.inference.followed.follower import (
    Follower,
    PeerOffers,
    fetch_list,
    fetch_offers,
)
from akshi_mesh.features.inference.operations import FollowedModels, ModelSource
from identity.keys import Did
from sandbox.errors import RequestFailed
from sandbox.rules.names import NAME_PATTERN

if TYPE_CHECKING:
    from akshi_mesh.context.trusted_nodes import TrustedNodes

FOLLOW: Final = ("router", "follow")
SOURCES_S: Final = 6.0  # a person is waiting, and some devices may be off
_NOT_IN_PREFIX: Final = re.compile(r"[^A-Za-z0-9]+")


@dataclass(frozen=True, slots=True)
class FollowEditor:
    """Adds followed peers to the configuration of a running node."""

    editor: RouteEditor
    follower: Follower
    trust: TrustedNodes

    async def sources(self) -> list[ModelSource]:
        """Return the owner's reachable devices that share models and are not followed yet."""
        followed = {peer.key for peer in self.follower.peers()}
        found = []

        async def ask(key: bytes) -> None:
            with suppress(RequestFailed):
                listed = await fetch_list(self.follower.open_stream, str(Did(key)))
                if listed.models:
                    found.append(ModelSource(self.trust.name_of(key), listed.models))

        with trio.move_on_after(SOURCES_S):
            async with trio.open_nursery() as nursery:
                for entry in self.trust.store:
                    key = entry.public_key
                    if self.trust.is_own_device(key) and key not in followed:
                        nursery.start_soon(ask, key)
        return sorted(found, key=lambda source: source.node)

    async def follow(
        self, node: str, *, name: str | None, default: bool, accept: Collection[str]
    ) -> FollowedModels:
        """Follow `node`, or refresh its list. `accept` names models, or has "*" for all.

        Raises:
            UsageError: the node is unknown, or the name is invalid or taken.
            CommandFailed: the node did not respond.
        """
        key = self.trust.find(node)
        node = self.trust.name_of(key)
        peer = self._entry(key, name)
        try:
            listed = await fetch_list(self.follower.open_stream, peer.node)
            offers = await fetch_offers(self.follower.open_stream, peer.node, listed)
        except RequestFailed as failure:
            raise CommandFailed(f"could not list the models of {node}: {failure.why}") from failure
        chosen = _suggested_default(peer, offers)
        if default and chosen is None:
            raise NotFound(f"{node} shares no model that could be the default")

        def change(edit: ConfigEdit) -> None:
            is_default = default or _is_unused(edit)
            _put(edit, peer, default=chosen if is_default else None)

        with trio.CancelScope(shield=True):
            await self.editor.save(change)
            self.follower.store(peer, offers, offers.settings if "*" in accept else accept)
            await self.editor.reload()
        routes = self.editor.trials.listed()
        own = tuple(route for route in routes if route.follows == peer.name)
        missing = offers.settings.keys() - {route.model for route in own}
        why = "its name here would be too long, or is taken; add it by name"
        return FollowedModels(
            node,
            peer.name,
            own,
            left_out=offers.left_out | dict.fromkeys(sorted(missing), why),
            has_default=any(route.is_default for route in routes),
        )

    def _entry(self, key: bytes, name: str | None) -> FollowedPeer:
        """Return the configuration entry for the peer `key`. Raises BadRequest."""
        peers = self.follower.peers()
        if known := next((peer for peer in peers if peer.key == key), None):
            if name in (None, known.name):
                return known
            raise BadRequest(
                f"these models are already followed under the name {known.name}",
                hint=f"akshi-node models remove '{known.name}/*'",
            )
        usual = _NOT_IN_PREFIX.sub("-", self.trust.name_of(key))[:PREFIX_CHARS_MAX].strip("-")
        name = name or usual or "peer"
        if not FollowedPeer.is_name(name):
            why = f"--name expects 1 to {PREFIX_CHARS_MAX} letters, digits, _ or -"
            raise BadRequest(why)
        # A removed device's name is free, so that a reinstalled server takes its place.
        if any(peer.name == name and self.trust.may_dial(peer.key) for peer in peers):
            raise BadRequest(f"another node's models are named {name}.*", hint="add --name OTHER")
        return FollowedPeer(name, str(Did(key)))


def _suggested_default(peer: FollowedPeer, offers: PeerOffers) -> str | None:
    """Return the local name of the peer's default model, or else of its first one."""
    models = sorted(offers.settings, key=lambda model: model != offers.listed.default)
    return next(filter(NAME_PATTERN.fullmatch, (peer.prefix + model for model in models)), None)


def _is_unused(edit: ConfigEdit) -> bool:
    """Return whether a new default model would redirect nobody's prompts."""
    config = edit.check()
    section = config.section(RouterConfig)
    has_askers = any("inference" in agent.capabilities for agent in config.agents)
    return not (section.routes or section.default_route or has_askers)


def _put(edit: ConfigEdit, peer: FollowedPeer, *, default: str | None) -> None:
    peers = edit.check().section(RouterConfig).follow
    names = [known.name for known in peers]
    if peer.name not in names:
        edit.append(FOLLOW, {"name": peer.name, "node": peer.node})
    elif peer not in peers:
        edit.set((*FOLLOW, names.index(peer.name), "node"), peer.node)
    if default is not None:
        edit.set(DEFAULT, default)


def remove_peer(edit: ConfigEdit, name: str, key: bytes | None) -> FollowedPeer:
    """Remove the entry with this name, or else this key, and return it. Raises UsageError."""
    config = edit.check()
    section = config.section(RouterConfig)
    by_name = [peer for peer in section.follow if peer.name == name]
    peer = next(iter(by_name or [peer for peer in section.follow if peer.key == key]), None)
    if peer is None:
        raise NotFound(f"this node does not follow {name[:64]!r}", hint="akshi-node models list")
    own = {route.name for route in section.routes}

    def is_followed(model: str | None) -> bool:
        return model is not None and model.startswith(peer.prefix) and model not in own

    for agent, profile in config.of_agents(RouteProfile).items():
        for model in filter(is_followed, (profile.prefer, profile.fallback)):
            why = f"[agents.route_profile] of {agent} refers to {model}; change that first"
            raise BadRequest(why)
    edit.remove((*FOLLOW, section.follow.index(peer)))
    if is_followed(section.default_route):
        edit.remove(DEFAULT)
    return peer
