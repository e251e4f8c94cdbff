"""The answers that one task has got, for its next attempt.

An answer without an effect waits in memory, and is stored with the next transaction. If the node
crashes before that, nothing that outlives it has depended on the answer.

A call that waits long is stored as a mark, with the time at which it was first made. The gate never
sees a mark: a later attempt makes the call anew, and its answer replaces the mark.
"""

import itertools
import math
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from typing import Final, Self

from sandbox.agents.job_mark import ACTED, may_act
from sandbox.errors import PortRefused, SandboxError
from sandbox.gate import AGAIN, BEGUN, Kept, Request, read_kept, whole
from sandbox.hostcall import STARTED_MAX, Answer
from sandbox.ports import CallMemory, RememberedAnswer

STORED_AT_ONCE: Final = 64  # answers; 0.5 ms
# Of the files and rows that are stored when a task is parked: 8 MiB, which travel in base64.
READ_CHARS_MAX: Final = 11 << 20
_MARK: Final = b"w"


@dataclass(frozen=True, slots=True)
class WaitMark:
    """Stands for the answer to a call that waits. `rules` names those that it was made under."""

    began_ms: int
    rules: str

    def encode(self) -> bytes:
        return _MARK + f"{self.began_ms} {self.rules}".encode()

    @classmethod
    def decode(cls, data: bytes) -> Self:
        began_ms, _, rules = data[1:].decode().partition(" ")
        return cls(int(began_ms), rules)


