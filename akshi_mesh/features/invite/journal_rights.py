"""The journal permissions that an invitation's text cannot express, such as `reader:`.

For a reader, the text says `journal:NAME`. The inviter stores the permissions that it will really
grant, and the joining node learns them from the first `Names` message on the new link. That is also
where the inviter offers to be the upstream.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from akshi_mesh.api.errors import BadRequest
from identity.permissions import JOURNAL_ACTS
from identity.trust import Right, Trusted
from sync.journal.entry import check_name
from sync.journal.messages import PolicyChanged

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from sync.journal.link import JournalLink

NAMES_WAIT_S: Final = 15.0  # a handshake and two round trips, even through a slow relay
POLL_S: Final = 0.02


class InvitedRights(NamedTuple):
    shown: tuple[Right, ...]  # in the invitation's text
    granted: tuple[Right, ...]  # to the node that uses it


def invited_rights(
    allow: Sequence[str],
    read_only: Sequence[str],
    *,
    all_writers: bool,
    writable: Collection[str],
    equal: bool = False,
) -> InvitedRights:
    """Combine the options of `invite`. The invited node can write to `writable` in any case.

    Raises:
        BadRequest: the options contradict each other.
        Malformed, JournalError: a permission or a journal's name is invalid.
    """
    allowed = set(map(Right.parse_portable, allow))
    for journal in map(check_name, read_only):
        if journal in writable:
            raise BadRequest(
                f"could not share {journal!r} read-only: all your devices may write to it",
                hint="leave out --own-device",
            )
        if writing := sorted(right for right in allowed if right.covers("journal", journal)):
            raise BadRequest(
                f"--read-only {journal} contradicts --allow {writing[0]}, which allows writing",
                hint="pass only one of them",
            )
    granted = allowed | {Right("reader", journal) for journal in read_only}
    if not equal:
        named = {right.glob for right in granted if right.act in JOURNAL_ACTS}
        granted |= {Right("downstream", journal) for journal in named if "*" not in journal}
    if all_writers:
        relayed = {Right("writers", right.glob) for right in allowed if right.act == "journal"}
        if not relayed:
            raise BadRequest(
                "--all-writers needs a journal that the invited node may write to",
                hint="add --allow journal:NAME",
            )
        granted |= relayed
    shown = allowed | {Right("journal", journal) for journal in read_only}
    return InvitedRights(tuple(sorted(shown)), tuple(sorted(granted)))


def write_access(granted: Collection[Right]) -> dict[str, bool]:
    """Map each journal in which `granted` offers a position to whether it allows writing."""
    journals = sorted(right.glob for right in granted if right.act == "downstream")
    return {name: any(right.covers("journal", name) for right in granted) for name in journals}


def without_old_positions(rights: Iterable[Right], known: Trusted | None) -> list[Right]:
    """Drop `downstream:` for the journals that a trusted node already has, in any position."""
    acts = (*JOURNAL_ACTS, "upstream")
    return [
        right
        for right in rights
        if right.act != "downstream"
        or not (known and any(known.covers(act, right.glob) for act in acts))
    ]


class JoinChoices(NamedTuple):
    """The options of `join` for the journals that it shares for the first time."""

    journals: Sequence[str] = ()
    equal: bool = False
    own_writers: bool = False
    keep_erased: bool = False


class LearnedRights(NamedTuple):
    """What this node may do on its inviter, and what `join` should tell the owner about it."""

    may: tuple[str, ...]
    notes: tuple[str, ...] = ()
    follows: tuple[str, ...] = ()


def _summarized(notes: Mapping[str, str]) -> tuple[str, ...]:
    """Merge the journals' notes, which differ only in the journal's name."""
    if len(notes) < 2:
        return tuple(notes.values())
    first, *others = notes
    return (notes[first], f"the same applies to {', '.join(map(repr, others))}")


class JoinedJournals:
    """Learns this node's real permissions after a join, and takes its place in each tree."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._unsettled: dict[bytes, JoinChoices] = {}  # by invitation, until a join has finished

    def note_first_use(self, invitation: bytes, choices: JoinChoices) -> None:
        self._unsettled[invitation] = choices

    async def settle(self, peer: bytes, invitation: bytes, shown: Sequence[Right]) -> LearnedRights:
        """Wait for the inviter's terms, and adopt them for each journal that is new here.

        Only the first join with an invitation does that. A later one cannot tell a read-only
        invitation from a later downgrade, which must not stop this node from writing.
        """
        named = [right.glob for right in shown if right.act == "journal" and "*" not in right.glob]
        link = await self._settled_link(peer, named) if named else None
        if link is None:
            note = (
                "could not confirm which journals this node may write to: the other node did not "
                f"answer within {NAMES_WAIT_S:g} s; to ask again, repeat: akshi-node join"
            )
            return LearnedRights(tuple(map(str, shown)), (note,) if named else ())
        read_only = [journal for journal in named if journal in link.their_terms.read_only]
        may = [
            Right("reader", right.glob)
            if right.act == "journal" and right.glob in read_only
            else right
            for right in shown
        ]
        may += [Right("writers", journal) for journal in named if journal in link.sends_all]
        choices = self._unsettled.pop(invitation, JoinChoices())
        adopt = partial(
            self._node.journal.adopt_terms,
            follows=not choices.equal,
            own_writers=choices.own_writers,
            keep_erased=choices.keep_erased,
        )
        notes = {name: note for name in choices.journals if (note := adopt(name, peer))}
        follows = [name for name in named if self._node.trust.store.upstream_of(name) == peer]
        return LearnedRights(tuple(map(str, may)), _summarized(notes), tuple(follows))

    async def _settled_link(self, peer: bytes, journals: Sequence[str]) -> JournalLink | None:
        """Return the link to `peer` once it has the terms that followed the join, or None."""
        links = self._node.mesh.journals.sharing.links
        if old_link := links.get(peer):
            # A link from before the join may survive it. The peer has queued its new terms by now,
            # so they precede the digest that it sends when this node repeats its names.
            old_link.are_marks_stored = False
            self._node.mesh.handle_journal_event(PolicyChanged())
        with trio.move_on_after(NAMES_WAIT_S):
            while True:
                await trio.sleep(POLL_S)
                link = links.get(peer)
                if link is None or not link.are_marks_stored:
                    continue
                if link is not old_link or set(journals).issubset(link.theirs or ()):
                    return link
        return None
