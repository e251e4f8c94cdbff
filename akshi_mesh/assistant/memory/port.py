"""The node's `AssistantPort`: facts per sender, and tool history per conversation."""

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from akshi_mesh.assistant.memory.history import HistoryStore
from akshi_mesh.assistant.memory.matching import matching_facts
from akshi_mesh.assistant.memory.owner import MemoryScope, own_scope
from akshi_mesh.features.memory.operations import STILL_IN_CONVERSATIONS
from akshi_mesh.process.machine_clock import local_zone_name, wall_ms
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.capabilities.confirmations import (
    FACT_DELETED,
    FACT_NOT_DELETED,
    FACT_NOT_STORED,
    FACT_STORED,
)
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.ports import TaskRun
from sync.tasks.label_bits import LabelBits

SENDER_FACTS_MAX: Final = 200  # all of them are in every prompt
AGENT_FACTS_MAX: Final = 5_000  # across senders, since a peer can invent any number of them
_FULL: Final = (
    f"the memory is full ({SENDER_FACTS_MAX} facts per sender, {AGENT_FACTS_MAX} per agent); "
    "forget an outdated fact first"
)
_IN_SCOPE: Final = """memory_facts WHERE agent = ? AND principal IN (SELECT value FROM json_each(?))
    AND NOT EXISTS (SELECT value FROM json_each(causes) EXCEPT SELECT value FROM json_each(?))"""


class FactRecord(NamedTuple):
    """How to undo storing a fact, which its text and `at_ms` identify. Stored as a JSON list."""

    at_ms: int
    earlier_ms: int | None  # this and `was_private` describe the copy that it replaced, if any
    was_private: bool | None


