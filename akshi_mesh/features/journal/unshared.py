"""Notice a write that creates an unshared journal, on a node that shares others.

The name is probably mistyped, and the entry would silently stay on this node. The write still
succeeds, because it may be meant. Its result has a notice, and `status` lists the journal until the
owner shares, configures, empties or acknowledges it.

Only the API's writes record a journal here, and only when they create it. So journals from before
this table existed, and those that agents or peers create, are never listed.
"""

import shlex
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from difflib import get_close_matches
from typing import Final

from akshi_mesh.api.operation import Caller
from akshi_mesh.features.journal.notes import SHOWN_MAX
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.presentation.human import plural
from identity.permissions import matches
from sync.errors import StorageUnavailable
from sync.journal.tables.lookups import has_entries, has_journal
from sync.storage.database import Database

UNSHARED_JOURNALS: Final = (
    "CREATE TABLE IF NOT EXISTS unshared_journals (journal TEXT PRIMARY KEY) STRICT, WITHOUT ROWID"
)
# Peers choose the offered names, and comparing two long ones takes up to a millisecond.
COMPARED_MAX: Final = 64


@dataclass(eq=False, repr=False)
class UnsharedJournals:
    """Remembers the journals that a write created, until the owner decides about them."""

    database: Database
    _: KW_ONLY
    shared: Callable[[], Collection[str]]  # the journals that are meant to reach other nodes
    offered: Callable[[], Collection[str]]  # the journals that connected peers announce
    is_declared: Callable[[str], bool]  # whether the configuration or an agent names a journal

    def exists(self, journal: str) -> bool:
        return has_journal(self.database, journal)

    def note_created(self, caller: Caller, journal: str) -> list[Note]:
        """Handle a successful write to a journal that did not exist, and return any notice."""
        shared = self.shared()
        if not shared or journal in shared or self.is_declared(journal):
            return []
        if not self.exists(journal):
            return []  # the write was empty
        with suppress(StorageUnavailable), self.database.transaction():  # the write stands
            self.database.execute("INSERT OR IGNORE INTO unshared_journals VALUES (?)", (journal,))
        text = f"this write created the journal {journal!r}, which is not shared"
        hint = _remedy(journal)
        offered = self.offered()
        usable = [name for name in {*shared, *offered} if _may_use(caller, name)]
        if journal in offered:
            text += ", although a peer offers it"
            hint = f"akshi-node journal accept {shlex.quote(journal)}"
        elif nearest := _nearest(journal, usable):
            state = "shared" if nearest in shared else "offered"
            text += f"; the nearest {state} name is {nearest!r}"
        return [{"text": text, "hint": hint, "subject": "unshared"}]

    def status_lines(self) -> Iterator[str]:
        journals = [
            journal
            for journal, is_decided in self._stored().items()
            if not is_decided and has_entries(self.database, journal)
        ]
        for journal in journals[:SHOWN_MAX]:
            text = f"the new journal {journal!r} is not shared, so its name may be mistyped"
            yield f"{text}; {_remedy(journal)}"
        if rest := journals[SHOWN_MAX:]:
            more = plural(len(rest), "more new journal")
            yield f"also not shared: {more}; to see all, run: akshi-node journal list"

    def acknowledge(self, journal: str) -> bool:
        """Stop listing `journal`, and return whether it was recorded."""
        with self.database.transaction():
            self.database.execute("DELETE FROM unshared_journals WHERE journal = ?", (journal,))
            return self.database.changes() > 0

    def forget_decided(self) -> None:
        """Forget what is now shared or configured, so that undoing that does not list it again."""
        with suppress(StorageUnavailable):  # `status_lines` skips these journals anyway
            for journal, is_decided in self._stored().items():
                if is_decided:
                    self.acknowledge(journal)

    def _stored(self) -> dict[str, bool]:
        """Map each recorded journal to whether it has since been shared or configured."""
        rows = self.database.rows("SELECT journal FROM unshared_journals ORDER BY journal")
        shared = self.shared() if rows else ()
        return {name: name in shared or self.is_declared(name) for (name,) in rows}


def _remedy(journal: str) -> str:
    return f"if it should stay on this node: akshi-node journal acknowledge {shlex.quote(journal)}"


def _may_use(caller: Caller, journal: str) -> bool:
    """Return whether `caller` may read or write `journal`, and so may learn that it exists."""
    if caller.journals is None or journal in caller.writable_journals:
        return True
    return any(matches(glob, journal) for glob in caller.journals)


def _nearest(journal: str, names: Collection[str]) -> str | None:
    """Return the most similar of `names`. A cheap measure selects those that are compared."""
    pairs = _pairs(journal)
    likely = sorted(names, key=lambda name: (len(pairs ^ _pairs(name)), name))[:COMPARED_MAX]
    return next(iter(get_close_matches(journal, likely, n=1, cutoff=0)), None)


def _pairs(name: str) -> set[str]:
    return {name[index : index + 2] for index in range(len(name))}
