"""Keep the catalog of followed peers' models current.

A linked peer is asked for its list when the link comes up, and then at intervals. The models'
settings are only fetched again if that list or its version has changed.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.inference.config import ROUTES_MAX, FollowedPeer
from akshi_mesh.features.inference.followed.catalog import ModelCatalog, Settings, borrowed_route
from akshi_mesh.features.inference.remote.offers import adopted_settings, fetch_info, names_in
from akshi_mesh.features.inference.remote.wire import OpenStream
from sandbox.errors import RequestFailed
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable

log = structlog.get_logger()

POLL_S: Final = 15.0  # one small message per followed peer
REFRESH_S: Final = 120.0  # for one peer, which may have to query each of its model servers
RETRY_S: Final = 1.0  # the shortest pause between rounds, so that a flapping link costs little


@dataclass(frozen=True, slots=True)
class PeerList:
    """The names of a peer's shared models."""

    models: tuple[str, ...]
    version: str
    default: str


@dataclass(frozen=True, slots=True)
class PeerOffers:
    """A peer's chat models with their settings, and why each other model is left out."""

    listed: PeerList
    settings: dict[str, Settings]
    left_out: dict[str, str]


async def fetch_list(open_stream: OpenStream, did: str) -> PeerList:
    """Ask a peer which models it shares with this node. Raises RequestFailed."""
    info = await fetch_info(open_stream, did, None, is_following=True)
    models = tuple(dict.fromkeys(names_in(info)))[:ROUTES_MAX]
    return PeerList(models, str(info.get("version", "")), str(info.get("default", "")))


async def fetch_offers(open_stream: OpenStream, did: str, listed: PeerList) -> PeerOffers:
    """Ask a peer for the settings of each listed model. Raises RequestFailed."""
    offers = PeerOffers(listed, {}, {})
    with trio.move_on_after(REFRESH_S):
        for model in listed.models:
            offered = (await fetch_info(open_stream, did, model)).get("route")
            if not isinstance(offered, dict):  # it was removed in the meantime
                continue
            if offered.get("vectors"):
                offers.left_out[model] = "it is an embedding model; add it by name, with --vectors"
                continue
            settings = adopted_settings(offered)
            try:
                borrowed_route(settings, name=model, node=did, model=model)
            except BadRequest:
                offers.left_out[model] = "this release cannot read its settings"
            else:
                offers.settings[model] = settings
        return offers
    raise RequestFailed(f"no response in {REFRESH_S:g} s")


@dataclass(eq=False, repr=False)
class Follower:
    """Refreshes `catalog` while `run` is running. Implements `LinkObserver`.

    Attributes:
        peers: returns the followed peers.
        on_change: called after the catalog has changed, or a peer's link has ended.
    """

    catalog: ModelCatalog
    open_stream: OpenStream
    peers: Callable[[], Collection[FollowedPeer]]
    on_change: Callable[[], None]
    _stored: dict[bytes, PeerList | None] = field(default_factory=dict)  # by linked peer
    _refreshing: set[bytes] = field(default_factory=set)
    _due: Signal = field(default_factory=Signal)

    def link_up(self, peer: bytes) -> None:
        self._stored[peer] = None
        if self._follows(peer):
            self._due.notify()

    def link_room(self, peer: bytes) -> None:
        """Do nothing, because streams have their own flow control."""

    def link_down(self, peer: bytes) -> None:
        self._stored.pop(peer, None)
        if self._follows(peer):  # trust that expires has no other event
            self.on_change()

    def store(self, peer: FollowedPeer, offers: PeerOffers, accept: Collection[str] = ()) -> None:
        """Save a peer's models and apply them. Higher prices only apply to those in `accept`."""
        self.catalog.update(peer.node, offers.settings, accept)
        if peer.key in self._stored:
            self._stored[peer.key] = offers.listed
        self.on_change()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        async with trio.open_nursery() as nursery:
            task_status.started()
            while True:
                for peer in self.peers():
                    if peer.key in self._stored and peer.key not in self._refreshing:
                        self._refreshing.add(peer.key)
                        nursery.start_soon(self._refresh, peer)
                await trio.sleep(RETRY_S)
                with trio.move_on_after(POLL_S - RETRY_S):
                    await self._due.wait()
        raise AssertionError("unreachable: the service runs until it is cancelled")

    async def _refresh(self, peer: FollowedPeer) -> None:
        try:
            with suppress(RequestFailed):  # the stored list stays, and prompts report the reason
                listed = await fetch_list(self.open_stream, peer.node)
                if listed != self._stored.get(peer.key):
                    offers = await fetch_offers(self.open_stream, peer.node, listed)
                    if self._follows(peer.key):
                        self.store(peer, offers)
        except StorageUnavailable as failure:
            log.warning("inference.list_not_stored", peer=peer.node, why=str(failure))
        finally:
            self._refreshing.discard(peer.key)

    def _follows(self, key: bytes) -> bool:
        return any(peer.key == key for peer in self.peers())