@dataclass(eq=False, repr=False)
class AssistantStore(HistoryStore):
    """Stores assistants' remembered facts and tool call history in the node's database.

    Implements `AssistantPort`.

    Attributes:
        label_bits: returns what kinds of data a running task has read, or None if unknown.
        scope_of: returns whose facts a task has.
        public_fact: returns the fact that a task's call was approved to store as not private.
        private_fact: likewise, as private.
        confirm: tells the owner of a change, given a sentence and the fact.
        add_to_turn, add_irreversible: see `add_fact` and `add_irreversible` of `UndoableTurns`.
        on_forgotten: called with an agent's name when it has forgotten a fact.
        on_ordinary_facts: called when a task reads the facts for a prompt without private ones.
    """

    label_bits: Callable[[bytes], LabelBits | None]
    scope_of: Callable[[TaskRun], MemoryScope] = own_scope
    public_fact: Callable[[bytes, int], str | None] = lambda _task_id, _number: None
    confirm: Callable[[TaskRun, str, str], None] = lambda _task, _sentence, _quote: None
    private_fact: Callable[[bytes, int], str | None] = lambda _task_id, _number: None
    on_forgotten: Callable[[str], None] = lambda _agent: None
    on_ordinary_facts: Callable[[TaskRun], None] = lambda _task: None
    add_to_turn: Callable[[TaskRun, str, str, str], bool] = lambda *_: False
    add_irreversible: Callable[[TaskRun, str], None] = lambda _task, _description: None
    scope_of_chat: Callable[[str, bytes], MemoryScope] = field(init=False)  # by agent and device

    def local_zone_name(self) -> str:
        return local_zone_name()

    @refuse_without_storage()
    def recall(self, task: TaskRun) -> list[str]:
        sql = f"SELECT text FROM {_IN_SCOPE} GROUP BY text ORDER BY min(id)"  # noqa: S608 - constant
        return [text for (text,) in self.database.rows(sql, self._scope_key(task))]

    @refuse_without_storage()
    def facts(self, task: TaskRun, *, is_private: bool) -> list[str]:
        sql = f"SELECT text FROM {_IN_SCOPE} AND is_private = ? GROUP BY text ORDER BY min(id)"  # noqa: S608 - constant
        return [text for (text,) in self.database.rows(sql, (*self._scope_key(task), is_private))]

    @refuse_without_storage()
    def ordinary_facts(self, task: TaskRun) -> list[tuple[str, int]]:
        self.on_ordinary_facts(task)
        sql = f"SELECT text, min(at_ms) FROM {_IN_SCOPE} AND NOT is_private GROUP BY 1 ORDER BY 2"  # noqa: S608 - constant
        return [(text, at_ms) for text, at_ms in self.database.rows(sql, self._scope_key(task))]

    def facts_in(self, agent: str, scope: MemoryScope) -> list[tuple[int, str, bool]]:
        """Return the ID, text and `is_private` of each fact in `scope`, oldest first."""
        sql = f"SELECT id, text, is_private FROM {_IN_SCOPE} ORDER BY id"  # noqa: S608 - constant
        values = (agent, json.dumps(scope.members), json.dumps(scope.accepted))
        return [(row[0], row[1], bool(row[2])) for row in self.database.rows(sql, values)]

    def is_full(self, agent: str, scope: MemoryScope, *, is_private: bool) -> bool:
        """Return whether `agent`, or its sender in `scope`, is at the limit for a kind of fact."""
        facts = self.facts_in(agent, scope)
        of_sender = {text for _, text, kind in facts if kind == is_private}
        sql = "SELECT count(*) FROM memory_facts WHERE agent = ? AND is_private = ?"
        of_agent = self.database.value(sql, (agent, is_private))
        return len(of_sender) >= SENDER_FACTS_MAX or of_agent >= AGENT_FACTS_MAX

    @refuse_without_storage()
    def has_private_facts(self, task: TaskRun) -> bool:
        sql = f"SELECT max(is_private) FROM {_IN_SCOPE}"  # noqa: S608 - constant
        return bool(self.database.value(sql, self._scope_key(task)))

    @refuse_without_storage()
    def is_chosen_private(self, task: TaskRun, fact: str, *, call_number: int | None) -> bool:
        return call_number is not None and self.private_fact(task.id, call_number) == fact

    @refuse_without_storage()
    def remember(self, task: TaskRun, fact: str, *, call_number: int | None) -> None:
        is_private = call_number is None or self._is_private(task, fact, call_number)
        self._remember_as(task, fact, is_private=is_private)

    @refuse_without_storage()
    def remember_as_ordinary(self, task: TaskRun, fact: str) -> None:
        self._remember_as(task, fact, is_private=False, keeps_private=True)

    def _remember_as(
        self, task: TaskRun, fact: str, *, is_private: bool, keeps_private: bool = False
    ) -> None:
        # Each kind has its own duplicates and limits, so that neither reveals a private fact.
        facts = self.facts(task, is_private=is_private)
        if fact in facts and not is_private:
            return
        if fact in facts or not self.is_full(
            task.agent, self.scope_of(task), is_private=is_private
        ):
            is_private |= keeps_private and fact in self.facts(task, is_private=True)
            self._insert(task, fact, is_private=is_private)
        elif is_private:
            self.confirm(task, f"{FACT_NOT_STORED}, because {_FULL}:", fact)
        else:
            raise ActFailed(FaultCode.INVALID, _FULL)

    def _is_private(self, task: TaskRun, fact: str, call_number: int | None) -> bool:
        if self.is_chosen_private(task, fact, call_number=call_number):
            return True
        if call_number is not None and self.public_fact(task.id, call_number) == fact:
            return False
        bits = self.label_bits(task.id)
        return bits is None or bits.private

    def _insert(self, task: TaskRun, fact: str, *, is_private: bool) -> None:
        scope = self.scope_of(task)
        sql = f"SELECT max(at_ms), max(is_private) FROM {_IN_SCOPE} AND text = ?"  # noqa: S608 - constant
        (earlier,) = self.database.rows(sql, (*self._scope_key(task), fact))
        record = FactRecord(wall_ms(), *earlier)
        self._delete(task, fact)  # it may be stored as the other kind
        self.database.execute(
            "REPLACE INTO memory_facts VALUES (NULL, ?, ?, ?, ?, ?, ?)",  # it may be a hidden fact
            (task.agent, scope.writer, fact, record.at_ms, is_private, json.dumps(scope.causes)),
        )
        sentence = f"{FACT_STORED} ({_privacy(is_private=is_private)}):"
        if not self.add_to_turn(task, sentence, fact, json.dumps(record)):
            self.confirm(task, sentence, fact)

    def revert(self, agent: str, fact: str, stored_record: str) -> None:
        """Undo storing a fact, in the caller's transaction. Raises MalformedInput."""
        record = FactRecord(*json.loads(stored_record))
        sql = "SELECT id FROM memory_facts WHERE agent = ? AND text = ? AND at_ms = ?"
        fact_id = self.database.value(sql, (agent, fact, record.at_ms))
        if fact_id is None:
            raise MalformedInput("it has been deleted or stored again since")
        if record.earlier_ms is None:
            self.database.execute("DELETE FROM memory_facts WHERE id = ?", (fact_id,))
            self.on_forgotten(agent)
        else:
            sql = "UPDATE memory_facts SET at_ms = ?, is_private = ? WHERE id = ?"
            self.database.execute(sql, (record.earlier_ms, record.was_private, fact_id))

    def _forget(self, task: TaskRun, fact: str, *, is_private: bool) -> None:
        self._delete(task, fact)
        self.on_forgotten(task.agent)
        self.add_irreversible(task, FACT_DELETED)  # a copy to restore would defeat the deletion
        self.confirm(task, f"{FACT_DELETED} ({_privacy(is_private=is_private)}):", fact)

    @refuse_without_storage()
    def forget(self, task: TaskRun, query: str) -> bool:
        # Ordinary facts come first, so that a private one cannot change what happens to them.
        ordinary = matching_facts(self.facts(task, is_private=False), query)
        if len(ordinary) > 1:
            raise ActFailed(FaultCode.INVALID, "several facts match; give one fact's whole text")
        found = ordinary or matching_facts(self.facts(task, is_private=True), query)
        # Each sentence says "private", which keeps it out of the quote in an owner's reply.
        if len(found) == 1:
            self._forget(task, found[0], is_private=not ordinary)
            if not ordinary:
                self.confirm(task, STILL_IN_CONVERSATIONS, "")
        else:
            count = (
                f"{len(found)} private facts match"
                if found
                else "no ordinary or private fact matches"
            )
            self.confirm(task, f"{FACT_NOT_DELETED}, because {count} (see /memory):", query)
        return bool(ordinary)

    def _delete(self, task: TaskRun, fact: str) -> None:
        sql = f"DELETE FROM {_IN_SCOPE} AND text = ?"  # noqa: S608 - constant
        self.database.execute(sql, (*self._scope_key(task), fact))

    def _scope_key(self, task: TaskRun) -> tuple[str, str, str]:
        scope = self.scope_of(task)
        return task.agent, json.dumps(scope.members), json.dumps(scope.accepted)


def _privacy(*, is_private: bool) -> str:
    return "private" if is_private else "not private"
