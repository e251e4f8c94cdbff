"""Operations that list journals, share them, and remove them from this node."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import ApiOnly, Option
from akshi_mesh.api.shapes import Done, JournalInfo
from akshi_mesh.features.journal.api.entries import PATIENT_S

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService


@dataclass(frozen=True, slots=True)
class SharedJournal:
    """The result of sharing a journal with a peer, or with the fleet members that have a tag.

    Attributes:
        peer: the peer's name or DID, or ``@TAG``.
        entries: the number of entries that the peer may now read.
        state: `shared` if the peer also shares the journal; `offered` if it must accept first;
            `away` if it is offline and will see the offer later; `kept` if `peer` is a tag.
        keepers: the names of the nodes that currently have that tag; `self` is this node.
        read_only: whether this node refuses the peer's entries.
        devices: the names of the present own devices, if `peer` is ``own devices``.
        all_writers: whether this call let the peer relay the entries of any writer.
        note: what the owner should know, such as that the journal now follows the peer.
    """

    journal: str
    peer: str
    entries: int
    state: Literal["shared", "offered", "away", "kept"]
    keepers: tuple[str, ...] = ()
    read_only: bool = False
    devices: tuple[str, ...] = ()
    all_writers: bool = False
    note: str = ""


@dataclass(frozen=True, slots=True)
class JournalOffer:
    """A journal that a peer offers.

    Attributes:
        entries_here: the entries that this node already has under that name.
        is_of_agent: whether an agent here writes to a journal of that name.
        would_follow: whether `accept` would make the peer this journal's upstream.
        would_lead: whether `share` would let the peer follow this node in the journal.
        is_read_only: whether the peer would refuse this node's entries.
    """

    journal: str
    entries_here: int
    is_of_agent: bool = False
    would_follow: bool = False
    is_declined: bool = False
    would_lead: bool = False
    is_read_only: bool = False


@dataclass(frozen=True, slots=True)
class DroppedJournal:
    """The result of dropping a journal. The peers in `shared_with` will still send new entries.

    `backlogs` counts the discarded entries that each consumer had not handled.
    """

    journal: str
    entries: int
    shared_with: tuple[str, ...]
    backlogs: dict[str, int] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class AllowedMove:
    """A signed consent to a move.

    Attributes:
        name, to: the names or paths of the node and of its new inviter.
        read_only: the `journals` that the node may only read, before and after the move.
    """

    did: str
    name: str
    to: str
    journals: tuple[str, ...]
    read_only: tuple[str, ...]


With = Annotated[
    str | None, Option("--with", metavar="PEER", help="Name or DID of a trusted node, or @TAG.")
]
Devices = Annotated[bool, "All your own devices, including those that you add later."]


operations = Operations("journal")


@operations.reads(offline=True)
async def list_(
    journals: JournalService,
    *,
    also: Annotated[str, ApiOnly("Also list this journal if it is only configured.")] = "",
) -> list[JournalInfo]:
    """List this node's journals and those that peers offer.

    Example: akshi-node journal list
    """
    return journals.listed(also)


@operations.changes()
async def share(
    journals: JournalService,
    journal: str,
    peer: With = None,
    *,
    devices: Devices = False,
    read_only: Annotated[bool, "Let the node read the journal, but refuse its entries."] = False,
) -> SharedJournal:
    """Share a journal with a trusted node, or with all your devices.

    A node accepts it with one command. If this node invited it, it then follows this node in the
    journal's tree. With `--devices`, your devices need no command.

    With `--with @TAG`, the members of a fleet with that tag keep the journal for this node.

    Example: akshi-node journal share notes --with bob
    """
    _check_one_target(peer, devices=devices)
    if read_only and (peer is None or peer.startswith("@")):
        raise BadRequest("--read-only applies to a single node: use it with --with NAME")
    if peer is None:
        return journals.sharing.share_with_devices(journal)
    if peer.startswith("@"):
        return await journals.sharing.share_with_keepers(journal, peer[1:])
    return journals.sharing.share(journal, peer, read_only=read_only)


def _check_one_target(peer: str | None, *, devices: bool) -> None:
    if devices == (peer is not None):
        raise BadRequest("expected either --with PEER or --devices")


@operations.changes()
async def accept(
    journals: JournalService,
    journal: str,
    *,
    peer: str | None = None,
    index: bool = True,
    all_writers: bool = False,
    files: Literal["all", "on-demand"] | None = None,
    old_rulings: int = 0,
    keep_erased: bool = False,
) -> SharedJournal:
    """Accept a journal that a peer offers, and share it in return.

    If this node's inviter offers it, the journal follows that node. The call then fails if that
    node has more than `old_rulings` earlier rulings; see `review_upstream`. With `keep_erased`, its
    erasures only hide this node's entries.
    """
    return await journals.sharing.accept(
        journal,
        peer,
        index=index,
        all_writers=all_writers,
        files=files,
        old_rulings=old_rulings,
        keep_erased=keep_erased,
    )


@operations.reads()
async def offers(journals: JournalService, peer: str) -> list[JournalOffer]:
    """List the journals that a connected peer offers, and what accepting each would mean."""
    return journals.sharing.offers(journals.sharing.trust.find(peer))


@operations.changes()
async def decline(
    journals: JournalService,
    journal: str,
    *,
    peer: Annotated[
        str | None, Option("--from", metavar="PEER", help="The node that offers it, if several do.")
    ] = None,
) -> Done:
    """Decline a journal that a peer offers. The peer is not told, and you can still accept it.

    Example: akshi-node journal decline diary --from bob
    """
    return {"note": journals.sharing.decline(journal, peer)}


@operations.changes(urgent=True)
async def unshare(
    journals: JournalService, journal: str, peer: With = None, *, devices: Devices = False
) -> Done:
    """Stop sharing a journal with a node. Both keep the entries that they have.

    Example: akshi-node journal unshare notes --with bob
    """
    _check_one_target(peer, devices=devices)
    if peer is None:
        return {"note": journals.sharing.unshare_with_devices(journal)}
    if peer.startswith("@"):
        return {"note": journals.sharing.unshare_with_keepers(journal, peer[1:])}
    return {"note": journals.sharing.unshare(journal, peer)}


@operations.changes(timeout_s=PATIENT_S, urgent=True, erases=True)
async def drop(journals: JournalService, journal: str) -> DroppedJournal:
    """Remove a journal's entries from this node only."""
    return await journals.drop(journal)


@operations.reads()
async def backlogs(journals: JournalService, journal: str) -> dict[str, int]:
    """Count the entries that each consumer of a journal has yet to handle, if any."""
    return journals.backlogs(journal)


@operations.changes()
async def acknowledge(
    journals: JournalService, journal: str, *, other_writers: bool = False, undo: bool = False
) -> Done:
    """Stop warning about a journal's missing entries, and those that differ from a peer's.

    `other_writers` instead stops comparing the authors that this node has never accepted, including
    future ones. `undo` withdraws both.
    """
    if other_writers and undo:
        raise BadRequest("--undo also ends --other-writers, so pass only one of them")
    return {"note": journals.acknowledge(journal, other_writers=other_writers, undo=undo)}


@operations.changes()
async def allow_move(journals: JournalService, who: str, *, to: str) -> AllowedMove:
    """Let the node `who` of a tree move to the inviter `to`. Each is a name, a path or a DID."""
    return journals.moves.allow(who, to)


@operations.changes()
async def take_over(journals: JournalService, journal: str) -> Done:
    """Make a read-only journal writable once its upstream is gone.

    Example: akshi-node journal take-over prices
    """
    assert journals.read_only is not None, "the node runs"
    return {"note": journals.read_only.take_over(journal)}
