"""The full-text index of the owner's conversations. Every method blocks: call it in a thread.

The index is derived from node.db, and lives in a file of its own, so that a turn never waits for
it. It stores only word stems, from the documents agent's tokenizer. Deleted rows are overwritten.
Each message is filed on a `Shelf`, and a search names the shelves that it may read.

BM25 would visit every message that has a common word. Instead, each term contributes only its
newest `MATCHES_MAX` messages, and weighs less the more of them there are.
"""

import hashlib
import json
import math
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from sandbox.builtin.documents.query import Form, Word
from sandbox.builtin.documents.words import TAIL, terms_of
from sandbox.rules.origins import UNTYPED
from sync.storage.database import WAL_BYTES_KEPT, Database
from sync.tasks.conversations import TASK_ID, received_key
from sync.tasks.delegated import is_delegated_name
from sync.tasks.fragments import CONVERSATIONS
from sync.tasks.messages import joined_text
from sync.tasks.transcripts import has_message_with, last_changes, spoken_messages

FILE_NAME: Final = "search-conversations-1.db"  # `fsck --repair` deletes search-*.db
MATCHES_MAX: Final = 300  # messages per term; a word that is in more of them says little
RESCORED_MAX: Final = 40  # the best messages, which are then checked for all terms
SCORE_SHARE_MIN: Final = 0.3  # of the best score; weaker matches only distract a model
PREFIX_CHARS: Final = 4  # prefixes of other lengths have no index, and so no bounded cost
_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS messages (
        number INTEGER PRIMARY KEY, key BLOB NOT NULL, shelf TEXT NOT NULL, at_ms INTEGER NOT NULL
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS messages_of ON messages (key, at_ms)",
    "CREATE INDEX IF NOT EXISTS messages_at ON messages (shelf, at_ms)",
    f"""CREATE VIRTUAL TABLE IF NOT EXISTS words USING fts5(
        terms, tokenize="ascii tokenchars '@'", prefix={PREFIX_CHARS}, detail=none, columnsize=0
    )""",
    "INSERT INTO words (words, rank) VALUES ('secure-delete', 1)",
)
# How a part that the owner did not type appears in a message's stored JSON.
_UNTYPED_JSON: Final = '"metadata":' + json.dumps(UNTYPED, separators=(",", ":"))


class Shelf(NamedTuple):
    """The conversations that the owner started with one agent on one device."""

    agent: str
    device: bytes

    @property
    def term(self) -> str:
        """The index term of the shelf's messages. No text yields a term with an `@`."""
        return "@" + hashlib.sha256(self.device + self.agent.encode()).hexdigest()[:16]


class RankedMessages(NamedTuple):
    """The numbers of messages, best first. A newer message wins a tie."""

    matches: list[int]
    extra: list[int]


def text_in(message: str) -> str:
    """Return the text of an A2A message, given its JSON."""
    return joined_text(json.loads(message)["parts"])


def forms_of(word: Word) -> list[Form]:
    """Return the forms of `word` that this index can look up."""
    forms = (form for form in word.forms if not form.term.startswith(TAIL))
    return [form for form in forms if not form.is_prefix or len(form.term) == PREFIX_CHARS]


