"""Gossip a group's records, and run both sides of a join.

    new device                     sponsor
        ── wants_all ─────────────────▶
        ◀───────────── records, offer ──
        ── countersigned offer ───────▶   stores the admission
        ◀────────────── the admission ──

Spec: docs/spec/devices.md §4.
"""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, field
from typing import Annotated, ClassVar, Final, NamedTuple

import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.devices.state import GroupState
from akshi_mesh.transport.wire import BODY_BYTES_MAX
from identity.cbor import OPTIONAL, Between, Length, Packed, Record, Utf8Length
from identity.device_group import DeviceGroup
from identity.device_records import (
    DEVICES_MAX,
    TIME_MS_MAX,
    DeviceAdmission,
    PublicKey,
    SignedStatement,
)
from identity.errors import Malformed
from identity.keys import PUBLIC_KEY_BYTES, SigningKey

DEVICES: Final = 0x3B  # message type
WELCOME_RETRIES: Final = 3  # a few messages without a welcome may already be on their way
BATCH_MAX: Final = 16  # verifying this many records takes about 2 ms
BATCH_BYTES_MAX: Final = 48_000
BLOCKS_MAX: Final = 192  # with a full batch of records, a welcome still fits in one message
CHANGES_MAX: Final = 32
CHANGE_BYTES_MAX: Final = 900  # for each of a change's two texts, so that a report fits too


@dataclass(frozen=True, slots=True)
class TrustedSince(Record):
    key: PublicKey
    since_ms: Annotated[int, Between(0, TIME_MS_MAX)]


@dataclass(frozen=True, slots=True)
class Welcome(Record):
    """A sponsor's local knowledge of the group, which it sends only to a device that is joining."""

    blocks: Annotated[tuple[bytes, ...], Packed(PUBLIC_KEY_BYTES), Length(0, BLOCKS_MAX)]
    members: Annotated[tuple[TrustedSince, ...], Length(0, DEVICES_MAX)]


@dataclass(frozen=True, slots=True)
class ReportedChange(Record):
    what: Annotated[str, Utf8Length(0, CHANGE_BYTES_MAX)]
    undo: Annotated[str, Utf8Length(0, CHANGE_BYTES_MAX)]


@dataclass(frozen=True, slots=True)
class ChangeReport(Record):
    """What the device `key` changed on the sender. `omitted` counts changes that did not fit."""

    key: PublicKey
    changes: Annotated[tuple[ReportedChange, ...], Length(0, CHANGES_MAX)]
    omitted: int


@dataclass(frozen=True, slots=True)
class GroupMessage(Record):
    """A message that carries a device group's signed records, requests them, or does both."""

    BYTES_MAX: ClassVar = BODY_BYTES_MAX
    FORMAT: ClassVar = "device record"

    group: Annotated[bytes, 1, OPTIONAL, Length(PUBLIC_KEY_BYTES)] = b""
    records: Annotated[tuple[SignedStatement, ...], 2, OPTIONAL, Length(0, BATCH_MAX)] = ()
    wants_all: Annotated[bool, 3, OPTIONAL] = False
    is_complete: Annotated[bool, 4, OPTIONAL] = False
    offer: Annotated[SignedStatement | None, 5] = None
    welcome: Annotated[Welcome | None, 6] = None
    review: Annotated[bytes, 7, OPTIONAL, Length(PUBLIC_KEY_BYTES)] = b""
    report: Annotated[ChangeReport | None, 8] = None


class JoinedGroup(NamedTuple):
    """The result of a join. `welcome` is None if the sponsor sent none."""

    group: DeviceGroup
    welcome: Welcome | None


@dataclass(slots=True)
class _Link:
    sent: set[SignedStatement] = field(default_factory=set)
    epoch: bytes = b""  # the epoch in which this node last requested the peer's records
    is_waiting: bool = False  # the peer's request has not been answered completely
    is_joining: bool = False  # the peer's last request was a request to join


@dataclass(slots=True)
class _Join:
    sponsor: bytes
    group: DeviceGroup | None  # None until the sponsor's first message, if any group will do
    unsent: GroupMessage | None = GroupMessage(wants_all=True)
    is_refused: bool = False
    retries: int = 0
    welcome: Welcome | None = None
    done: trio.Event = field(default_factory=trio.Event)


