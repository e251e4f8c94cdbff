"""The service for journals: it lists and writes them, and runs readers and searches."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, closing, contextmanager, nullcontext
from dataclasses import KW_ONLY, dataclass, field
from functools import cached_property, lru_cache, partial
from typing import TYPE_CHECKING, Final, Protocol

import trio

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.api.notices import with_notices
from akshi_mesh.api.operation import OWNER, Caller
from akshi_mesh.api.shapes import JournalInfo, JournalShare, PeerGap, PeerRemoval
from akshi_mesh.config.model import JournalConfig, Scope
from akshi_mesh.context.providers.agents import Encoder
from akshi_mesh.context.trusted_nodes import TrustedNodes, as_grantee
from akshi_mesh.features.journal import declined
from akshi_mesh.features.journal.notes import (
    read_only_notice,
    refusal_notes,
    shared_notes,
)
from akshi_mesh.features.journal.operations import (
    AppendedEntry,
    DroppedJournal,
    EntryPage,
    FileSource,
    Note,
    RefetchedJournal,
)
from akshi_mesh.features.journal.read_only import ReadOnlyJournals
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.journal.record_use import (
    has_used_records,
    holds_records,
)
from akshi_mesh.features.journal.search import JournalSearch, SearchResult
from akshi_mesh.features.journal.shares import shares_by_journal
from akshi_mesh.features.journal.sharing import JournalSharing
from akshi_mesh.features.journal.tables import TABLES
from akshi_mesh.features.journal.unshared import UnsharedJournals
from akshi_mesh.features.journal.unshown import RefusedAuthors, removal_notices, stopped_notices
from akshi_mesh.process.machine_clock import now
from identity.files import load_trust
from identity.keys import Did
from identity.trust import TrustStore
from sandbox.formats.journal_search import FindEntries
from sync.clock import Moment
from sync.embeddings import HashingEmbedder
from sync.journal.entry import check_name
from sync.journal.quota import QUOTA_MB_DEFAULT
from sync.journal.redaction import NO_REDACTION, Redaction
from sync.journal.tables.lookups import has_journal_tables
from sync.journal.view import JournalView
from sync.search import WHOLE, Part, SearchIndex
from sync.storage.database import MEMORY, Database
from sync.tag_index import TagIndex

if TYPE_CHECKING:
    from akshi_mesh.context.stopped_node import StoppedNode
    from akshi_mesh.features.journal.decisions import DifferenceDecisions
    from akshi_mesh.features.journal.delivery import JournalDelivery
    from akshi_mesh.features.journal.erasing import JournalEraser
    from akshi_mesh.features.journal.following import JournalFollowers
    from akshi_mesh.features.journal.gaps import JournalGaps
    from akshi_mesh.features.journal.handover import JournalHandover
    from akshi_mesh.features.journal.keepers import Keepers
    from akshi_mesh.features.journal.moves import NodeMover
    from akshi_mesh.features.journal.positions import TreePositions
    from akshi_mesh.features.journal.removal import WriterRemover
    from akshi_mesh.features.journal.retention import JournalTrimmer
    from akshi_mesh.features.journal.reviews import ErasureReviews
    from akshi_mesh.features.journal.suspensions import Suspensions
    from akshi_mesh.features.journal.writes import JournalWrites, NewEntry, Written
    from sync.engine import SyncEngine

SAME_MS: Final = 60_000  # search cache lifetime; future-dated entries may become due


class EntryFiles(Protocol):
    """What this feature needs from `files`, which extends it and so may not be imported here."""

    def append(
        self,
        caller: Caller,
        journal: str,
        entry: NewEntry,
        *,
        sources: Sequence[FileSource],
        key: str | None,
    ) -> Written:
        """Write a plain entry with the caller's uploads."""


