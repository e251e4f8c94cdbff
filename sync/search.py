"""Keyword and semantic search over journals, with the index in a separate file.

    node.db ──read──▶ `catch_up` ──write──▶ cache/search-N.db

`find_words` and `find_near` rank entries with the index, then check their visibility in node.db.
Search runs in threads and never locks the node's database. The index holds only derived data, so it
is rebuilt if it does not match. Removed entries are also deleted from it.

Each journal has its own full-text table. BM25 depends on word frequencies, so with a shared table
an agent's scores would leak words from other journals.

For the same reason, secrets are redacted before an entry is indexed. When the secrets change, each
journal is *screened*: the entries that contain one are indexed again. That is far cheaper than a
rebuild, which would embed every entry after each rotation.

An embedding costs several times as much as the entry's append, and most large journals are never
searched semantically. So a journal with more than `EAGER_ENTRIES` is embedded only after such a
search. No flag needs storing: if more entries than that are embedded, the journal was searched.
Keywords and IDs are always indexed.

sqlite-vec does an exact scan of a journal's embeddings (100,000 in 0.2 s on a busy machine). Only
embeddings from the same model are compared.
"""

import contextlib
import math
import re
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, Self

from identity.errors import NewerFormat
from sync.embeddings import Embedder, HashingEmbedder
from sync.errors import DatabaseDamaged, MalformedQuery, StoreStopped
from sync.journal.content import PATCH_MARK, content_of
from sync.journal.entry import NONCE_BYTES, Entry, is_erasures
from sync.journal.redaction import NO_REDACTION, Redaction
from sync.journal.view import JournalView, ViewedEntry
from sync.relevance import Relevance
from sync.storage.database import MEMORY, WAL_BYTES_KEPT, Database, Row