@dataclass(eq=False, repr=False)
class GroupExchange:
    """Syncs the device group's signed records with the owner's other devices, and handles joins.

    Attributes:
        send: queues a message for a peer; returns False if the link is full.
        offer_for: returns an admission record for a peer to countersign, or None if the owner is
            not adding that peer.
        on_records: called after new records arrive. Its argument is True if the membership changed.
        welcome: returns what to tell a device that is joining.
        on_review: called with a peer's request for a change report, or with its report.
    """

    state: GroupState
    key: SigningKey
    _: KW_ONLY
    send: Callable[[bytes, bytes], bool]
    offer_for: Callable[[bytes], SignedStatement | None]
    on_records: Callable[[bool], None]
    welcome: Callable[[], Welcome | None] = lambda: None
    on_review: Callable[[bytes, GroupMessage], None] = lambda _peer, _message: None

    def __post_init__(self) -> None:
        self._links: dict[bytes, _Link] = {}
        self._join: _Join | None = None

    def link_up(self, peer: bytes) -> None:
        self._links[peer] = _Link()
        if self._join and self._join.sponsor == peer:
            self._join.unsent = GroupMessage(wants_all=True)
        self.link_room(peer)

    def link_down(self, peer: bytes) -> None:
        self._links.pop(peer, None)

    def link_room(self, peer: bytes) -> None:
        """Send `peer` any pending device group messages, until its send queue is full."""
        link = self._links.get(peer)
        if link is None:
            return
        join = self._join
        if join and join.sponsor == peer:
            if join.unsent and self.send(peer, join.unsent.encode()):
                join.unsent = None
            return
        group = self.state.group
        if group and peer in group.members():
            self._send_records(peer, link, group, None)
        elif link.is_waiting:
            offer = self.offer_for(peer)
            if group and offer:
                self._send_records(peer, link, group, offer)
            elif self.send(peer, GroupMessage(is_complete=True).encode()):
                link.is_waiting = False

    def spread(self) -> None:
        """Send new records to all connected members."""
        for peer in self.state.group.members() if self.state.group else ():
            self.link_room(peer)

    def receive(self, peer: bytes, body: bytes) -> None:
        """Handle a message. Raises IdentityError if it is malformed or has a forged record."""
        message = GroupMessage.decode(body)
        group = self.state.group
        if self._join and self._join.sponsor == peer:
            self._continue_join(self._join, message)
        elif group and message.group == group.id:
            self._merge(group, message)
            if message.review or message.report:
                self.on_review(peer, message)
        if message.wants_all and (link := self._links.get(peer)):
            link.sent.clear()
            link.is_waiting = True
            link.is_joining = not message.group
            self.link_room(peer)

    async def join(self, sponsor: bytes, group_id: bytes | None) -> JoinedGroup | None:
        """Ask the node `sponsor` to admit this node to its device group.

        Return the group, or None if `sponsor` refuses. If `group_id` is given, also return None if
        `sponsor` is in a different group. The caller sets the timeout.
        """
        if self._join is not None:
            raise Denied("this node is already joining a group", hint="wait, then try again")
        join = self._join = _Join(sponsor, DeviceGroup(group_id) if group_id else None)
        try:
            self.link_room(sponsor)
            await join.done.wait()
        finally:
            self._join = None
            for link in self._links.values():  # request the records that were ignored until now
                link.epoch = b""
        if join.is_refused or join.group is None:
            return None
        return JoinedGroup(join.group, join.welcome)

    def _merge(self, group: DeviceGroup, message: GroupMessage) -> None:
        known = set(group.records())
        before = group.epoch, group.members()
        has_news = False
        try:
            for record in message.records:
                if record not in known and group.add(record):
                    has_news = True
        finally:  # a forged record must not keep earlier ones from taking effect
            if has_news:
                self.on_records(before != (group.epoch, group.members()))

    def _send_records(
        self, peer: bytes, link: _Link, group: DeviceGroup, offer: SignedStatement | None
    ) -> None:
        records = list(group.records())
        link.sent.intersection_update(records)
        unsent = [record for record in records if record not in link.sent]
        # A new roster can validate records that this node has discarded, so it asks again.
        while unsent or link.is_waiting or link.epoch != group.epoch:
            batch = _first_batch(unsent)
            del unsent[: len(batch)]
            is_welcome = link.is_joining and not unsent
            message = GroupMessage(
                group.id,
                batch,
                wants_all=link.epoch != group.epoch,
                is_complete=not unsent,
                offer=None if unsent else offer,
                welcome=self.welcome() if is_welcome else None,
            )
            if not self.send(peer, message.encode()):
                return
            link.sent.update(batch)
            link.epoch = group.epoch
            link.is_waiting = link.is_waiting and bool(unsent)

    def _continue_join(self, join: _Join, message: GroupMessage) -> None:
        if join.done.is_set():  # later records could add devices that the welcome does not cover
            return
        group = join.group = join.group or DeviceGroup(message.group)
        if not message.group or message.group != group.id:
            join.is_refused = True
            join.done.set()
            return
        for record in message.records:
            group.add(record)
        me = self.key.public_key
        if message.is_complete and me in group.members():
            if message.welcome is None and join.retries < WELCOME_RETRIES:
                # The sponsor wrote this before it had read this node's hello or its request.
                join.retries += 1
                join.unsent = GroupMessage(wants_all=True)
                self.link_room(join.sponsor)
                return
            join.welcome = message.welcome
            join.done.set()
        elif message.offer is not None:
            record = message.offer.countersign(group.id, self.key)
            admission = record.open(group.id)  # fails unless the admitted key is this node's
            if not isinstance(admission, DeviceAdmission):
                raise Malformed(
                    "device record", "the offer to join a device group is not an admission record"
                )
            join.unsent = GroupMessage(group.id, (record,))
            self.link_room(join.sponsor)


def _first_batch(records: list[SignedStatement]) -> tuple[SignedStatement, ...]:
    batch = records[:BATCH_MAX]
    while sum(len(record.body) for record in batch) > BATCH_BYTES_MAX:
        batch.pop()
    return tuple(batch)
