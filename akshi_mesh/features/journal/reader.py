"""Read and verify the journals in a database, and resolve their authors' display names."""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import KW_ONLY, asdict, dataclass, field
from typing import cast

from akshi_mesh.api.errors import NotFound
from akshi_mesh.api.shapes import CheckReport, Finding, JournalInfo
from akshi_mesh.config.model import Scope
from akshi_mesh.features.journal.notes import open_forks, stored_notes
from akshi_mesh.features.journal.operations import (
    UNINDEXED,
    WRITERS_MAX,
    AppendedEntry,
    EntryInfo,
    EntryPage,
    FeedEntry,
    FileInfo,
    Note,
    WriterInfo,
)
from akshi_mesh.features.journal.search import SearchResult
from akshi_mesh.features.journal.tree_names import name_in_trees
from identity.attestation import open_attestation
from identity.envelope import own_payload
from identity.errors import IdentityError
from identity.keys import Did
from identity.membership import Membership
from identity.permissions import matches
from identity.trust import Fleet, is_petname
from sandbox.rules.names import CLIENT
from sync.journal.check import LogCheck, check_journals, kept_membership
from sync.journal.content import content_of
from sync.journal.entry import Cursor, Entry, EntryPlace, wall_of
from sync.journal.feed import ArrivedEntry
from sync.journal.redaction import NO_REDACTION, Redaction
from sync.journal.store import JournalStore as JournalTables
from sync.journal.tables.lookups import (
    author_and_time,
    entries_containing,
    entry_or_copy,
    proofs_of_forks,
    set_aside_places,
)
from sync.journal.view import BLANK, JournalView, ViewedEntry, ViewedPage
from sync.storage.database import Database
from sync.tasks.messages import AGENT