class AnswerMemory:
    """The stored and the waiting answers of one task.

    Attributes:
        is_closed: the attempt was cut off, so the faults of its open calls are not their answers.
        is_replayed: False for a task in a workspace. No attempt gets its answers again, so their
            texts are not stored; its mark tells of its acts instead.
    """

    def __init__(self, store: CallMemory, task_id: bytes) -> None:
        self.is_replayed = True
        self.size_bytes = 0
        self.is_closed = False
        self._store = store
        self._task_id = task_id
        self._new_from = math.inf  # no earlier attempt got beyond this call
        self._marked: set[int] = set()
        self._ahead: dict[int, RememberedAnswer] = {}  # read by `whole_from`, until `recall`
        self._unstored: list[tuple[int, bytes, bytes]] = []
        self._unstored_before: int | None = None  # their number when the transaction began
        self._written = 0  # of them, in the open transaction
        self._transaction: AbstractContextManager[None] | None = None
        self._is_durable = False
        self._read: dict[int, str] = {}  # answers of which only the hash is stored
        self._read_chars = 0
        self._is_read_stored = False  # in the transaction of `storing`

    @property
    def is_stored(self) -> bool:
        """True if no answer waits in memory."""
        return not self._unstored

    def may_have(self, number: int) -> bool:
        """Return False if no earlier attempt has got as far as this call."""
        return number <= self._new_from

    def whole_from(self, first: int) -> Iterator[Answer]:
        """Yield the stored answers from call `first` on, up to one that a replay must perform."""
        for number in itertools.count(first):
            found = self._store.recall(self._task_id, number)
            if found is None or found.answer[:1] not in (b"o", b"f"):
                return
            self._ahead[number], answer = found, read_kept(found.answer)
            assert not isinstance(answer, Kept), "it is no hash"
            yield Answer(number, answer)

    def recall(self, request: Request, *, is_started: bool) -> RememberedAnswer | WaitMark | None:
        """Return what an earlier attempt has stored under the number of `request`, or None."""
        number = request.number
        if not self.may_have(number):
            return None
        found = self._ahead.pop(number, None) or self._store.recall(self._task_id, number)
        if found is None:
            # Only started calls leave gaps, so nothing follows another missing one.
            self._new_from = self._new_from if is_started else request.number
        elif found.answer[:1] == _MARK and found.request_hash == request.hash:
            self._marked.add(request.number)
            return WaitMark.decode(found.answer)
        elif request.function.is_repeatable and found.answer in (BEGUN, AGAIN):
            self._marked.add(request.number)
        return found

    def earlier_calls(self) -> dict[int, bytes | None]:
        """Return the hashes of the stored calls by number; None for one that is not repeated."""
        calls: dict[int, bytes | None] = {}
        number = 0
        last = -1
        while number <= last + 1 + STARTED_MAX:  # only open calls leave gaps
            if (found := self._store.recall(self._task_id, number)) is not None:
                is_repeated = self.is_replayed and found.answer != whole("")
                calls[number] = found.request_hash if is_repeated else None
                last = number
            number += 1
        return calls

    def remember(self, request: Request, answer: bytes) -> None:
        """Keep the answer, and store it if a transaction is open."""
        if not self.is_replayed and answer[:1] != b"f" and may_act(request):
            self._mark_act()
        if self._transaction is None and self.is_closed:
            return
        answer = self._needed(answer)
        self._unstored.append((request.number, request.hash, answer))
        self.size_bytes += len(answer)
        if self._transaction is not None:
            self._write_unstored()

    def _mark_act(self) -> None:
        if self._transaction is not None:
            self._store.conclude(self._task_id, 0, ACTED)
            return
        # These are staged rows, which nobody sees unless the task completes.
        with suppress(PortRefused), self._store.transaction():
            self._store.conclude(self._task_id, 0, ACTED)

    def conclude(self, request: Request, answer: bytes) -> None:
        """Replace the mark of a call that had begun by its answer."""
        if self.is_closed and request.function.is_repeatable and answer[:1] == b"f":
            answer = AGAIN
        self._store.conclude(self._task_id, request.number, self._needed(answer))

    def store_some(self) -> bool:
        """Store the oldest waiting answers, and return True; return False if only a few wait."""
        some = self._unstored[:STORED_AT_ONCE]
        if len(some) < STORED_AT_ONCE:
            return False
        with self._store.transaction(durable=False):
            for one in some:
                self._write(*one)
        del self._unstored[:STORED_AT_ONCE]
        return True

    @contextmanager
    def storing(self, marks: list[tuple[Request, WaitMark]]) -> Iterator[None]:
        """Store all waiting answers and these marks, in one transaction with the block."""
        self.begin(durable=False)
        self._is_read_stored = False
        try:
            self._write_unstored()
            for request, mark in marks:
                self._write(request.number, request.hash, mark.encode())
            yield
            self.commit()
        finally:
            self.roll_back()
        if self._is_read_stored:
            self._read.clear()
        self._marked.update(request.number for request, _ in marks)

    def note_read(self, number: int, answer: str) -> None:
        """Keep an answer that is stored as a hash, for `store_read`."""
        if self._read_chars + len(answer) <= READ_CHARS_MAX:
            self._read[number] = answer
            self._read_chars += len(answer)

    def store_read(self) -> None:
        """Replace hashes by their answers within `storing`: files and rows may change for days."""
        for number, answer in self._read.items():
            self._store.conclude(self._task_id, number, whole(answer))
        self._is_read_stored = True

    def begin(self, *, durable: bool) -> None:
        self._unstored_before = len(self._unstored)
        self._written = 0
        transaction = self._store.transaction(durable=durable)
        transaction.__enter__()
        self._transaction = transaction
        self._is_durable = durable

    def commit(self) -> bool:
        """Commit, and return whether the transaction has begun as a durable one."""
        assert self._transaction is not None, "commit without begin"
        transaction = self._transaction
        self._transaction = None
        transaction.__exit__(None, None, None)
        del self._unstored[: self._written]  # the end of a started call leaves the others waiting
        self._unstored_before = None
        return self._is_durable

    def roll_back(self) -> None:
        """Undo what happened since `begin`; do nothing if that is over."""
        if self._unstored_before is not None:
            del self._unstored[self._unstored_before :]
            self._unstored_before = None
        if self._transaction is not None:
            transaction = self._transaction
            self._transaction = None
            transaction.__exit__(SandboxError, SandboxError("rolled back"), None)

    def _needed(self, answer: bytes) -> bytes:
        return answer if self.is_replayed or answer[:1] != b"o" else whole("")

    def _write_unstored(self) -> None:
        for one in self._unstored[self._written :]:
            self._write(*one)
        self._written = len(self._unstored)

    def _write(self, number: int, request_hash: bytes, answer: bytes) -> None:
        if number in self._marked:
            self._store.conclude(self._task_id, number, answer)
        else:
            self._store.remember(self._task_id, number, request_hash, answer)
