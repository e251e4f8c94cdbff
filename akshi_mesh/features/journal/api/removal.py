"""Operations behind `trust remove --undo-after`, which undoes what a node has written since."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.features.journal.api.entries import PATIENT_S

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService


@dataclass(frozen=True, slots=True)
class UndoneWrites:
    """What a removal undoes in one journal, as far as this node has it.

    Attributes:
        new_authors: the nodes that first wrote through the removed one after the time.
        is_request: whether the node's inviter decides by its own arrival times.
        is_everything: whether the time precedes the node's first arrival here.
        uses_dates: whether the entries' dates stand in for arrivals that a restore has lost.
        spares_earlier: whether later entries stay, because they precede the node's move here.
    """

    journal: str
    entries: int
    erasures: int
    new_authors: tuple[str, ...]
    is_request: bool
    is_everything: bool
    uses_dates: bool
    spares_earlier: bool = False


@dataclass(frozen=True, slots=True)
class WriterRemoval:
    """A planned or signed removal.

    Attributes:
        after_ms: the time that was given, or the date of the entry that was given.
        informed: the direct peers that have stored the ruling.
        waiting: the direct peers that get it when they next sync.
        equals: the peers whose owners have to adopt it, with `journal erase --from`.
        outdated: the direct peers whose release suspends no key. Those further away are unknown.
        signer: the DID of this node.
        device_name: its name in the owner's device group, if it is still in that.
        member_name: its name in a fleet, if it is still a member, with the rights of its tags.
    """

    did: str
    name: str
    after_ms: int
    journals: tuple[UndoneWrites, ...]
    signer: str
    informed: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()
    equals: tuple[str, ...] = ()
    device_name: str | None = None
    member_name: str | None = None
    outdated: tuple[str, ...] = ()


operations = Operations("journal")


@operations.reads(timeout_s=PATIENT_S)
async def plan_removal(
    journals: JournalService, who: str, *, after_ms: int | None = None, entry: str | None = None
) -> WriterRemoval:
    """Show what `remove_writer` would undo."""
    return await journals.remover.plan(who, after_ms=after_ms, entry=entry)


@operations.changes(timeout_s=PATIENT_S, urgent=True)
async def remove_writer(
    journals: JournalService, who: str, *, after_ms: int | None = None, entry: str | None = None
) -> WriterRemoval:
    """Remove a node from its journals, and undo what it sent after a time or an entry.

    `who` is a name, a path such as `north/n1`, or a DID. `entry` is the ID or LOG:INDEX of its last
    honest entry. If this node trusts `who`, that ends too.
    """
    return await journals.remover.remove(who, after_ms=after_ms, entry=entry)
