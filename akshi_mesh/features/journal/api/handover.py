"""Operations that make another node the top of a journal's tree."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, TypedDict

from akshi_mesh.api.operation import Operations
from akshi_mesh.features.journal.api.entries import PATIENT_S

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService


class HandoverState(TypedDict):
    """How far a handover has come.

    Attributes:
        is_taken: whether the peer has taken over all the journals.
        missing: why the peer may not yet have every entry, ruling and file that this node has.
        offline: the other writers that are not connected, and so may have unsent entries.
        followers: the nodes that still have this one as their upstream in any of the journals.
    """

    is_taken: bool
    missing: list[str]
    offline: list[str]
    followers: list[str]


operations = Operations("journal")


@operations.changes()
async def hand_over(journals: JournalService, names: Sequence[str], peer: str) -> None:
    """Offer a trusted node to become the upstream of journals in which this node is the top.

    The other node answers with `accept`.
    """
    journals.handover.offer(names, peer)


@operations.reads(timeout_s=PATIENT_S)
async def handover_state(
    journals: JournalService, names: Sequence[str], peer: str
) -> HandoverState:
    """Compare with a peer now, and say what it lacks of the journals that were handed to it."""
    return await journals.handover.state(names, peer)
