"""Know which journals this node may only read, and refuse writes that no peer would accept.

A peer marks each journal in which it refuses this node's entries, and the engine stores the marks
(docs/spec/tallies.md). A mark is only the peer's claim. It therefore stops a write only if this
node's owner has set `writes = "shared"`: otherwise a stolen hub could stop its stations from
recording.
"""

import shlex
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.errors import Denied
from akshi_mesh.config.model import JournalConfig
from akshi_mesh.context.trusted_nodes import TrustedNodes
from identity.keys import Did
from identity.permissions import JOURNAL_ACTS
from sandbox.formats.hints import run_on
from sync.journal.terms import Mark

if TYPE_CHECKING:
    from sync.engine import SyncEngine

SETTING: Final = 'writes = "shared"'
NAMED_MAX: Final = 3  # peers that one message names


@dataclass(frozen=True, eq=False, repr=False)
class ReadOnlyJournals:
    """Answers from the stored marks, so the peers need not be connected."""

    mesh: "SyncEngine"
    trust: TrustedNodes
    configs: Callable[[], Sequence[JournalConfig]]

    def sharers(self, journal: str) -> list[bytes]:
        """Return the peers of `journal` if all have declared this node a reader, or else []."""
        engine = self.mesh.journals
        # Every write asks, and for almost all of them this one query is the whole cost.
        marking = engine.store.differences.peers_marking(journal, Mark.READ_ONLY)
        sharers = {peer for peer in marking if engine.peers.may_sync(peer, journal)}
        if not sharers:
            return []
        known = chain(
            (entry.public_key for entry in self.trust.store),
            (grant.links[0].holder for grant in self.trust.honoured_grants()),
            engine.sharing.links,
        )
        if any(peer not in sharers and engine.peers.may_sync(peer, journal) for peer in known):
            return []
        for tag in self._tags_sharing(journal):
            # A tag without a known member stands for peers that have not declared anything yet.
            members = self.trust.tagged(tag)
            if not members or not sharers.issuperset(members):
                return []
        return sorted(sharers)

    def _tags_sharing(self, journal: str) -> Iterator[str]:
        for fleet in self.trust.store.fleets.values():
            for line in fleet.lines:
                if any(right.covers(act, journal) for right in line.rights for act in JOURNAL_ACTS):
                    yield line.tag

    def _has_setting(self, journal: str) -> bool:
        return any(config.name == journal and config.writes for config in self.configs())

    def check_write(self, journal: str) -> None:
        """Raise Denied if `journal` has the setting, and no peer would accept a new entry."""
        if self._has_setting(journal) and (sharers := self.sharers(journal)):
            me = Did(self.mesh.me)
            share = f"akshi-node journal share {shlex.quote(journal)} --with {me}"
            raise Denied(
                f"could not write to {journal!r}: {self._names(sharers)} shared it read-only, and "
                f"runtime.toml sets {SETTING}",
                hint=f"to allow writing, {run_on(self.trust.name_of(sharers[0]))} {share}",
            )

    def note(self, journal: str) -> str:
        """Return a note that suggests the setting if a read-only `journal` needs it, or ""."""
        if self._has_setting(journal) or not (sharers := self.sharers(journal)):
            return ""
        return (
            f"{self._names(sharers)} shared {journal!r} read-only, so what this node writes to it "
            f"reaches no other node; to refuse such writes, add {SETTING} to a [[journals]] table "
            f'with name = "{journal}" in runtime.toml, then: akshi-node reload'
        )

    def warnings(self) -> Iterator[str]:
        """Yield the notes for `status`. A reader that has never written has nothing to fix."""
        engine = self.mesh.journals
        for journal in engine.store.differences.journals_marked(Mark.READ_ONLY):
            if (note := self.note(journal)) and engine.sharing.own_sources([journal]):
                yield note

    def _names(self, peers: Sequence[bytes]) -> str:
        names = sorted(map(self.trust.name_of, peers))
        if len(names) > NAMED_MAX:
            return f"{names[0]} and {len(names) - 1:,} other peers"
        return " and ".join(names)