FORMAT: Final = 2  # each index format has its own file name
EAGER_ENTRIES: Final = 5_000  # the built-in embedder needs a few seconds for these
WORDS_MAX: Final = 32  # per query; the rest are ignored
_THOUSAND_LOGS_S: Final = 0.04  # several times as long as it takes to list them
_EXTRA_S_MAX: Final = 2.0
_SLICE: Final = 128  # entries removed per commit
# Entries added per commit. IDs are random, so a commit rewrites about one page for each of them,
# until a commit has more entries than the table has pages.
_ADDED: Final = 2_048
_READ_BYTES_MAX: Final = 1 << 20  # bounds the time of one commit if entries are large
_EMBEDDED: Final = 16  # entries that a trained model embeds per commit
_HASHED: Final = 64  # the same for the built-in embedder, which takes about 10 ms for them
_SPARE: Final = 64  # extra results to fetch, because some may be hidden entries
_SEQ_BITS: Final = 40  # a row ID packs a log's row number and a sequence number
_SEQ_MAX: Final = (1 << _SEQ_BITS) - 1
_WORD: Final = re.compile(r"\w+")
_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS logs (
        id INTEGER PRIMARY KEY, key BLOB NOT NULL, words INTEGER NOT NULL, vectors INTEGER NOT NULL
    ) STRICT""",
    """CREATE TABLE IF NOT EXISTS ids (
        nonce BLOB NOT NULL, log INTEGER NOT NULL, seq INTEGER NOT NULL,
        PRIMARY KEY (nonce, log, seq)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS vectors (
        journal INTEGER NOT NULL, log INTEGER NOT NULL, seq INTEGER NOT NULL, vector BLOB NOT NULL,
        PRIMARY KEY (journal, log, seq)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS ids_place ON ids (log, seq)",
    # The values of these `journal_logs` columns when the index last processed them.
    """CREATE TABLE IF NOT EXISTS holes (
        log INTEGER PRIMARY KEY, removed INTEGER NOT NULL, filled INTEGER NOT NULL
    ) STRICT""",
    "CREATE TABLE IF NOT EXISTS model (name TEXT NOT NULL) STRICT",
    "CREATE TABLE IF NOT EXISTS redaction (fingerprint TEXT NOT NULL) STRICT",
    # The journals that have yet to be screened, each from the entry `seq` of the log `log` on.
    """CREATE TABLE IF NOT EXISTS unscreened (
        journal INTEGER PRIMARY KEY, log INTEGER NOT NULL, seq INTEGER NOT NULL
    ) STRICT""",
)


@dataclass(frozen=True, slots=True)
class SearchHit:
    """An entry that matches a query; a higher score is a better match."""

    score: float
    seen: ViewedEntry


@dataclass(frozen=True, slots=True)
class Part:
    """Limits a search query to one slice of the index, to bound its running time.

    The query examines at most `depth` matches, going backward from the row ID `below` (exclusive).
    """

    below: int = (1 << 62) - 1  # upper bound on the row ID
    depth: int = -1  # -1 means no limit


@dataclass(frozen=True, slots=True)
class Ranking:
    """The best search hits in one slice of the index.

    If `after` is set, pass it as `Part.below` to search the next slice.
    """

    hits: list[SearchHit]
    after: int | None = None


WHOLE: Final = Part()


@dataclass(slots=True)
class _Log:
    """How many of a log's entries have been indexed for keywords and for embeddings."""

    key: bytes
    words: int = 0
    vectors: int = 0


class _IndexDiscarded(StoreStopped):
    hint = "try again; the node is rebuilding it"


class SearchIndex:
    """The search index of one node. Every method blocks: call it in a thread."""

    def __init__(self, path: str, embedder: Embedder, *, embeds: bool = True) -> None:
        """Open the index at `path`. If `embeds` is false, no new entries are embedded."""
        self.skipped: Collection[str] = ()  # the journals whose entries are not indexed
        self.embeds = embeds
        self.redaction = NO_REDACTION  # may be replaced at any time
        self._applied = NO_REDACTION  # the redaction of the thread that updates the index
        self._screened: set[tuple[str, str]] = set()  # fingerprints and journals
        self._path = path
        self._embedder = embedder
        self._feeding = threading.Lock()  # only one thread updates the index at a time
        self._opening = threading.Lock()
        self._db: Database | None = None
        self._logs: dict[int, _Log] = {}
        self._model: str | None = None  # the model of the stored embeddings
        self._journals: set[int] = set()  # journals that have a full-text table
        self._searched: set[int] = set()  # journals that are embedded whatever their size
        self._filled: dict[int, int] = {}  # the column `filled` of `holes`, by log
        self._erased: dict[int, list[int]] = {}  # what each journal had lost at the last `erase`

    @classmethod
    def at(cls, cache: Path | None, embedder: Embedder, *, embeds: bool = True) -> Self:
        """Return the index in the directory `cache`, or one in memory if that is None."""
        if cache is None:
            return cls(MEMORY, embedder, embeds=embeds)
        path = cache / f"search-{FORMAT}.db"
        _adopt(cache / "search-1.db", path)
        return cls(str(path), embedder, embeds=embeds)

    # --- feeding --------------------------------------------------------------------------------

    def catch_up(
        self, source: Database, *, budget_s: float, only: str = "", embeds: bool = True
    ) -> bool:
        """Add new journal entries from the database `source` to the index, for about `budget_s`.

        `only` names the one journal to index. If `embeds` is false, no embeddings are computed.

        Returns:
            True if all entries are indexed. False if more remain or another thread is indexing.

        Raises:
            StoreError: `source` cannot be read.
        """
        until_s = time.monotonic() + budget_s
        if not self._feeding.acquire(timeout=budget_s):
            return False
        try:
            is_done = self._feed(source, until_s, only, embeds and self.embeds)
            if self._db is not None and self._db.log_bytes > WAL_BYTES_KEPT:
                self._db.checkpoint(is_idle=True)  # this thread is the only writer
            return is_done
        except (DatabaseDamaged, NewerFormat) as failure:
            # The error is about `source`, not about the index.
            if Path(failure.path).name != Path(self._path).name:
                raise
            self._reset()
            return False
        finally:
            self._feeding.release()

    def erase(self, source: Database) -> bool:
        """Delete every trace of removed and erased entries from the index's files.

        Return False if a search is still reading the old pages. Raises StoreError.
        """
        rows = source.rows(
            "SELECT journal, sum(removed_bytes), sum(erased) FROM journal_logs"
            " WHERE removed OR erased GROUP BY journal"
        )
        removed = {journal: totals for journal, *totals in rows}
        if removed == self._erased:
            return True
        with contextlib.suppress(_IndexDiscarded), self._discarded_if_damaged(), self._feeding:
            database = self._opened()
            self._follow_holes(database, source, math.inf)
            for journal, totals in removed.items():
                if totals == self._erased.get(journal):
                    continue
                self._forget_erased(database, source, journal)
                table = f"words_{journal}"
                if database.has_table(table):
                    drop_deleted_words(database, table)
            if not database.empty_log():
                return False
        self._erased = removed
        return True

    def _feed(self, source: Database, until_s: float, only: str, embeds: bool) -> bool:
        database = self._opened()
        self._apply_redaction(database, source)
        rows = source.rows(
            "SELECT l.id, l.key, l.journal, l.size, n.name FROM journal_logs l"
            " JOIN journal_names n ON n.id = l.journal WHERE ?1 IN ('', n.name) ORDER BY l.id",
            (only,),
        )
        # Listing thousands of logs uses up a short budget, and each call would then index only one.
        until_s += min(len(rows) // 1_000 * _THOUSAND_LOGS_S, _EXTRA_S_MAX)
        if any(log in self._logs and self._logs[log].key != key for log, key, *_ in rows):
            self._reset()  # the index belongs to another database
            return False
        if not self._follow_holes(database, source, until_s):
            return False
        if embeds:
            self._choose_model(database)
        # Index all keywords first, because an embedding costs at least three times as much.
        to_embed = self._logs_to_embed(rows) if embeds else []
        for add, logs in ((self._add_words, rows), (self._add_vectors, to_embed)):
            for log, key, journal, size, name in logs:
                if name in self.skipped or is_erasures(name):
                    continue
                known = self._logs.setdefault(log, _Log(key))
                while add(database, source, log, journal, known, size):
                    if time.monotonic() >= until_s:
                        return False
        if only:  # a search screens its own journal
            return True
        for (journal,) in database.rows("SELECT journal FROM unscreened"):
            while self._screen_some(database, source, journal):
                if time.monotonic() >= until_s:
                    return False
            return False  # the next call adds the entries that were unindexed
        return True

    def want_embeddings(self, source: Database, journal: str) -> None:
        """Embed `journal` from now on, whatever its size. Call this before a semantic search."""
        self._searched.add(_number(source, journal))

    def _logs_to_embed(self, logs: list[Row]) -> list[Row]:
        """Return those of `_feed`'s logs whose journal is small, or was searched semantically."""
        sizes = Counter[int]()
        embedded = Counter[int]()
        for log, _, journal, size, _ in logs:
            sizes[journal] += size
            embedded[journal] += self._logs[log].vectors if log in self._logs else 0
        self._searched.update(journal for journal in sizes if embedded[journal] > EAGER_ENTRIES)
        wanted = self._searched | {journal for journal in sizes if sizes[journal] <= EAGER_ENTRIES}
        return [log for log in logs if log[2] in wanted]

    def screen(self, source: Database, journal: str) -> None:
        """Unindex the entries of `journal` that contain a secret. Call this before a search.

        Dropping such entries from the results would not do, because they also affect the scores
        of other entries. If `source` is interrupted, the next call continues.
        """
        fingerprint = self.redaction.fingerprint
        if not fingerprint or (fingerprint, journal) in self._screened:
            return
        with self._discarded_if_damaged(), self._feeding:
            database = self._opened()
            self._apply_redaction(database, source)
            while self._screen_some(database, source, _number(source, journal)):
                pass
            if _number(source, journal):  # callers choose the names, so remember only real ones
                self._screened.add((self._applied.fingerprint, journal))

    def _apply_redaction(self, database: Database, source: Database) -> None:
        """Index with the current redaction from now on. If it is new, all needs screening."""
        self._applied = self.redaction
        fingerprint = self._applied.fingerprint
        if (database.value("SELECT fingerprint FROM redaction") or "") == fingerprint:
            return
        self._screened = set()
        journals = source.rows("SELECT id FROM journal_names") if fingerprint and self._logs else []
        with database.transaction():
            database.execute("DELETE FROM redaction")
            database.execute("INSERT INTO redaction VALUES (?)", (fingerprint,))
            database.execute("DELETE FROM unscreened")
            for journal in journals:
                database.execute("INSERT INTO unscreened VALUES (?, 0, 0)", journal)

    def _screen_some(self, database: Database, source: Database, journal: int) -> bool:
        """Screen the next entries of a journal. Return False if there are none."""
        place = database.row("SELECT log, seq FROM unscreened WHERE journal = ?", (journal,))
        if place is None:
            return False
        sql = "SELECT id, size FROM journal_logs WHERE +journal = ? AND id >= ? ORDER BY id LIMIT 1"
        log, size = source.row(sql, (journal, place[0])) or (None, 0)
        if log is None:
            with database.transaction():
                database.execute("DELETE FROM unscreened WHERE journal = ?", (journal,))
            return False
        start = place[1] if log == place[0] else 0
        known = self._logs.get(log)
        entries, end = _entries(
            source, log, range(start, size if known else 0), _ADDED, lambda *_: []
        )
        # An encoded entry contains its tag and its text, so a batch needs only one search.
        texts = {seq: data.decode("latin-1") for seq, data in entries}
        if known and self._applied.finds_in_text("\n".join(texts.values())):
            for seq in (seq for seq, text in texts.items() if self._applied.finds_in_text(text)):
                known.words = min(known.words, seq)
                known.vectors = min(known.vectors, seq)
                with database.transaction():
                    self._note(database, log, known.key, known.words, known.vectors)
                while self._forget(database, source, log, journal, range(seq, seq + 1)):
                    pass
        place = (log, end) if known and end < size else (log + 1, 0)
        with database.transaction():
            database.execute("REPLACE INTO unscreened VALUES (?, ?, ?)", (journal, *place))
        return True

    def _follow_holes(self, database: Database, source: Database, until_s: float) -> bool:
        """Update the index for journal entries that were removed, or that arrived out of order.

        Return False on timeout.
        """
        seen = {log: rest for log, *rest in database.rows("SELECT * FROM holes")}
        for log, journal, *now in source.rows(
            "SELECT id, journal, removed, filled FROM journal_logs WHERE removed OR filled"
        ):
            before = seen.get(log, [0, 0])
            if now == before:
                continue
            while self._forget(database, source, log, journal, range(now[0])):
                if time.monotonic() >= until_s:
                    return False
            with database.transaction():
                if now[1] != before[1] and log in self._logs:
                    self._logs[log].words = self._logs[log].vectors = 0
                    self._note(database, log, self._logs[log].key, 0, 0)
                database.execute("INSERT OR REPLACE INTO holes VALUES (?, ?, ?)", (log, *now))
            self._filled[log] = now[1]
            if time.monotonic() >= until_s:
                return False
        return True

    def _forget_erased(self, database: Database, source: Database, journal: int) -> None:
        is_indexed = (
            "SELECT 1 FROM ids WHERE log = ?1 AND seq = ?2 UNION ALL"
            " SELECT 1 FROM vectors WHERE journal = ?3 AND log = ?1 AND seq = ?2"
        )
        for log, seq in source.rows(
            "SELECT log, seq FROM journal_tombstones WHERE is_erased"
            " AND log IN (SELECT id FROM journal_logs WHERE journal = ?)",
            (journal,),
        ):
            while database.rows(is_indexed, (log, seq, journal)):
                self._forget(database, source, log, journal, range(seq, seq + 1))

    def _forget(
        self, database: Database, source: Database, log: int, journal: int, span: range
    ) -> bool:
        """Unindex one batch of a log's entries in `span`. Return False if none remain."""
        table = f"words_{journal}"
        sql = "SELECT seq FROM ids WHERE log = ? AND seq >= ? AND seq < ? ORDER BY seq LIMIT ?"
        seqs = [seq for (seq,) in database.rows(sql, (log, span.start, span.stop, _SLICE))]
        form = database.value("SELECT sql FROM sqlite_schema WHERE name = ?", (table,)) or ""
        is_empty = not source.value("SELECT 1 FROM journal_entries WHERE journal = ?", (journal,))
        # FTS5 keeps a deleted row's words until it merges, and older tables cannot delete rows at
        # all. So drop the whole table if it is old or the journal is now empty.
        is_dropped = bool(seqs) and (is_empty or "contentless_delete" not in form)
        with database.transaction():
            if is_dropped:
                database.execute(f"DROP TABLE IF EXISTS {table}")
                self._journals.discard(journal)
                sql = "SELECT id FROM journal_logs WHERE journal = ?"
                for (other,) in source.rows(sql, (journal,)):
                    database.execute("DELETE FROM ids WHERE log = ?", (other,))
                    database.execute("UPDATE logs SET words = 0 WHERE id = ?", (other,))
                    self._logs.get(other, _Log(b"")).words = 0
                return True
            for seq in seqs:
                row_id = log << _SEQ_BITS | seq
                database.execute(f"DELETE FROM {table} WHERE rowid = ?", (row_id,))  # noqa: S608
            done = (log, span.start, seqs[-1] + 1 if seqs else span.stop)
            database.execute("DELETE FROM ids WHERE log = ? AND seq >= ? AND seq < ?", done)
            sql = "DELETE FROM vectors WHERE journal = ? AND log = ? AND seq >= ? AND seq < ?"
            database.execute(sql, (journal, *done))
        return bool(seqs)

    def _add_words(  # noqa: PLR0917 - as `_add_vectors`
        self, database: Database, source: Database, log: int, journal: int, known: _Log, size: int
    ) -> bool:
        """Add a log's next entries to the keyword index. Return False if there are none."""
        if size <= known.words:
            return False
        sql = "SELECT seq FROM ids WHERE log = ? AND seq >= ? AND seq < ?"
        entries, end = _entries(
            source,
            log,
            range(known.words, size),
            _ADDED,
            lambda *span: database.rows(sql, (log, *span)),
        )
        with database.transaction():
            if journal not in self._journals:
                database.execute(
                    f"CREATE VIRTUAL TABLE IF NOT EXISTS words_{journal}"
                    " USING fts5(tag, text, content='', contentless_delete=1)"
                )
            for seq, tag, text in _searchable(entries, self._applied):
                database.execute(
                    f"INSERT INTO words_{journal} (rowid, tag, text) VALUES (?, ?, ?)",  # noqa: S608
                    (log << _SEQ_BITS | seq, tag, text),
                )
            for seq, data in entries:
                row = (Entry.nonce_of(data), log, seq)
                database.execute("INSERT OR IGNORE INTO ids VALUES (?, ?, ?)", row)
            self._note(database, log, known.key, end, known.vectors)
        self._journals.add(journal)
        known.words = end
        return True

    def _add_vectors(  # noqa: PLR0917 - as `_add_words`
        self, database: Database, source: Database, log: int, journal: int, known: _Log, size: int
    ) -> bool:
        """Embed the next entries of a log; return False if there are none."""
        if size <= known.vectors:
            return False
        sql = "SELECT seq FROM vectors WHERE journal = ? AND log = ? AND seq >= ? AND seq < ?"
        entries, end = _entries(
            source,
            log,
            range(known.vectors, size),
            _HASHED if isinstance(self._embedder, HashingEmbedder) else _EMBEDDED,
            lambda *span: database.rows(sql, (journal, log, *span)),
        )
        texts = {seq: f"{tag} {text}" for seq, tag, text in _searchable(entries, self._applied)}
        vectors = self._embedder.embed(list(texts.values())) if texts else []
        with database.transaction():
            for seq, vector in zip(texts, vectors, strict=True):
                row = (journal, log, seq, vector)
                database.execute("INSERT OR REPLACE INTO vectors VALUES (?, ?, ?, ?)", row)
            self._note(database, log, known.key, known.words, end)
        known.vectors = end
        return True

    @staticmethod
    def _note(database: Database, log: int, key: bytes, words: int, vectors: int) -> None:
        row = (log, key, words, vectors)
        database.execute("INSERT OR REPLACE INTO logs VALUES (?, ?, ?, ?)", row)

    def _choose_model(self, database: Database) -> None:
        """Delete the stored embeddings if they came from a different model."""
        if self._model == self._embedder.model:
            return
        with database.transaction():
            for statement in ("DELETE FROM model", "DELETE FROM vectors"):
                database.execute(statement)
            database.execute("UPDATE logs SET vectors = 0")
            database.execute("INSERT INTO model VALUES (?)", (self._embedder.model,))
        for known in self._logs.values():
            known.vectors = 0
        self._model = self._embedder.model

    # --- finding --------------------------------------------------------------------------------

    def find_words(
        self,
        source: Database,
        journal: str,
        query: str,
        *,
        limit: int = 20,
        now_ms: int,
        part: Part = WHOLE,
    ) -> Ranking:
        """Return the entries that contain any word in `query`, ranked by BM25.

        Each match costs 1.7 µs, so pass `part` to bound the work for common words.

        Raises:
            MalformedQuery: The query contains no words.
        """
        words = _WORD.findall(query)[:WORDS_MAX]
        if not words:
            raise MalformedQuery(query)
        number = _number(source, journal)
        # Quote the words, so that FTS5 sees no operators in a query.
        matching = " OR ".join(f'"{word}"' for word in words)
        table = f"words_{number}"
        matches = f"FROM {table} WHERE {table} MATCH ? AND rowid < ? ORDER BY rowid DESC LIMIT"
        sql = (
            f"SELECT id >> {_SEQ_BITS}, id & {_SEQ_MAX}, -score"  # noqa: S608
            f" FROM (SELECT rowid AS id, bm25({table}) AS score {matches} ?)"
            " ORDER BY score LIMIT ?"
        )
        params = (matching, part.below)
        with self._reading(source) as index:
            if not index.has_table(table):
                return Ranking([])
            ranked = partial(index.rows, sql)
            hits = _best(source, ranked, (*params, part.depth), limit, now_ms)
            return Ranking(hits, _end(index, f"SELECT rowid {matches} 1 OFFSET ?", params, part))

    def find_near(
        self,
        source: Database,
        journal: str,
        query: str,
        *,
        limit: int = 20,
        now_ms: int,
        part: Part = WHOLE,
    ) -> Ranking:
        """Return the entries most similar to `query`, scored by positive cosine similarity.

        With the built-in embedder, an entry must also pass `Relevance`.

        Raises:
            StoreUnreadable: sqlite-vec is not installed.
        """
        (vector,) = self._embedder.embed([query])
        if not any(vector):
            return Ranking([])
        place = (
            "FROM vectors WHERE journal = ? AND (log, seq) < (?, ?)"
            " ORDER BY log DESC, seq DESC LIMIT"
        )
        score = "1 - vec_distance_cosine(vec_int8(vector), vec_int8(?)) AS score"
        sql = (
            f"SELECT log, seq, score FROM (SELECT log, seq, {score} {place} ?)"  # noqa: S608
            " WHERE score > 0 ORDER BY score DESC LIMIT ?"
        )
        params = (_number(source, journal), part.below >> _SEQ_BITS, part.below & _SEQ_MAX)
        with self._reading(source) as index:
            if index.value("SELECT name FROM model") != self._embedder.model:
                return Ranking([])
            index.load_vectors()
            ranked = partial(index.rows, sql)
            best = partial(_best, source, ranked, (vector, *params, part.depth), now_ms=now_ms)
            if isinstance(self._embedder, HashingEmbedder):
                # Only the best are tested. Otherwise an unrelated query would read every entry.
                hits = self._relevant(query, best(limit + _SPARE))[: max(0, limit)]
            else:
                hits = best(limit)
            last = f"SELECT log << {_SEQ_BITS} | seq {place} 1 OFFSET ?"
            return Ranking(hits, _end(index, last, params, part))

    def _relevant(self, query: str, hits: list[SearchHit]) -> list[SearchHit]:
        """Test the redacted text, because otherwise a hit would confirm a guess of a secret."""
        relevance = Relevance(query)
        return [
            hit
            for hit in hits
            if relevance.is_shared_by(" ".join(_shown(hit.seen.entry, self.redaction)))
        ]

    def places(self, source: Database, nonce: bytes) -> list[tuple[int, int]]:
        """Return (log row ID, sequence number) for each journal entry with ID `nonce`.

        Journals in `skipped` are scanned. In the others, only indexed entries are found.
        """
        with self._reading(source) as index:
            found = set(index.rows("SELECT log, seq FROM ids WHERE nonce = ?", (nonce,)))
        sql = (
            "SELECT log, seq, data FROM journal_entries"
            " WHERE log IN (SELECT id FROM journal_logs WHERE journal = ?) AND instr(data, ?)"
        )
        for journal in self.skipped if len(nonce) == NONCE_BYTES else ():
            rows = source.execute(sql, (_number(source, journal), nonce))
            found |= {(log, seq) for log, seq, data in rows if Entry.parse(data).nonce == nonce}
        return sorted(found)

    def waiting(self, source: Database, journal: str, *, embeds: bool) -> int:
        """Return the number of entries of a journal that are not indexed yet."""
        self._opened()
        sizes = source.rows(
            "SELECT id, size, size - missing, filled FROM journal_logs WHERE journal = ?",
            (_number(source, journal),),
        )
        if embeds and self._model != self._embedder.model:
            return sum(held for _, _, held, _ in sizes)
        known = ((size, held, self._logs.get(log, _Log(b""))) for log, size, held, _ in sizes)
        late: int = sum(
            min(held, max(0, filled - self._filled.get(log, 0))) for log, _, held, filled in sizes
        )
        new: int = sum(
            min(held, max(0, size - (min(log.words, log.vectors) if embeds else log.words)))
            for size, held, log in known
        )
        return late + new

    @contextlib.contextmanager
    def _reading(self, source: Database) -> Iterator[Database]:
        """Open a connection to the index that is interrupted whenever the database `source` is."""
        with self._discarded_if_damaged():
            with self._feeding if self._path == MEMORY else contextlib.nullcontext():
                index = self._opened().reader()
            index.stop_when(source.stops)
            with contextlib.closing(index):
                yield index

    @contextlib.contextmanager
    def _discarded_if_damaged(self) -> Iterator[None]:
        """Delete the index if the block finds it corrupt, because that must not stop the node."""
        try:
            yield
        except DatabaseDamaged as damage:
            if Path(damage.path).name != Path(self._path).name:
                raise
            with self._feeding:
                self._reset()
            raise _IndexDiscarded(self._path, "the index was corrupt") from damage

    # --- the file -------------------------------------------------------------------------------

    def _opened(self) -> Database:
        with self._opening:
            if self._db is None:
                self._db = Database.open(self._path, schemas=_SCHEMA, is_derived=True)
                rows = self._db.rows("SELECT id, key, words, vectors FROM logs")
                self._logs = {log: _Log(key, words, near) for log, key, words, near in rows}
                self._filled = dict(self._db.rows("SELECT log, filled FROM holes"))
                self._model = self._db.value("SELECT name FROM model")
            return self._db

    def _reset(self) -> None:
        """Delete the index; the next call creates a new one."""
        self.close()
        self._logs = {}
        self._journals = set()
        forget_index(Path(self._path))

    def close(self) -> None:
        if self._db is not None:
            self._db.close()
            self._db = None


def _adopt(former: Path, path: Path) -> None:
    """Turn an index of format 1 into the current one, so that no entry is embedded again.

    Format 2 only adds the tables for screening, which then redacts the old entries.
    """
    with contextlib.suppress(OSError):  # there is no such index, or the folder is read-only
        if not path.exists():
            # The log moves first, so that the next start completes an interrupted move.
            with contextlib.suppress(FileNotFoundError):
                Path(f"{former}-wal").replace(f"{path}-wal")
            former.replace(path)
        forget_index(former)  # erasures no longer reach it


def forget_index(path: Path) -> None:
    """Delete the index at `path`; the next search builds it again."""
    if str(path) != MEMORY:
        for suffix in ("", "-wal", "-shm"):
            path.with_name(path.name + suffix).unlink(missing_ok=True)


def _number(source: Database, journal: str) -> int:
    """Return a journal's row ID, or 0 if it has no logs."""
    found: int | None = source.value("SELECT id FROM journal_names WHERE name = ?", (journal,))
    return found or 0


def _entries(
    source: Database, log: int, seqs: range, limit: int, indexed: Callable[[int, int], list[Row]]
) -> tuple[list[tuple[int, bytes]], int]:
    """Return a log's next unindexed entries, and the sequence number to continue from.

    `seqs` is the range to scan. `indexed(start, end)` lists the numbers that are already indexed.
    """
    sql = "SELECT seq, data FROM journal_entries WHERE log = ? AND seq >= ? AND seq < ? ORDER BY 1"
    rows = []
    size_bytes = 0
    end = seqs.stop
    with contextlib.closing(source.execute(sql, (log, seqs.start, seqs.stop))) as cursor:
        for seq, data in cursor:
            rows.append((seq, data))
            size_bytes += len(data)
            if len(rows) == limit or size_bytes >= _READ_BYTES_MAX:
                end = seq + 1
                break
    done = {seq for (seq,) in indexed(seqs.start, end)}
    return [(seq, data) for seq, data in rows if seq not in done], end


def _searchable(
    entries: Iterable[tuple[int, bytes]], redaction: Redaction
) -> Iterator[tuple[int, str, str]]:
    """Yield the index and the redacted tag and text of each entry that is not a record's patch."""
    for seq, data in entries:
        if not Entry.field_of(data, "originator").endswith(PATCH_MARK):
            yield seq, *_shown(Entry.parse(data), redaction)


def _shown(entry: Entry, redaction: Redaction) -> tuple[str, str]:
    text = content_of(entry.originator, entry.tag, entry.text).text
    return redaction.text(entry.tag), redaction.text(text)


def _end(index: Database, last: str, params: Sequence[Any], part: Part) -> int | None:
    """Return the row ID at which a search continues after the slice `part`, or None at the end.

    `last` is the SQL query that finds the slice's last match.
    """
    return None if part.depth < 1 else index.value(last, (*params, part.depth - 1))


def _best(
    source: Database,
    ranked: Callable[[Sequence[Any]], list[Row]],
    params: Sequence[Any],
    limit: int,
    now_ms: int,
) -> list[SearchHit]:
    """Run the search query `ranked`, and return its top `limit` hits that are not hidden.

    Ties are broken by journal order.
    """
    limit = max(0, limit)
    view = JournalView(source)
    count = limit + _SPARE
    while True:
        rows = ranked((*params, count))
        found = [(score, view.at(log, seq, now_ms=now_ms)) for log, seq, score in rows]
        hits = [SearchHit(score, seen) for score, seen in found if seen is not None]
        if len(hits) >= limit or len(rows) < count:
            hits.sort(key=lambda hit: (-hit.score, hit.seen.place))
            return hits[:limit]
        count *= 8  # most results were hidden entries, so fetch more


def drop_deleted_words(database: Database, table: str) -> None:
    """Rewrite a full-text table without the words of its deleted rows."""
    # The first pass may only finish an incremental merge, which has already copied such words.
    for _ in range(2):
        with database.transaction():
            database.execute(f"INSERT INTO {table} ({table}) VALUES ('optimize')")  # noqa: S608