@dataclass(eq=False, repr=False)
class JournalService:
    """The service for journals. Operations that read many entries run in a thread."""

    database: Database  # the node's database, with `TABLES`
    journal_search: JournalSearch
    journals: Sequence[JournalConfig]
    _: KW_ONLY
    network: str
    clock: Callable[[], Moment]
    name_of: Callable[[bytes], str]  # returns the name of a node, in any thread
    trusted: Callable[[], TrustStore] = TrustStore  # returns the trust file
    keepers: Keepers | None = None  # None if the node is stopped
    mesh: SyncEngine | None = None  # the engine of a running node, which writes entries
    trust: TrustedNodes | None = None  # None if the node is stopped
    trimmer: JournalTrimmer | None = None  # None if the node is stopped
    gaps: JournalGaps | None = None  # None if the node is stopped
    followers: JournalFollowers | None = None  # None if the node is stopped
    read_only: ReadOnlyJournals | None = None  # None if the node is stopped
    encoder: Encoder | None = None
    quota_mb: int = QUOTA_MB_DEFAULT
    started_s: float | None = None  # by the monotonic clock
    owner_redaction: Callable[[], Redaction] = lambda: NO_REDACTION
    # Returns the notices for a read of a journal: the entries that only its peers show.
    read_notices: Callable[[str], list[Note]] = lambda _journal: []
    is_granted: Callable[[str], bool] = lambda _: False  # whether an agent may use a journal
    unshared: UnsharedJournals | None = None  # None if the node is stopped
    sharing: JournalSharing = field(init=False)  # only set on a running node
    positions: TreePositions = field(init=False)  # only set on a running node
    suspensions: Suspensions = field(init=False)  # only set on a running node
    device_name: Callable[[bytes], str | None] = field(init=False)  # only set on a running node
    eraser: JournalEraser = field(init=False)  # only set on a running node
    decisions: DifferenceDecisions = field(init=False)  # only set on a running node
    build_delivery: Callable[[], JournalDelivery] = field(init=False)  # likewise
    files: EntryFiles = field(init=False)  # set by the feature `files`, on a running node
    _last_search: tuple[object, SearchResult] = field(
        default=(None, SearchResult([], 0)), init=False
    )
    _turns: dict[str, trio.Lock] = field(default_factory=dict, init=False)  # by client

    def __post_init__(self) -> None:
        self.journal_search.configure(self.journals)

    def scopes(self) -> Mapping[str, Scope | None]:
        return {journal.name: journal.scope for journal in self.journals}

    def reader(self) -> JournalReader:
        """Return a reader that uses the database connection of the event loop."""
        return self._reader(self.database, self.clock().wall_ms, self.journal_search.redaction())

    def redaction_for(self, caller: Caller) -> Redaction:
        """Return the redaction that the API applies to its responses to `caller`."""
        return self.owner_redaction() if caller.client is None else self.redaction_for_others()

    def redaction_for_others(self) -> Redaction:
        return self.journal_search.redaction()

    def _reader(self, database: Database, now_ms: int, redaction: Redaction) -> JournalReader:
        return JournalReader(
            database,
            network=self.network,
            scopes=self.scopes(),
            now_ms=now_ms,
            name_of=self.name_of,
            fleets=self.trusted().fleets,
            redaction=redaction,
        )

    def _peer_name(self, peer: bytes) -> str:
        return self.trust.name_of(peer) if self.trust else self.name_of(peer)

    def turn_of(self, client: str | None) -> AbstractAsyncContextManager[None]:
        """Return a lock that limits the API client `client` to one journal read at a time.

        Reads run in threads, where the event loop cannot share time fairly between clients. For the
        owner (`client` is None), return a context manager that does nothing.
        """
        return nullcontext() if client is None else self._turns.setdefault(client, trio.Lock())

    async def ask[AnswerT](self, question: Callable[[JournalReader], AnswerT]) -> AnswerT:
        """Run the query function `question` in a thread with its own database connection."""
        now_ms = self.clock().wall_ms  # read here, since the clock needs the event loop
        redaction = self.journal_search.redaction()

        def answer() -> AnswerT:
            with closing(self.database.reader()) as database:
                return question(self._reader(database, now_ms, redaction))

        return await trio.to_thread.run_sync(answer)

    def listed(self, also: str = "") -> list[JournalInfo]:
        """Return the journals of this node, and the undeclined offers of connected peers.

        The journal `also` is listed even if it is empty and unshared, if runtime.toml names it.
        """
        found = {info["name"]: info for info in self.reader().journals()}
        if also in self.scopes() or (also and self.is_granted(also)):
            found.setdefault(also, self._empty(also))
        for name, shares in self.shares().items():
            found.setdefault(name, self._empty(name))["shares"] = shares
        announced = self.mesh.journals.peers.announced() if self.mesh else {}
        for peer, (mine, theirs) in sorted(announced.items()):
            offered = set(theirs).difference(mine)
            hidden = offered & declined.of_peer(self.database, peer) if offered else set()
            for name in set(theirs) - hidden:
                info = found.setdefault(name, self._empty(name))
                info["shared_with" if name in mine else "offered_by"].append(self._peer_name(peer))
            for name in self.read_only_offers(peer) if offered else ():
                found[name].setdefault("read_only_from", []).append(self._peer_name(peer))
        for peer in sorted({*announced, *(entry.public_key for entry in self.trusted())}):
            for name in self.mesh.journals.peers.ended(peer) if self.mesh else ():
                info = found.setdefault(name, self._empty(name))
                info.setdefault("ended_by", []).append(self._peer_name(peer))
        for config in self.journals:
            if config.scope == "local" and config.name in found:
                found[config.name]["is_kept_local"] = True
            if self.gaps and config.name in found and (warnings := [*self.gaps.warnings(config)]):
                found[config.name]["warnings"] = warnings
        return [found[name] for name in sorted(found)]

    def is_shared(self, journal: str) -> bool:
        """Return whether `journal` is meant to reach other nodes, connected or not."""
        return self.scopes().get(journal) == "mesh" or journal in self.shares()

    def is_read_only(self, journal: str) -> bool:
        """Return whether `journal` has peers, and all of them have declared this node a reader."""
        return bool(self.read_only and self.read_only.sharers(journal))

    def check_write(self, journal: str, *, is_patch: bool = False) -> None:
        if self.read_only:
            self.read_only.check_write(journal, is_patch=is_patch)

    def open_removal(self, peer: bytes) -> PeerRemoval | None:
        return self.suspensions.open_removal(peer)

    def open_offers(self, peer: bytes) -> list[str]:
        return self.sharing.open_offers(peer)

    def read_only_offers(self, peer: bytes) -> list[str]:
        return self.sharing.read_only_offers(peer)

    def adopt_terms(
        self, journal: str, peer: bytes, *, follows: bool, own_writers: bool, keep_erased: bool
    ) -> str:
        return self.sharing.adopt_terms(
            journal, peer, follows=follows, own_writers=own_writers, keep_erased=keep_erased
        )

    def shares(self) -> dict[str, list[JournalShare]]:
        return shares_by_journal(
            self.trusted(),
            self.trust.honoured_grants() if self.trust else (),
            scopes=self.scopes(),
            now_ms=self.trust.now_ms() if self.trust else self.clock().wall_ms,
            name_of=self._peer_name,
        )

    def _empty(self, name: str) -> JournalInfo:
        return {
            "name": name,
            "scope": self.scopes().get(name) or "local",
            "shares": [],
            "shared_with": [],
            "offered_by": [],
            "entries": 0,
            "logs": 0,
            "frozen": 0,
        }

    async def why(self, nonce: bytes) -> list[dict[str, object]]:
        """Return diagnostic details for the entries with this ID, including hidden ones."""
        places = await self.journal_search.places(nonce)
        return JournalView(self.database).why(places, now_ms=self.clock().wall_ms)

    def gaps_with(self, peer: bytes) -> list[PeerGap]:
        return self.gaps.with_peer(peer) if self.gaps else []

    def remarks_on(self, peer: bytes) -> list[str]:
        if self.gaps is None:
            return []
        return [*self.gaps.differences.remarks(peer), *self.positions.remarks(peer)]

    def is_removed(self, node: bytes) -> bool:
        assert self.mesh is not None, "the node runs"
        trees = self.mesh.journals.trees
        return any(trees.is_removed(journal, node) for journal in trees.journals_of(node))

    def has_used_records(self, journal: str) -> bool:
        return has_used_records(self.database, journal)

    def may_share(self, journal: str) -> bool:
        return self.sharing.may_share(journal)

    async def set_files(self, journal: str, files: str) -> None:
        await self.sharing.write_settings(journal, {"files": files})

    def _require(self, journal: str) -> None:
        if journal not in JournalView(self.database).journals():
            raise NotFound(f"journal {journal[:64]!r} not found", hint="akshi-node journal list")

    def acknowledge(self, journal: str, *, other_writers: bool = False, undo: bool = False) -> str:
        assert self.mesh is not None, "the node runs"
        is_announced = any(
            journal in mine for mine, _ in self.mesh.journals.peers.announced().values()
        )
        if not (is_announced or self.is_shared(journal)):  # it may have no entry here yet
            self._require(journal)
        if undo:
            return self.decisions.undo(journal)
        if other_writers:
            return self.decisions.leave_out_other_writers(journal)
        if self.acknowledge_notes(journal):
            return f"{journal}: acknowledged as a journal that stays on this node"
        return self.decisions.acknowledge(journal)

    def backlogs(self, journal: str) -> dict[str, int]:
        assert self.mesh is not None, "the node runs"
        consumers = self.mesh.journals.consumers
        backlogs = {}
        for consumer in consumers.all():
            count = consumers.handled.backlog(consumer.name) + consumers.aside.count(consumer.name)
            if count and consumer.journal == journal:
                backlogs[consumer.schedule] = count
        return backlogs

    async def drop(self, journal: str) -> DroppedJournal:
        """Remove all entries of `journal` from this node. Raises NotFound if it is unknown."""
        assert self.trimmer is not None, "the node runs"
        self._require(journal)
        backlogs = self.backlogs(journal)
        entries = await self.trimmer.drop(journal)
        self.journal_search.wake()
        peers = (info["shared_with"] for info in self.listed() if info["name"] == journal)
        return DroppedJournal(journal, entries, tuple(next(peers, ())), backlogs)

    async def refetch(self, journal: str) -> RefetchedJournal:
        """Fetch the entries that `journal` lacks. Raises NotFound, or Denied if it is local."""
        assert self.trimmer is not None, "the node runs"
        self._require(journal)
        if not self.is_shared(journal):
            why = f"could not refetch {journal!r}: it is not shared with any peer"
            raise Denied(why, hint=f"akshi-node journal accept {journal}")
        await self.fetch_from_keepers(journal)  # connects to a keeper
        entries, missing = await self.trimmer.refetch(journal)
        limits = self.trimmer.journals()
        keep = next((config.keep for config in limits if config.name == journal), None)
        return RefetchedJournal(journal, entries, missing, str(keep or ""))

    @cached_property
    def writes(self) -> JournalWrites:
        from akshi_mesh.features.journal.writes import JournalWrites  # loads the engines

        assert self.mesh is not None, "the node runs"
        return JournalWrites(
            self.database,
            self.mesh,
            lambda: self.clock(),
            self.quota_mb,
            self.started_s,
            check_write=self.check_write,
        )

    @cached_property
    def reviews(self) -> ErasureReviews:
        from akshi_mesh.features.journal.reviews import ErasureReviews  # loads the engines

        return ErasureReviews(self)

    @cached_property
    def remover(self) -> WriterRemover:
        from akshi_mesh.features.journal.removal import WriterRemover  # loads the engines

        return WriterRemover(self)

    @cached_property
    def handover(self) -> JournalHandover:
        from akshi_mesh.features.journal.handover import JournalHandover  # loads the engines

        return JournalHandover(self.sharing)

    @cached_property
    def moves(self) -> NodeMover:
        from akshi_mesh.features.journal.moves import NodeMover  # loads the engines

        return NodeMover(self)

    @cached_property
    def delivery(self) -> JournalDelivery:
        return self.build_delivery()

    def append(
        self,
        journal: str,
        text: str,
        *,
        tag: str,
        caller: Caller = OWNER,
        key: str | None = None,
        files: Sequence[FileSource] = (),
    ) -> AppendedEntry:
        """Write one entry as this node. The node must be running."""
        from akshi_mesh.features.journal.writes import NewEntry

        if files:
            entry = NewEntry(tag, text)
            written = self.files.append(caller, journal, entry, sources=files, key=key)
        else:
            written = self.append_batch(journal, [text], tag=tag, caller=caller, key=key)
        return self.reader().appended(journal, written.places[0])

    def append_batch(
        self,
        journal: str,
        texts: Sequence[str],
        *,
        tag: str,
        caller: Caller = OWNER,
        key: str | None = None,
        finished_key: str | None = None,
    ) -> Written:
        """Write entries as this node in one transaction."""
        from akshi_mesh.features.journal.writes import NewEntry

        entries = [NewEntry(tag, text) for text in texts]
        request = [tag, texts]
        return self.writes.append(
            caller,
            check_name(journal),
            entries,
            key=key,
            request=request,
            finished_key=finished_key,
        )

    async def read(
        self,
        journal: str,
        *,
        after: str | None,
        limit: int,
        since_ms: int = 0,
        tag: str = "*",
        latest: bool = False,
    ) -> EntryPage:
        """Return a page of entries; the last page has notes about missing ones."""
        behind = await self.fetch_from_keepers(journal)
        if latest:
            found = await self.journal_search.latest(
                journal, tag=tag, after=after or "", limit=limit, now_ms=self.clock().wall_ms
            )
            page = await self.ask(lambda reader: reader.page(journal, found, is_latest=True))
            page["entries"] = [entry for entry in page["entries"] if entry["at_ms"] >= since_ms]
        else:
            page = await self.ask(
                lambda reader: reader.read(
                    journal, after=after, limit=limit, since_ms=since_ms, tag=tag
                )
            )
        if page["after"] is None:
            is_empty = not (page["entries"] or after or since_ms) and tag == "*"
            page["notes"] += behind or self.shared_notes(journal, is_empty=is_empty)
        return with_notices(page, self.read_notices(journal))

    async def newest(
        self, journal: str, *, after: str | None, author: Did | None, limit: int
    ) -> EntryPage:
        """Return a page of entries, newest first. The first page has notes on missing entries."""
        behind = await self.fetch_from_keepers(journal) if after is None else []
        page = await self.ask(
            lambda reader: reader.newest(journal, after=after, author=author, limit=limit)
        )
        if after is None:
            page["notes"] += behind or self.shared_notes(journal, is_empty=not page["entries"])
        return with_notices(page, self.read_notices(journal))

    async def search(
        self,
        journal: str,
        wanted: FindEntries,
        *,
        depth: int | None = None,
        below: int | None = None,
        client: str | None = None,
    ) -> EntryPage:
        """Search `journal` for the query `wanted`, and return a page of entries.

        `depth` limits ranking to that many of the newest matches. `below` is a cursor for
        continuing with older ones. The other reads of `client` go on while the index catches up.
        """
        part = Part(
            below=WHOLE.below if below is None else below,
            depth=WHOLE.depth if depth is None else depth,
        )
        turn = self.turn_of(client)
        async with turn:
            behind = await self.fetch_from_keepers(journal) if below is None else []
        now_ms = self.clock().wall_ms
        # An open dashboard page polls, so cache the result. It only changes after a write, with
        # the secrets, or when a future-dated entry becomes due.
        secrets = self.journal_search.redaction().fingerprint
        cache_key = (journal, wanted, part, self.database.written, secrets, now_ms // SAME_MS)
        if self._last_search[0] != cache_key or self._last_search[1].waiting:
            result = await self.journal_search.find(
                journal, wanted, now_ms=now_ms, part=part, turn=turn
            )
            self._last_search = (cache_key, result)
        found = self._last_search[1]
        page = self.reader().found(journal, found)
        if holds_records(self.database, journal):
            page["notes"].append({"text": "this journal's records are not searched", "hint": ""})
        page["notes"] += behind or self.shared_notes(journal, is_empty=False)
        return with_notices(page, self.read_notices(journal))

    @contextmanager
    def noticing_write(self, caller: Caller, journal: str) -> Iterator[list[Note]]:
        """Yield a list, which has the notices for the write in the block once that has ended."""
        notices: list[Note] = []
        is_new = self.unshared is not None and not self.unshared.exists(journal)
        yield notices
        if self.unshared and is_new:
            notices += self.unshared.note_created(caller, journal)
        if self.is_read_only(journal):
            notices.append(read_only_notice(journal))

    def acknowledge_notes(self, journal: str) -> bool:
        """End the notes on refused authors. Return whether `status` had listed it as unshared."""
        assert self.mesh is not None, "the node runs"
        RefusedAuthors(self.mesh, journal).acknowledge()
        return self.unshared is not None and self.unshared.acknowledge(journal)

    async def fetch_from_keepers(self, journal: str) -> list[Note]:
        """Sync `journal` from a fleet member that stores it, if any. Return a note on failure."""
        error = await self.keepers.fetch(journal) if self.keepers else None
        if error is None:
            return []
        return [{"text": f"entries may be missing: {error}", "hint": error.hint or ""}]

    def may_have_records(self, journal: str) -> bool:
        is_empty = not JournalView(self.database).counts(journal)["entries"]
        return is_empty or holds_records(self.database, journal)

    async def wait_returned(self, journals: list[str]) -> str:
        from akshi_mesh.features.journal.returning import ReturningEntries  # loads the engines

        assert self.mesh is not None, "the node runs"
        return await ReturningEntries(self, self.mesh).wait(journals)

    def shared_notes(self, journal: str, *, is_empty: bool) -> list[Note]:
        """Explain why entries are missing, based on the state of connected peers."""
        if self.mesh is None:
            return []
        offering = self.mesh.journals.peers.offered(journal)
        is_mesh = self.scopes().get(journal) == "mesh" or any(
            journal in mine for mine, _ in self.mesh.journals.peers.announced().values()
        )
        if not is_mesh:
            offering = {
                peer: shares and journal not in declined.of_peer(self.database, peer)
                for peer, shares in offering.items()
            }
        is_offered = not is_mesh and any(offering.values())
        refusals = RefusedAuthors(self.mesh, journal)
        refused = refusals.to_report()
        trust = self.trust
        sharing = [peer for peer in offering if offering[peer]]
        relays = [peer for peer in sharing if trust and trust.covers(peer, "writers", journal)]
        readers = {
            node for node in refused.values() if trust and trust.covers(node, "reader", journal)
        }
        refusing = set(self.mesh.journals.peers.refusing(journal))
        read_only = refusal_notes(
            readers=sorted(map(self._peer_name, readers)),
            refusing=sorted(map(self._peer_name, refusing)),
        )
        may_add_relay = refused and len(sharing) == 1 and not relays and not refusals.has_former()
        gaps = self.gaps.removed(journal) if self.gaps else ()
        removed = [Note(text=gap["text"], hint=gap["hint"]) for gap in gaps]
        return (
            (removed if removed and self.is_shared(journal) else [])
            + read_only
            + shared_notes(
                journal,
                is_mesh=is_mesh,
                is_private=is_offered and bool(self.sharing.why_private(journal)),
                is_empty=is_empty and not (self.keepers and self.keepers.policy.keeps(journal)),
                refused={author: node for author, node in refused.items() if node not in readers},
                offering=offering,
                relay=self._peer_name(sharing[0]) if may_add_relay else "",
                former=refusals.former(refused),
                me=self._as_grantee(Did(self.mesh.me), offering),
                name_of=self._peer_name,
            )
        )

    def _as_grantee(self, me: Did, peers: Iterable[bytes]) -> str:
        """Return the arguments that identify this node in a `trust add` command on one of `peers`.

        This is the DID `me`, or `FLEET --tag TAG` if this node is a fleet member and has no trust
        entry for any of `peers`.
        """
        trust = self.trust
        return str(me) if not trust or any(map(trust.has_entry, peers)) else as_grantee(trust, me)


def build_offline(node: StoppedNode) -> JournalService:
    """Create the journal service for a stopped node. It does not compute embeddings."""
    database = node.database
    cache = node.home.cache_path
    if not has_journal_tables(database):
        # No node ever ran here. A reader must not create tables, so use an empty database.
        database = Database.open(MEMORY, schemas=TABLES)
    trusted = lru_cache(partial(load_trust, node.home.path))
    is_there = cache.is_dir() and not database.in_memory
    index = SearchIndex.at(cache if is_there else None, HashingEmbedder(), embeds=False)
    return JournalService(
        database,
        JournalSearch(database, index, TagIndex(cache if is_there else None)),
        node.config.journals,
        network=node.config.mesh.network,
        clock=now,
        name_of=lambda key: "self" if key == node.me else trusted().name_of(key),
        trusted=trusted,
        read_notices=lambda journal: [
            *removal_notices(database, trusted(), journal),
            *stopped_notices(database, lambda: node.trust, journal, node.name_of),
        ],
    )