@dataclass(eq=False, repr=False)
class JournalReader:
    """Read-only access to all journals in a database.

    `name_of` returns a node's display name and must be thread-safe. A fleet member without a local
    name is shown under the name in its membership certificate.
    """

    database: Database
    _: KW_ONLY
    network: str
    scopes: Mapping[str, Scope | None]
    now_ms: int
    name_of: Callable[[bytes], str]
    fleets: Mapping[bytes, Fleet] = field(default_factory=dict)
    redaction: Redaction = NO_REDACTION  # applies to a tag before it is matched with a pattern

    def __post_init__(self) -> None:
        self._writers: dict[bytes, str] = {}
        self._nodes: dict[bytes, str] = {}
        self._originators: dict[str, str] = {}

    def journals(self) -> list[JournalInfo]:
        view = JournalView(self.database)
        return [
            info
            for info in (self._info(view, name) for name in view.journals())
            if info["entries"] or info["name"] in self.scopes or not view.absent(info["name"])[0]
        ]

    def read(
        self, journal: str, *, after: str | None, limit: int, since_ms: int = 0, tag: str = "*"
    ) -> EntryPage:
        found = JournalView(self.database).matching(
            journal,
            after=after or "",
            since_ms=since_ms,
            tag=tag,
            limit=limit,
            now_ms=self.now_ms,
            redaction=self.redaction,
        )
        return self.page(journal, found)

    def page(self, journal: str, found: ViewedPage, *, is_latest: bool = False) -> EntryPage:
        entries = [self.entry(journal, seen) for seen in found.entries]
        notes = [] if found.after else self.notes(journal, is_latest=is_latest)
        return {"entries": entries, "after": found.after, "notes": notes}

    def arrived(
        self, journal: str, arrivals: Iterable[ArrivedEntry], *, tag: str
    ) -> list[FeedEntry]:
        """Return the entries of `arrivals` whose tags match the pattern `tag`."""
        view = JournalView(self.database)
        entries: list[FeedEntry] = []
        for arrival in arrivals:
            seen = view.at(arrival.log, arrival.seq, now_ms=self.now_ms)
            if seen is not None and matches(tag, self.redaction.text(seen.entry.tag)):
                entry = {**self.entry(journal, seen), "position": str(arrival.position)}
                entries.append(cast("FeedEntry", entry))
        return entries

    def newest(
        self, journal: str, *, after: str | None, author: Did | None, limit: int
    ) -> EntryPage:
        key = None if author is None else author.public_key
        seen = JournalView(self.database).newest(
            journal, before=after or "", author=key, limit=limit, now_ms=self.now_ms
        )
        more = str(seen[-1].cursor) if seen and len(seen) == limit else None
        entries = [self.entry(journal, viewed) for viewed in seen]
        return {"entries": entries, "after": more, "notes": [] if after else self.notes(journal)}

    def places_of(self, journal: str, ids: Collection[str]) -> dict[str, list[EntryPlace]]:
        """Find the entries with each of `ids`. This scans, since the index may be off or behind."""
        found: dict[str, list[EntryPlace]] = {entry_id: [] for entry_id in ids}
        for log, seq, data in entries_containing(self.database, journal, ids):
            if (entry_id := Entry.parse(data).nonce.hex()) in found:
                found[entry_id].append(EntryPlace(log, seq))
        # These outlive retention.
        for entry_id, log, seq in set_aside_places(self.database, journal):
            if entry_id in found and (log, seq) not in found[entry_id]:
                found[entry_id].append(EntryPlace(log, seq))
        return found

    def stored(self, journal: str, place: EntryPlace) -> EntryInfo | None:
        """Return the entry at `place`, even if a fork hides it."""
        row = entry_or_copy(self.database, place.log, place.seq)
        if row is None:
            return None
        author, epoch, data = row
        entry = Entry.parse(data)
        cursor = Cursor(entry.time, place.log, place.seq)
        return self.entry(journal, ViewedEntry(cursor, author, epoch, entry))

    def signer(self, log: str, seq: int) -> tuple[str, str, int]:
        """Return the `author`, `writer` and `at_ms` of an entry. A staged one has none."""
        row = author_and_time(self.database, log, seq)
        return (str(Did(row[0])), self._writer(row[0]), wall_of(row[1])) if row else ("", "", 0)

    def writers(self, journal: str, *, skip: int = 0) -> list[WriterInfo]:
        return [
            {
                "author": str(Did(author)),
                "writer": self._writer(author),
                "entries": shown,
                "hidden": hidden,
            }
            for author, shown, hidden in JournalView(self.database).writers(
                journal, limit=skip + WRITERS_MAX
            )[skip:]
        ]

    def nodes_named(self, journal: str, name: str) -> set[bytes]:
        """Return the nodes that wrote to `journal`, and that reads show as `name`."""
        tables = JournalTables(self.database, network=self.network)
        nodes = set(map(tables.authors.node_of, JournalView(self.database).authors(journal)))
        return {node for node in nodes if self._node(node) == name}

    def found(self, journal: str, found: SearchResult) -> EntryPage:
        """Convert the search result `found` to a page of entries from `journal`.

        The page's notes explain any missing entries, including those that are not indexed yet.
        """
        notes = self.notes(journal)
        if found.waiting:
            text = (
                f"this result is partial: {found.waiting:,} entries of {journal!r} are not indexed"
                " yet; search again later, while the node is running"
            )
            notes.append({"text": text, "hint": "", "is_held_back": True, "subject": UNINDEXED})
        entries = [self.entry(journal, hit.seen, score=hit.score) for hit in found.hits]
        after = None if found.after is None else str(found.after)
        return {"entries": entries, "after": after, "notes": notes}

    def notes(self, journal: str, *, is_latest: bool = False) -> list[Note]:
        return stored_notes(
            self.database, journal, now_ms=self.now_ms, name_of=self._writer, is_latest=is_latest
        )

    def verify(self, journal: str | None) -> CheckReport:
        """Verify the hashes and signatures of `journal`, or of all journals if it is None.

        The report has a finding for each author's log, and a failure for each author who signed two
        conflicting histories. Raises NotFound for an unknown journal.
        """
        report = self.checked(journal)
        forks: list[Finding] = [
            {
                "what": f"journal {name}, author {self._writer(author)}",
                "ok": False,
                "why": f"it signed two versions of its log: hidden from entry {index} on",
                "remedy": f"akshi-node journal proof {name} --output fork.tar.gz",
            }
            for name, author, index in open_forks(self.database, journal)
        ]
        return {"ok": report["ok"] and not forks, "findings": [*report["findings"], *forks]}

    def checked(self, journal: str | None) -> CheckReport:
        """Verify the entries in `journal`, or in all journals if it is None.

        The report has one finding for each author's log of entries. Raises NotFound for an unknown
        journal.
        """
        check = check_journals(self.database, network=self.network, journal=journal)
        if journal is not None and not check.shown:
            raise NotFound(f"journal {journal!r} not found", hint="akshi-node journal list")
        return {"ok": check.is_sound, "findings": [self._finding(log) for log in check.shown]}

    def entry(self, journal: str, seen: ViewedEntry, *, score: float | None = None) -> EntryInfo:
        """Convert the stored journal entry `seen` to the form that the API returns.

        `score` is the entry's relevance, if it is a search result.
        """
        content = content_of(seen.entry.originator, seen.entry.tag, seen.entry.text)
        entry: EntryInfo = {
            "id": seen.entry.nonce.hex(),
            "journal": journal,
            "author": str(Did(seen.author)),
            "node": self._node_did(seen.author),
            "writer": self._writer(seen.author),
            "epoch": seen.epoch.hex(),
            "seq": seen.cursor.seq,
            "place": str(EntryPlace(seen.cursor.log, seen.cursor.seq)),
            "at_ms": wall_of(seen.entry.time),
            "tag": seen.entry.tag,
            "text": content.text,
            "originator": content.originator,
            "originator_name": self.originator_name(content.originator),
            "task_id": None if seen.entry.task_id is None else seen.entry.task_id.hex(),
            "score": score,
            "record": content.record,
            "files": [cast("FileInfo", asdict(file)) for file in content.files],
        }
        if seen.is_in_future:
            entry["is_in_future"] = True
        return entry

    def appended(self, journal: str, place: EntryPlace) -> AppendedEntry:
        """Return the entry that this node wrote at `place`."""
        seen = JournalView(self.database).written_at(place)
        entry = self.entry(journal, seen)
        if seen.entry == BLANK:
            erased = {**entry, "id": "", "originator_name": "", "is_erased": True}
            return cast("AppendedEntry", erased)
        return cast("AppendedEntry", entry)

    def _node_did(self, author: bytes) -> str:
        if author not in self._nodes:
            tables = JournalTables(self.database, network=self.network)
            self._nodes[author] = str(Did(tables.authors.node_of(author)))
        return self._nodes[author]

    def writer_of(self, author: bytes) -> str:
        return self._writer(author)

    def _writer(self, author: bytes) -> str:
        """Return an author's display name: a node's name, or `node/agent` for an attested agent."""
        if author not in self._writers:
            self._writers[author] = self._attested(author) or self._node(author)
        return self._writers[author]

    def _node(self, node: bytes) -> str:
        name = self.name_of(node)
        if name.startswith("did:") and self.fleets:
            with suppress(IdentityError):  # `verify` reports it
                if membership := kept_membership(self.database, node, network=self.network):
                    return self._member(membership)
        return name_in_trees(self.database, name, node)

    def _member(self, membership: Membership) -> str:
        return self.fleets.get(membership.fleet, Fleet(membership.fleet)).name_of(membership.name)

    def _finding(self, log: LogCheck) -> Finding:
        why = f"{log.proven} of {log.size} entries proven"
        if log.why is not None:
            why = f"{why}: {log.why}"
        elif log.membership is not None:
            tags = ", ".join(sorted(log.membership.tags)) or "no tag"
            why = f"{why}; written by the member {self._member(log.membership)} ({tags})"
        return {
            "what": f"{log.title} epoch {log.epoch.hex()}",
            "ok": log.is_sound,
            "why": why,
            "remedy": "" if log.is_sound else "akshi-node fsck",
        }

    def originator_name(self, originator: str) -> str:
        if originator not in self._originators:
            self._originators[originator] = self._claimed(originator)
        return self._originators[originator]

    def _claimed(self, originator: str) -> str:
        """Return a display name for the party on whose behalf an entry claims to be written.

        If `originator` is not a DID, it is returned in quotes.
        """
        did, _, client = originator.partition(f"/{CLIENT}")
        try:
            if is_petname(client):
                return f"{self._writer(Did.parse(did).public_key)}/{CLIENT}{client}"
            return self._writer(Did.parse(originator).public_key)
        except IdentityError:
            return repr(originator)

    def _attested(self, author: bytes) -> str | None:
        tables = JournalTables(self.database, network=self.network)
        data = tables.authors.attestation(author)
        if data is None:
            return None
        try:
            # A former member's attestation is never renewed, so verify it as of its issue time.
            is_member = kept_membership(
                self.database, tables.authors.node_of(author), network=self.network
            )
            at_ms = own_payload(data)[0] if is_member else self.now_ms
            attestation = open_attestation(data, network=self.network, now_ms=at_ms)
        except IdentityError:  # the attestation has expired; it was checked when it arrived
            return None
        if not AGENT.fullmatch(attestation.name):
            return None
        return f"{self._node(attestation.node)}/{attestation.name}"

    def fork_proofs(self, journal: str) -> list[bytes]:
        rows = proofs_of_forks(self.database, journal)
        return [proof for (proof,) in rows]

    def _info(self, view: JournalView, name: str) -> JournalInfo:
        counts = view.counts(name)
        return {
            "name": name,
            "scope": self.scopes.get(name) or "local",
            "shares": [],
            "shared_with": [],
            "offered_by": [],
            "entries": counts["entries"],
            "logs": counts["logs"],
            "frozen": counts["frozen"],
        }
