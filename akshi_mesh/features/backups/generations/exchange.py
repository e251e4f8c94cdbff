"""Exchange generations with peers, keep superseded machines out, and stand down if superseded."""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

import structlog

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.backups.generations.files import Generations
from akshi_mesh.features.backups.generations.notices import CONFLICT, TAKE_OVER, notice_of
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.transport.screening import HelloScreen, HelloVerdict
from identity.errors import IdentityError, KeyFileError, Malformed
from identity.generations import GENERATION_BYTES_MAX, Generation
from identity.keys import Did
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable, StoreReadOnly, store_error
from sync.messages import Hello, unpack_hello

log = structlog.get_logger()

GENERATION: Final = 0x3D  # message type
SUPERSEDED: Final = "another machine has taken over this key; stop the old one"


class GenerationExchange:
    """Applies the generations of this node and of the owner's other devices to its links."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._stored = Generations.load(node.home)
        self._changed = Signal()
        self._claims: dict[bytes, bytes] = {}  # the unverified generation in each link's HELLO
        self._sent: dict[bytes, set[bytes]] = {}  # the IDs sent to each peer that supports them
        node.mesh.generation = self._stored.own.encode() if self._stored.own else b""

    @property
    def _current(self) -> Generations:
        """The stored generations that apply in the node's current device group.

        Frequent callers check `_stored` first, which avoids the group lookup if there are none.
        """
        return self._stored.within(self._node.devices.group_id())

    async def run(self) -> None:
        """Review the links after each change, until a newer generation stops this node."""
        while self._stored.superseded_by is None:
            for peer in self._claims.keys() | self._sent.keys():
                self._review(peer)
            await self._changed.wait()
        try:
            await self._node.call(node_operations.stop)
        except StorageUnavailable as error:  # the agents are killed regardless
            log.error("store.trouble", why=str(error), hint=error.hint)
        self._node.end()

    def trust_changed(self, *_stores: object) -> None:
        """Review the links, since this node or a peer may have joined the group."""
        if self._claims or self._stored.group:
            self._changed.notify()

    def warnings(self) -> Iterator[str]:
        """Yield a warning for `status` if another machine has a conflicting generation."""
        if self._stored.has_conflict and self._current.has_conflict:
            yield f"{CONFLICT}; {TAKE_OVER}"

    def id_of(self, peer: bytes) -> bytes:
        """Return the ID of the generation that the linked `peer` runs as, or empty."""
        claimed = self._verified(peer, self._claims.get(peer))
        return claimed.id if claimed else b""

    def take_over(self, record: bytes) -> None:
        """Run as the generation `record` from now on.

        Raises:
            IdentityError: The record is malformed or forged.
            BadRequest: It is for another key, or does not supersede every known generation.
            StorageUnavailable: It could not be stored.
        """
        node = self._node
        current = self._current
        own = Generation.decode(record)
        if own.device != node.me or not current.group:
            raise BadRequest("that generation does not belong to this node")
        own.verify(current.group)
        if not all(map(own.supersedes, current.of(node.me))):
            why = "that generation does not list all those that this node knows"
            raise BadRequest(why, hint="try again: akshi-node backup --take-over")
        changed = current.with_own(own)
        self._save(changed)
        self._stored = changed
        node.mesh.generation = record
        for peer in list(self._sent):  # a device learns it from the HELLO of the next link
            if node.devices.role_of(peer):
                node.links.close(peer, "this machine has taken over; reconnecting")

    # --- before a link is used --------------------------------------------------------------------

    def screen_for(self, peer: bytes) -> HelloScreen | None:
        """Return the check for a new connection, or None if `peer` has no known generation."""
        if not (self._stored.known and self._current.of(peer)):
            return None
        return HelloScreen(
            partial(self._node.mesh.hello_for, peer), partial(self._screen_hello, peer)
        )

    def _screen_hello(self, peer: bytes, body: bytes) -> HelloVerdict:
        """Refuse a superseded machine, and send it the generations that make it stand down."""
        try:
            hello = unpack_hello(body)
        except Malformed as failure:
            return HelloVerdict(str(failure))
        claimed = self._verified(peer, hello.generation)
        if claimed:
            self._learn(claimed)
        current = self._current
        messages = [(GENERATION, generation.encode()) for generation in current.of(peer)]
        if not current.is_superseded(peer, claimed):
            return HelloVerdict(None, messages)
        self._node.router.refused(peer, SUPERSEDED)
        return HelloVerdict(SUPERSEDED, messages)

    # --- on a link --------------------------------------------------------------------------------

    def handle_hello(self, peer: bytes, hello: Hello) -> bool:
        """Handle a HELLO on the link to `peer`, and return False if that has closed the link."""
        if 0 < len(hello.generation) <= GENERATION_BYTES_MAX:
            self._claims[peer] = hello.generation
        self._sent.setdefault(peer, set())
        return self._review(peer)

    def handle_generation(self, _peer: bytes, body: bytes) -> None:
        """Handle a GENERATION message. Raises IdentityError if it is malformed or forged."""
        received = Generation.decode(body)
        if group := self._current.group:
            received.verify(group)
            self._learn(received)

    def link_up(self, peer: bytes) -> None:
        """Do nothing until the peer's HELLO has arrived."""

    def link_room(self, peer: bytes) -> None:
        """Resume sending, now that the link's queue has space again."""
        self._send_known(peer)

    def link_down(self, peer: bytes) -> None:
        self._claims.pop(peer, None)
        self._sent.pop(peer, None)

    def _review(self, peer: bytes) -> bool:
        """Learn the generation of a linked peer. Close the link and return False if it is old."""
        if claimed := self._verified(peer, self._claims.get(peer)):
            self._learn(claimed)
        if self._close_if_superseded(peer, claimed):
            return False
        self._send_known(peer)
        return True

    def _close_if_superseded(self, peer: bytes, claimed: Generation | None) -> bool:
        is_superseded = bool(self._stored.known) and self._current.is_superseded(peer, claimed)
        if is_superseded:  # its next connection is screened, and receives the newer generation
            self._node.links.close(peer, SUPERSEDED)
        return is_superseded

    def _send_known(self, peer: bytes) -> None:
        """Send a device of the group the generations that it has not received on this link."""
        sent = self._sent.get(peer)
        if sent is None or not self._stored.known or not self._node.devices.role_of(peer):
            return
        for generation in self._current.known:
            if generation.id not in sent:
                if not self._node.links.send(peer, GENERATION, generation.encode()):
                    return
                sent.add(generation.id)

    # --- what this node knows ---------------------------------------------------------------------

    def _verified(self, peer: bytes, record: bytes | None) -> Generation | None:
        """Return the generation that `peer` claims, unless it is forged or another key's."""
        if record and (group := self._current.group):
            with suppress(IdentityError):  # the peer may belong to another group
                claimed = Generation.decode(record)
                claimed.verify(group)
                return claimed if claimed.device == peer else None
        return None

    def _learn(self, received: Generation) -> None:
        """Store a verified generation if it is new, and act on it."""
        node = self._node
        before = self._current
        after = before.with_received(received, me=node.me)
        if after is before:
            return
        self._stored = after
        try:
            self._save(after)
        except StorageUnavailable as error:  # a device sends the record again after a restart
            log.error("store.trouble", why=str(error), hint=error.hint)
        self._changed.notify()
        peer = received.device
        if peer != node.me:
            log.info("generation.learned", did=str(Did(peer)), id=received.id.hex())
            node.links.forget_epochs(peer)
            self._close_if_superseded(peer, self._verified(peer, self._claims.get(peer)))
        elif after.superseded_by:
            notice = notice_of(after.superseded_by)
            log.warning("node.stood_down", why=notice.why, hint=notice.hint)
        else:
            log.warning("generation.conflict", why=CONFLICT, hint=TAKE_OVER)

    def _save(self, generations: Generations) -> None:
        path = str(self._node.home.generations_path)
        try:
            generations.save(self._node.home)
        except KeyFileError as failure:
            raise StoreReadOnly(path, str(failure)) from failure
        except OSError as failure:
            raise store_error(path, failure) from failure


def attach(node: NodeContext) -> GenerationExchange:
    """Create the exchange, and register its handlers and its task with `node`."""
    exchange = GenerationExchange(node)
    node.router.generations = exchange
    node.router.on_message[GENERATION] = exchange.handle_generation
    node.observers.append(exchange)
    node.trust.listen(exchange.trust_changed)
    node.warnings.append(exchange.warnings)
    node.listening.append(exchange.run)
    return exchange
