"""Stores the results of a task's host calls, so that a later attempt can replay them.

The result of a call without side effects is buffered in memory and written with the next
transaction. If the node crashes before then, nothing persistent has depended on it.

A long-waiting call is stored as a `WaitMark` with its start time. The gate never sees a mark: a
later attempt makes the call again, and the result replaces the mark.
"""

import itertools
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from typing import Final, Self

import trio

from sandbox.agents import lasting_calls, prompt_records
from sandbox.agents.job_mark import ACTED, may_act
from sandbox.capabilities.result_order import SAVED, ReadOrder
from sandbox.errors import Fault, FaultCode, PortRefused, SandboxError
from sandbox.gate import AGAIN, BEGUN, Kept, Request, keep_fault, read_kept, whole
from sandbox.hostcall import STARTED_MAX, UNNUMBERED, Answer
from sandbox.ports import CallMemory, RememberedAnswer
from sandbox.runtimes.base import UNMATCHED_HASH

STORED_AT_ONCE: Final = 64  # results per batch, which takes 0.5 ms
# The limit on file and row data stored when a task is parked: 8 MiB, plus base64 overhead.
READ_CHARS_MAX: Final = 11 << 20
# The first byte of a stored result is its kind: "o" for success, "f" for a fault, "w" for a mark.
# `prompt_records` adds two kinds of success.
_MARK: Final = b"w"
_UNKNOWN: Final = b"funknown "  # the start of a stored fault with this code
# The results of withdrawn calls (`unsent_calls.py`). Replay recognizes a stored one by its text,
# which therefore must not change.
GIVEN_UP: Final = Fault(FaultCode.CANCELLED, "not sent: the client did not wait for the approval")
REPLACED: Final = Fault(FaultCode.CANCELLED, "not sent: a later attempt made another call instead")


@dataclass(frozen=True, slots=True)
class WaitMark:
    """A placeholder, stored instead of a result, for a host call that is still waiting.

    It lets a later attempt resume the wait. `began_ms` is when the wait started, and `rules`
    identifies the agent's configuration and risk table at that time.
    """

    began_ms: int
    rules: str

    def encode(self) -> bytes:
        return _MARK + f"{self.began_ms} {self.rules}".encode()

    @staticmethod
    def is_in(stored: bytes) -> bool:
        return stored[:1] == _MARK

    @classmethod
    def decode(cls, data: bytes) -> Self:
        began_ms, _, rules = data[1:].decode().partition(" ")
        return cls(int(began_ms), rules)

    @classmethod
    def stored_in(cls, answer: bytes) -> Self | None:
        return cls.decode(answer) if answer[:1] == _MARK else None


