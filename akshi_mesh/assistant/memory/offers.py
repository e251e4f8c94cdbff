"""The node's `OfferPort`, which records the owner's latest messages and each task's offers.

An *offer* is a call that a model wrote from the owner's messages alone; see
`sandbox/assistant/rules/offers.py`. They need no approval, so their prompt faces two threats:

- A hijacked agent could leak data by influencing what the prompt contains. In a conversation's
  history, it decides which turns appear, by failing or by giving long answers. The node therefore
  keeps its own record of the turns, in the table `own_words`.
- An earlier message could reveal a fact that is private or has been forgotten. A turn is therefore
  *tied* to each fact that it may contain, by a digest in its column `facts`. It is left out of
  later prompts unless all of those facts are *ordinary*, that is, stored and not private. The
  turns before it are left out too, because "keep that private" refers to one of them.
"""

import hashlib
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from akshi_mesh.assistant.memory.port import AssistantStore
from akshi_mesh.process.machine_clock import settled, wall_ms
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.assistant.calls.clean_prompt import OwnWords
from sandbox.assistant.calls.offers import CleanInput
from sandbox.errors import ActFailed, FaultCode
from sandbox.ports import TaskRun
from sandbox.rules.labels import OfferedCall, OfferPurpose
from sandbox.rules.origins import spoken_in, typed_in
from sync.clock import DAY_MS
from sync.storage.database import Database

TURNS_MAX: Final = 6  # per conversation: enough for "that" to be clear, and cheap to send
KEPT_MS: Final = DAY_MS
WORDS_CHARS_MAX: Final = 4_000  # per turn; a longer message is mostly pasted text
TIES_MAX: Final = 64  # per turn; with more, it is left out of all later prompts