class ConversationIndex:
    """An open index. Only one thread may use it at a time."""

    def __init__(self, path: Path) -> None:
        self._db = Database.open(str(path), schemas=_SCHEMA, is_derived=True)
        self._has_deleted = True  # a killed node may have left deleted rows in the WAL

    def close(self) -> None:
        self._db.close()

    def outdated(self, source: Database, shelves: Collection[Shelf]) -> list[bytes]:
        """Return the keys of the conversations to update. The most urgent one is last."""
        sql = "SELECT key, max(at_ms), max(number) FROM messages GROUP BY key"
        # A conversation is up to date if its latest time and message number are the same in both.
        indexed = {key: last for key, *last in self._db.rows(sql)}
        rows = last_changes(source)
        stored = {key: last for key, *last in rows if shelf_of(source, key, shelves)}
        changed = [key for key, last in stored.items() if indexed.get(key) != last]
        return [*changed, *(indexed.keys() - stored.keys())]

    def update(self, source: Database, key: bytes, shelves: Collection[Shelf]) -> None:
        """Make the index of the conversation `key` agree with node.db."""
        shelf = shelf_of(source, key, shelves)
        rows = spoken_messages(source, key) if shelf else []
        stored = {(number, at_ms): message for number, at_ms, message in rows}
        indexed = set(self._db.rows("SELECT number, at_ms FROM messages WHERE key = ?", (key,)))
        with self._db.transaction():
            for number, _ in indexed - stored.keys():
                self._delete(number)
            for number, at_ms in sorted(stored.keys() - indexed):
                assert shelf is not None, "otherwise nothing is stored"
                self._insert(number, key, shelf, at_ms, text_in(stored[number, at_ms]))

    def checkpoint(self) -> None:
        """Empty the WAL if it is large, or may hold deleted rows."""
        if self._has_deleted or self._db.log_bytes > WAL_BYTES_KEPT:
            self._db.rows("PRAGMA wal_checkpoint(TRUNCATE)")
            self._has_deleted = False

    def during(self, shelves: Collection[Shelf], start_ms: int, end_ms: int) -> list[int]:
        """Return the numbers of the last messages in a period, newest first."""
        sql = (
            "SELECT number FROM messages WHERE shelf = ? AND at_ms >= ? AND at_ms < ?"
            " ORDER BY at_ms DESC LIMIT ?"
        )
        found = (
            self._db.rows(sql, (shelf.term, start_ms, end_ms, MATCHES_MAX)) for shelf in shelves
        )
        return sorted((number for rows in found for (number,) in rows), reverse=True)[:MATCHES_MAX]

    def rank(
        self, shelves: Collection[Shelf], words: Sequence[Word], extra: Sequence[int]
    ) -> RankedMessages:
        """Rank the best matches for `words`, and separately all of the messages `extra`.

        The candidates come from a cheap estimate, and only the best of them are scored exactly.
        """
        on_shelves = " OR ".join(f'"{shelf.term}"' for shelf in shelves)
        sql = "SELECT rowid FROM words WHERE words MATCH ? ORDER BY rowid DESC LIMIT ?"
        weights: dict[Form, float] = {}
        estimates: Counter[int] = Counter()
        for form in dict.fromkeys(form for word in words for form in forms_of(word)):
            rows = self._db.rows(sql, (f"{form.phrase} AND ({on_shelves})", MATCHES_MAX))
            weights[form] = form.weight * math.log(1 + MATCHES_MAX / max(len(rows), 1))
            for (number,) in rows:
                estimates[number] += round(100 * weights[form])  # a Counter holds integers
        weighted = [[(form.pattern, weights[form]) for form in forms_of(word)] for word in words]

        def score_of(number: int) -> float:
            terms = self._db.value("SELECT terms FROM words WHERE rowid = ?", (number,))
            return sum(
                max((weight for pattern, weight in forms if pattern in terms), default=0)
                for forms in weighted
            )

        best = [number for number, _ in estimates.most_common(RESCORED_MAX)]
        scores = {number: score_of(number) for number in {*best, *extra}}
        score_min = SCORE_SHARE_MIN * max(scores.values(), default=0)

        def best_first(numbers: Iterable[int]) -> list[int]:
            return sorted(numbers, key=lambda number: (scores[number], number), reverse=True)

        matches = (number for number in best if scores[number] >= score_min)
        return RankedMessages(best_first(matches), best_first(extra))

    def around(self, number: int) -> tuple[bytes, list[int]]:
        """Return the conversation's key, and the numbers from one message before to two after."""
        key = self._db.value("SELECT key FROM messages WHERE number = ?", (number,))
        sql = "SELECT number FROM messages WHERE key = ? ORDER BY number"
        numbers = [other for (other,) in self._db.rows(sql, (key,))]
        at = numbers.index(number)
        return key, numbers[max(at - 1, 0) : at + 3]

    def _insert(self, number: int, key: bytes, shelf: Shelf, at_ms: int, text: str) -> None:
        self._delete(number)  # node.db reuses the numbers of deleted messages
        sql = "INSERT INTO messages (number, key, shelf, at_ms) VALUES (?, ?, ?, ?)"
        self._db.execute(sql, (number, key, shelf.term, at_ms))
        terms = sorted({term for term in terms_of(text).split() if not term.startswith(TAIL)})
        # `Form.pattern` needs a space on both sides of each term.
        sql = "INSERT INTO words (rowid, terms) VALUES (?, ?)"
        self._db.execute(sql, (number, f"{shelf.term} {' '.join(terms)} "))

    def _delete(self, number: int) -> None:
        self._db.execute("DELETE FROM messages WHERE number = ?", (number,))
        if self._db.changes():
            self._db.execute("DELETE FROM words WHERE rowid = ?", (number,))
            self._has_deleted = True


def shelf_of(source: Database, key: bytes, shelves: Collection[Shelf]) -> Shelf | None:
    """Return the shelf of a conversation, or None if it belongs on none of `shelves`."""
    row = source.row(
        f"SELECT agent, peer, context_id FROM {CONVERSATIONS}"  # noqa: S608 - a constant
        " LEFT JOIN recall_purges USING (agent)"
        " WHERE key = ? AND updated_ms > coalesce(until_ms, -1)",
        (key,),
    )
    if row is None:
        return None
    agent, device, name = row
    shelf = Shelf(agent, device)
    # A sender's copy has a different key, as does a conversation with an API client or an agent.
    if shelf not in shelves or key != received_key(device, agent, name) or is_delegated_name(name):
        return None
    # A scheduled run's own conversation is named after its task, and has text that nobody typed.
    is_scheduled_run = TASK_ID.fullmatch(name) and has_message_with(source, key, _UNTYPED_JSON)
    return None if is_scheduled_run else shelf