class AnswerMemory:
    """The stored and buffered host call results of one task.

    Attributes:
        is_closed: Whether the attempt was interrupted. If so, errors from its unfinished calls are
            not treated as real results.
        is_replayed: False for a workspace task, which is never replayed. Its result bodies are
            not stored; instead, a marker records whether it had side effects.
        given_up: The hashes of the calls that were given up in earlier attempts. They are loaded
            together with `earlier_calls`.
        order: The results of the `order.save` calls that `rewind` has left.
    """

    def __init__(self, store: CallMemory, task_id: bytes) -> None:
        self.is_replayed = True
        self.size_bytes = 0
        self.is_closed = False
        self.given_up: set[bytes] = set()
        self.order: list[str] = []
        self._store = store
        self._task_id = task_id
        self._new_from = math.inf  # no earlier attempt got past this call number
        self._marked: set[int] = set()
        self._repeated: set[int] = set()  # of the calls in `_rewound`
        self._may_repeat: set[int] = set()  # see `allow_repeat`
        self._emptied: set[int] = set()  # the calls of finished steps, which may still be open
        self._has_overlapped: dict[int, Callable[[], bool]] = {}  # for native agents' prompts
        self._ahead: dict[int, RememberedAnswer] = {}  # prefetched by `whole_from` for `recall`
        self._unstored: list[tuple[int, bytes, bytes, bool]] = []  # arguments for `_write`
        self._rewound: dict[int, bytes | None] | None = None  # the calls that `rewind` has left
        self._unstored_before: int | None = None  # buffer length when the transaction started
        self._written = 0  # buffered results written in the open transaction
        self._transaction: AbstractContextManager[None] | None = None
        self._is_durable = False
        self._read: dict[int, str] = {}  # results that are only stored as a hash
        self._read_chars = 0
        self._is_read_stored = False  # whether `store_read` ran in the current `storing` block

    @property
    def is_stored(self) -> bool:
        """Whether all buffered host call results have been written to the database."""
        return not self._unstored

    def begin_anew(self) -> None:
        """Note that no earlier attempt has stored a call."""
        self._new_from = -1

    def may_have(self, number: int) -> bool:
        """Return whether an earlier attempt may have stored a result for host call `number`."""
        return number <= self._new_from

    def is_replaying(self, number: int) -> bool:
        """Return whether an earlier attempt has reached host call `number`. Raises PortRefused."""
        return self.may_have(number) and self._store.recall(self._task_id, number) is not None

    def whole_from(self, first: int) -> Iterator[Answer]:
        """Yield the stored host call results in order, starting at call number `first`.

        Stops at the first result that is missing or not stored in full.
        """
        for number in itertools.count(first):
            found = self._store.recall(self._task_id, number)
            if found is None or found.answer[:1] not in (b"o", b"f"):
                return
            self._ahead[number] = found
            answer = read_kept(found.answer)
            assert not isinstance(answer, Kept), "the result is not a hash"
            yield Answer(number, answer)

    def recall(self, request: Request, *, is_started: bool) -> RememberedAnswer | WaitMark | None:
        """Return the result or wait marker that an earlier attempt stored for this host call.

        Return None if there is none. `is_started` means that the call is asynchronous.
        """
        number = request.number
        if not self.may_have(number):
            return None
        if self._rewound is not None:
            self._repeated.add(number)
        found = self._ahead.pop(number, None) or self._store.recall(self._task_id, number)
        if found is None:
            # Only asynchronous calls leave gaps, so a missing blocking call marks the end of the
            # log.
            self._new_from = self._new_from if is_started else request.number
        elif found.answer[:1] == _MARK and found.request_hash == request.hash:
            self._marked.add(request.number)
            return WaitMark.decode(found.answer)
        elif found.answer == AGAIN or (request.function.is_repeatable and found.answer == BEGUN):
            self._marked.add(request.number)
        return found and prompt_records.untagged(found)

    def watch_overlap(self, number: int, has_overlapped: Callable[[], bool]) -> None:
        """Store with the result of the prompt `number` whether it overlapped another call."""
        if self.is_replayed:
            self._has_overlapped[number] = has_overlapped

    def is_lone_prompt(self, number: int, following: int | None) -> bool:
        """Return whether stored call `number` is an answered prompt that overlapped no other call.

        `following` is the number of the next stored call that must be repeated, if there is one.
        """
        stored = self._store.recall(self._task_id, number)
        after = None if following is None else self._store.recall(self._task_id, following)
        return stored is not None and prompt_records.is_lone_prompt(stored, after)

    async def rewind(self) -> None:
        """Forget the calls after the last lasting one, and record from now on which calls last."""
        self._new_from = last = await self._store.rewind(self._task_id)
        self._rewound = {}
        for number in range(last + 1):
            if (found := self._store.recall(self._task_id, number)) is not None:
                is_matched = found.request_hash != UNMATCHED_HASH and not self._note_unsent(found)
                self._rewound[number] = found.request_hash if is_matched else None
                if not is_matched and found.answer.startswith(whole(SAVED)):
                    self.order.append(found.answer[1:].decode())
            if number % STORED_AT_ONCE == 0:
                await trio.lowlevel.checkpoint()

    def earlier_calls(self) -> dict[int, bytes | None]:
        """Return the request hashes of the host calls that earlier attempts stored, by call number.

        The hash is None if the call's stored result must not be reused.
        """
        if self._rewound is not None:
            return self._rewound
        calls: dict[int, bytes | None] = {}
        number = 0
        last = -1
        while number <= last + 1 + STARTED_MAX:  # only open calls leave gaps
            if (found := self._store.recall(self._task_id, number)) is not None:
                is_repeated = self.is_replayed and found.answer != whole("")
                is_required = is_repeated and not self._note_unsent(found)
                calls[number] = found.request_hash if is_required else None
                last = number
            number += 1
        return calls

    def has_unrepeated(self) -> bool:
        """Return whether `rewind` has left a call that was made, and has not been repeated."""
        for number, digest in (self._rewound or {}).items():
            if digest is not None and number not in self._repeated:
                stored = self._store.recall(self._task_id, number)
                if stored and not (stored.answer[:1] == _MARK or self._note_unsent(stored)):
                    return True
        return False

    def _note_unsent(self, stored: RememberedAnswer) -> bool:
        """Return whether a stored call was withdrawn, and add it to `given_up` if that is why."""
        if stored.answer == keep_fault(GIVEN_UP):
            self.given_up.add(stored.request_hash)
            return True
        return stored.answer == keep_fault(REPLACED)

    def is_waiting(self, number: int) -> bool:
        """Return whether call `number` is stored as a `WaitMark`."""
        stored = self._store.recall(self._task_id, number)
        return stored is not None and stored.answer[:1] == _MARK

    def end_waits(self, numbers: Sequence[int], fault: Fault) -> None:
        """Store `fault` at once as the result of calls that are stored as a `WaitMark`."""
        with self._store.transaction():
            for number in numbers:
                self._store.conclude(self._task_id, number, keep_fault(fault))

    def allow_repeat(self, number: int) -> None:
        """Let a later attempt make the call `number` again, if this one does not finish it."""
        self._may_repeat.add(number)

    def remember(self, request: Request, answer: bytes) -> None:
        """Buffer a host call's result for replay, and write the buffer if a transaction is open."""
        if request.number >= UNNUMBERED:  # it is not stored, but its text may depend on the others
            if self._transaction is not None:
                self._write_unstored()
            return
        if not self.is_replayed and answer[:1] != b"f" and may_act(request):
            self._mark_act()
        if self._transaction is None and self.is_closed:
            return
        if answer == BEGUN and request.call.is_irreversible:
            self._store.set_in_doubt(self._task_id, request.number, is_in_doubt=True)
        if answer == BEGUN and request.number in self._may_repeat:
            answer = AGAIN
        answer = whole("") if request.function is ReadOrder else self._needed(answer)
        digest = request.hash if self._rewound is None else lasting_calls.stored_hash(request)
        lasts = self._rewound is None or lasting_calls.is_lasting(request)
        self._unstored.append((request.number, digest, answer, lasts))
        self.size_bytes += len(answer)
        if self._transaction is not None:
            self._write_unstored()

    def _mark_act(self) -> None:
        if self._transaction is not None:
            self._store.conclude(self._task_id, 0, ACTED)
            return
        # Outside a transaction, the call only staged rows, which stay invisible unless the task
        # completes.
        with suppress(PortRefused), self._store.transaction():
            self._store.conclude(self._task_id, 0, ACTED)

    def conclude(self, request: Request, answer: bytes) -> None:
        """Store a host call's result in place of its "in progress" marker."""
        # The interruption caused this fault, so the next attempt should retry the call.
        is_repeatable = request.function.is_repeatable or request.number in self._may_repeat
        if self.is_closed and is_repeatable and answer[:1] == b"f":
            answer = AGAIN
        if (has_overlapped := self._has_overlapped.get(request.number)) is not None:
            answer = prompt_records.tagged(answer, has_overlapped=has_overlapped())
        self._store.conclude(self._task_id, request.number, self._needed(answer))
        if request.call.is_irreversible:
            is_in_doubt = answer.startswith(_UNKNOWN)
            self._store.set_in_doubt(self._task_id, request.number, is_in_doubt=is_in_doubt)

    def finish_step(self, number: int, outcome: str, calls: Sequence[int]) -> None:
        """In the open transaction, make `outcome` the result of `number`, and empty `calls`."""
        self._write_unstored()
        self._store.conclude(self._task_id, number, whole(outcome))
        self._store.empty(self._task_id, calls, UNMATCHED_HASH, whole(""))
        self._emptied.update(calls)
        self.size_bytes += len(outcome)
        for call in calls:  # or `store_read` would fill them again
            self._read_chars -= len(self._read.pop(call, ""))

    def store_oldest_batch(self) -> bool:
        """Write the oldest STORED_AT_ONCE buffered host call results to the database.

        Return False, and write nothing, if fewer are buffered.
        """
        some = self._unstored[:STORED_AT_ONCE]
        if len(some) < STORED_AT_ONCE:
            return False
        with self._store.transaction(durable=False):
            for entry in some:
                self._write(*entry)
        del self._unstored[:STORED_AT_ONCE]
        return True

    @contextmanager
    def storing(self, marks: list[tuple[Request, WaitMark]]) -> Iterator[None]:
        """Run the `with` block in a transaction that also writes the buffered host call results.

        `marks` pairs each call that is still waiting with a placeholder to store for it.
        """
        self.begin(durable=False)
        self._is_read_stored = False
        try:
            self._write_unstored()
            for request, mark in marks:
                self._write(request.number, request.hash, mark.encode(), lasts=True)
            yield
            self.commit()
        finally:
            self.roll_back()
        if self._is_read_stored:
            self._read.clear()
        self._marked.update(request.number for request, _ in marks)

    def note_read(self, number: int, answer: str) -> None:
        """Keep the full result of a read-only host call in memory, within READ_CHARS_MAX.

        The database only has its hash. `store_read` needs the full text if the task is suspended.
        """
        if self._read_chars + len(answer) <= READ_CHARS_MAX:
            self._read[number] = answer
            self._read_chars += len(answer)

    def store_read(self) -> None:
        """Store the full results of read-only host calls, in place of their hashes.

        A task can be suspended for days, so reading its files and rows again could give other data.
        Call this inside `storing`.
        """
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
        """Commit the open transaction, and return the `durable` flag that was passed to `begin`."""
        assert self._transaction is not None, "commit without begin"
        transaction = self._transaction
        self._transaction = None
        transaction.__exit__(None, None, None)
        del self._unstored[: self._written]  # `conclude` commits without writing the buffer
        self._unstored_before = None
        return self._is_durable

    def roll_back(self) -> None:
        """Undo everything since `begin`. Does nothing if the transaction is already closed."""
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
        for entry in self._unstored[self._written :]:
            self._write(*entry)
        self._written = len(self._unstored)

    def _write(self, number: int, request_hash: bytes, answer: bytes, lasts: bool) -> None:
        if number in self._marked:
            self._store.conclude(self._task_id, number, answer)
        else:
            request_hash = UNMATCHED_HASH if number in self._emptied else request_hash
            self._store.remember(self._task_id, number, request_hash, answer, lasts=lasts)
