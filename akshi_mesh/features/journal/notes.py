"""Explain why a journal shows fewer entries than its reader expects.

forked     an author signed two versions of its log            known from the database
lacking    old entries were removed before they came here     known from the database
erased     their author or this node's owner erased entries    known from the database
ahead      entries are dated later than this node's clock      known from the database
refused    peers have entries of authors that are not trusted  known from the links
local      a peer shares the journal, but this node does not   known from the links
alone      no connected peer shares the journal                known from the links
behind     no keeper of a fleet's journal has answered          known from the links

`unshown.py` adds what the tallies know, as notices.
"""

import shlex
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from akshi_mesh.features.journal.operations import (
    Note,
)
from identity.keys import Did
from sandbox.formats.hints import run_on
from sync.journal.entry import due_until, wall_of
from sync.journal.tables.lookups import entries_after, unaccepted_forks
from sync.journal.view import JournalView
from sync.storage.database import Database

SHOWN_MAX: Final = 5  # authors listed by name; the rest are only counted
COMPARE_CLOCKS: Final = "compare the clocks of both machines: date"
STATUS: Final = "akshi-node status"
# The subjects that a note can have in common with a notice. See `api/notices.py`.
MORE_AUTHORS: Final = "more authors"
READ_ONLY: Final = "read-only"


def author_subject(node: bytes) -> str:
    """Return the subject of a note on the missing entries of `node` and its agents."""
    return f"author {Did(node)}"


def stored_notes(
    database: Database,
    journal: str,
    *,
    now_ms: int,
    name_of: Callable[[bytes], str],
    is_latest: bool = False,
) -> list[Note]:
    """Return notes that tell the user why some of a journal's entries are hidden or missing.

    Only causes that can be seen in the local database are covered. `is_latest` is for a read of
    each tag's last entry, which leaves out entries from the future.
    """
    notes = fork_notes(database, journal, name_of)
    if lacking := JournalView(database).absent(journal)[1]:
        text = (
            f"{lacking:,} older entries are not here: no peer has sent them, and they may have "
            "been deleted"
        )
        notes.append({"text": text, "hint": ""})
    if erased := JournalView(database).erased(journal):
        text = "1 entry was erased" if erased == 1 else f"{erased:,} entries were erased"
        notes.append({"text": text, "hint": ""})
    ahead = entries_after(database, due_until(now_ms), journal)
    if ahead is not None and ahead[0]:
        minutes = (wall_of(ahead[1]) - now_ms) // 60_000
        count = "1 entry is" if ahead[0] == 1 else f"{ahead[0]:,} entries are"
        text = f"{count} dated {minutes} minutes or more ahead"
        if is_latest:
            text += ", and left out until then"
            notes.append({"text": text, "hint": COMPARE_CLOCKS, "is_held_back": True})
        else:
            notes.append({"text": text, "hint": COMPARE_CLOCKS})
    return notes


def fork_notes(database: Database, journal: str, name_of: Callable[[bytes], str]) -> list[Note]:
    forks = open_forks(database, journal)
    notes: list[Note] = []
    for _, author, index in forks[:SHOWN_MAX]:
        who = name_of(author)
        text = f"{who} signed two versions of its log: entries from number {index} on are hidden"
        hint = f"akshi-node trust accept-fork {Did(author)}"
        notes.append({"text": text, "hint": hint, "is_held_back": True})
    if forks:
        command = f"akshi-node journal proof {journal} --output fork.tar.gz"
        notes.append(
            {"text": "you can export a proof of the fork that anyone can verify", "hint": command}
        )
    return notes


def open_forks(database: Database, journal: str | None) -> list[tuple[str, bytes, int]]:
    """Return (journal, author, first hidden entry) for each fork that the owner has not accepted.

    A fork means that an author signed two conflicting histories.
    """
    rows = unaccepted_forks(database, journal)
    return [(name, author, index) for name, author, index in rows]


def refusal_notes(*, readers: Sequence[str], refusing: Sequence[str]) -> list[Note]:
    """Return notes on `readers` whose entries this node refuses, and peers that refuse its own."""
    texts = [f"{name} may only read, so its entries are refused" for name in readers[:SHOWN_MAX]]
    texts += [
        f"{name} refuses the entries of this node; its share may be read-only"
        for name in refusing[:SHOWN_MAX]
    ]
    return [{"text": text, "hint": ""} for text in texts]


def read_only_notice(journal: str) -> Note:
    text = f"every peer of {journal!r} lets this node only read it, so writes stay on this node"
    return {"text": text, "hint": STATUS, "subject": READ_ONLY}


def shared_notes(
    journal: str,
    *,
    is_mesh: bool,
    is_empty: bool,
    refused: Mapping[bytes, bytes],
    offering: Mapping[bytes, bool],
    me: str,
    name_of: Callable[[bytes], str],
    relay: str = "",
    former: Collection[bytes] = (),
    is_private: bool = False,
) -> list[Note]:
    """Return notes for the user on journal entries that are missing because of sharing or trust.

    Args:
        journal: the name of the journal.
        is_mesh: True if this node shares the journal.
        is_empty: True if the journal shows no entries.
        refused: maps each author whose entries were refused to the node that must be trusted before
            they can be accepted.
        offering: maps each connected peer to whether it shares the journal with this node.
        me: the arguments that identify this node in `trust add` on a peer.
        name_of: returns the name of a node.
        relay: the name of a peer from which this node could accept all writers, if any.
        former: the refused nodes that were removed, blocked or revoked.
        is_private: True if `journal accept` would refuse, because it would expose data here.
    """
    sharing = [name_of(peer) for peer, shares in offering.items() if shares]
    if not is_mesh:
        if not sharing:
            return []
        who = " and ".join(sharing[:SHOWN_MAX])
        text = f"{who} offers {journal!r}"
        if is_private:
            text += f"; sharing it would let {sharing[0]} read this node's entries"
            command = f"akshi-node journal share {journal} --with {shlex.quote(sharing[0])}"
            return [{"text": text, "hint": command}]
        return [{"text": text, "hint": f"akshi-node journal accept {journal}"}]
    notes: list[Note] = []
    nodes = sorted(set(refused.values()))
    for node in nodes[:SHOWN_MAX]:
        text = f"1 author is not trusted here: {name_of(node)}"
        command = f"akshi-node trust add {Did(node)} --allow journal:{journal}"
        hint = STATUS if node in former else command  # a thief may have a former writer's key
        notes.append({"text": text, "hint": hint, "subject": author_subject(node)})
    if len(nodes) > SHOWN_MAX:
        text = f"{len(nodes) - SHOWN_MAX} more authors are not trusted here"
        notes.append({"text": text, "hint": "akshi-node trust list", "subject": MORE_AUTHORS})
    if relay and any(node not in former for node in nodes):
        command = f"akshi-node journal accept {journal} --from {shlex.quote(relay)} --all-writers"
        notes.append({"text": f"you can let {relay} decide who writes", "hint": command})
    if is_empty and not sharing:
        if offering:
            text = f"no linked peer shares {journal!r} with this node"
            command = f"akshi-node trust add {me} --allow journal:{journal}"
            notes.append({"text": text, "hint": f"{run_on('a peer that has it')} {command}"})
        else:
            notes.append({"text": "no peer is connected", "hint": STATUS})
    return notes