@dataclass(eq=False, repr=False)
class OfferStore:
    """Implements `OfferPort`. `is_direct` returns whether the owner sent a task themselves."""

    database: Database
    memory: AssistantStore
    is_direct: Callable[[TaskRun], bool]

    @refuse_without_storage()
    def begin_turn(self, task: TaskRun) -> None:
        received = self.memory.received(task.id)
        if received is None or not self.is_direct(task):
            return
        parts = json.loads(task.message_json)["parts"]
        typed = typed_in(parts)[:WORDS_CHARS_MAX]
        spoken = spoken_in(parts)[:WORDS_CHARS_MAX]
        key = received.conversation_key
        with self.database.transaction():
            self.database.execute(
                "INSERT OR IGNORE INTO own_words (task_id, conversation, at_ms, typed, spoken,"
                " facts) VALUES (?, ?, ?, ?, ?, '[]')",
                (task.id, key, wall_ms(), typed, spoken),
            )
            self.database.execute(
                "DELETE FROM own_words WHERE rowid IN (SELECT rowid FROM own_words"
                " WHERE conversation = ? ORDER BY rowid DESC LIMIT -1 OFFSET ?)",
                (key, TURNS_MAX),
            )

    @refuse_without_storage()
    def has_turn(self, task_id: bytes) -> bool:
        return bool(self.database.value("SELECT 1 FROM own_words WHERE task_id = ?", (task_id,)))

    @refuse_without_storage()
    def tie_to_fact(self, task_id: bytes, fact: str) -> None:
        # The list can grow to one more than TIES_MAX, which marks it as incomplete.
        self.database.execute(
            "UPDATE own_words SET facts = json_insert(facts, '$[#]', ?)"
            " WHERE task_id = ? AND json_array_length(facts) <= ?",
            (_digest(task_id, fact), task_id, TIES_MAX),
        )

    @refuse_without_storage()
    def claim(self, task: TaskRun, purpose: OfferPurpose, number: int) -> CleanInput | None:
        with self.database.transaction():
            sql = "INSERT OR IGNORE INTO task_offers (task_id, purpose, call) VALUES (?, ?, ?)"
            self.database.execute(sql, (task.id, purpose.value, number))
        sql = "SELECT call FROM task_offers WHERE task_id = ? AND purpose = ? AND offers IS NULL"
        claimant = self.database.value(sql, (task.id, purpose.value))
        return self._input_of(task) if claimant == number else None

    def _input_of(self, task: TaskRun) -> CleanInput | None:
        """Return the turns and facts for the task's prompt, or None if its turn is unknown."""
        rows = self.database.rows(
            "SELECT turn.task_id, turn.at_ms, turn.typed, turn.spoken, turn.facts"
            " FROM own_words AS this JOIN own_words AS turn USING (conversation)"
            " WHERE this.task_id = ? AND turn.rowid <= this.rowid"
            " AND turn.at_ms > this.at_ms - ? ORDER BY turn.rowid",
            (task.id, KEPT_MS),
        )
        received = self.memory.received(task.id)
        if not rows or received is None:
            return None
        _, began_ms, *_ = rows[-1]  # the task's own turn
        # A fact that was stored since then may have been chosen by this task.
        facts = [text for text, at_ms in self.memory.ordinary_facts(task) if at_ms < began_ms]
        turns: list[OwnWords] = []
        for task_id, _, typed, spoken, digests_json in rows:
            if task_id == task.id or _are_ties_ordinary(task_id, json.loads(digests_json), facts):
                turns.append(OwnWords(typed, spoken))
            else:
                turns.clear()
        return CleanInput(turns, facts, received.created_ms)

    @refuse_without_storage()
    def store(self, task_id: bytes, purpose: OfferPurpose, offers: Sequence[OfferedCall]) -> None:
        with self.database.transaction():
            self._write(task_id, purpose, dict.fromkeys(offers))
            for offer in offers:
                if offer.is_private:
                    self.tie_to_fact(task_id, offer.text)

    @refuse_without_storage()
    def unused(self, task_id: bytes, purpose: OfferPurpose) -> list[OfferedCall]:
        return [offer for offer, used_by in self._read(task_id, purpose).items() if used_by is None]

    @refuse_without_storage()
    def use(self, task_id: bytes, offer: OfferedCall, number: int) -> None:
        if offer not in self.unused(task_id, offer.purpose):
            raise ActFailed(FaultCode.NOT_ALLOWED, "the offer for this call was already used")
        self._write(task_id, offer.purpose, self._read(task_id, offer.purpose) | {offer: number})

    @refuse_without_storage()
    def is_used_by(self, task_id: bytes, offer: OfferedCall, number: int) -> bool:
        return self._read(task_id, offer.purpose).get(offer) == number

    def _read(self, task_id: bytes, purpose: OfferPurpose) -> dict[OfferedCall, int | None]:
        """Map a task's offers to the number of the call that has used each, or to None."""
        sql = "SELECT offers FROM task_offers WHERE task_id = ? AND purpose = ?"
        rows = json.loads(self.database.value(sql, (task_id, purpose.value)) or "[]")
        return {
            OfferedCall(purpose, text, is_private): used_by for text, is_private, used_by in rows
        }

    def _write(
        self, task_id: bytes, purpose: OfferPurpose, offers: dict[OfferedCall, int | None]
    ) -> None:
        rows = [(offer.text, offer.is_private, used_by) for offer, used_by in offers.items()]
        sql = "UPDATE task_offers SET offers = ? WHERE task_id = ? AND purpose = ?"
        self.database.execute(sql, (json.dumps(rows), task_id, purpose.value))

    async def erase(self, _peer: bytes, task_id: bytes) -> None:
        """Delete the owner's words in an erased task, and the earlier ones that it may hide."""
        with self.database.joined():
            self.database.execute(
                "DELETE FROM own_words WHERE rowid IN (SELECT turn.rowid"
                " FROM own_words AS this JOIN own_words AS turn USING (conversation)"
                " WHERE this.task_id = ? AND this.facts != '[]' AND turn.rowid < this.rowid)",
                (task_id,),
            )
            self.database.execute("DELETE FROM own_words WHERE task_id = ?", (task_id,))

    async def erase_old(self) -> None:
        """Delete the words that are too old for any new turn's prompt."""
        cutoff_ms = settled(wall_ms()) - KEPT_MS
        if self.database.value("SELECT 1 FROM own_words WHERE at_ms <= ?", (cutoff_ms,)):
            with self.database.transaction():
                self.database.execute("DELETE FROM own_words WHERE at_ms <= ?", (cutoff_ms,))


def _are_ties_ordinary(task_id: bytes, digests: Sequence[str], ordinary: Sequence[str]) -> bool:
    """Return whether each of a turn's `digests` identifies one of the `ordinary` facts."""
    is_complete = len(digests) <= TIES_MAX
    return is_complete and set(digests) <= {_digest(task_id, fact) for fact in ordinary}


def _digest(task_id: bytes, fact: str) -> str:
    """Identify a fact in a turn's ties without storing its text."""
    return hashlib.sha256(task_id + fact.encode()).hexdigest()[:32]
