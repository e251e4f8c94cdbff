"""Make the host calls of a native agent's task, and match them to those of its earlier attempts."""

import hashlib
import heapq
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from itertools import chain
from typing import Final, Literal

import trio

from sandbox.capabilities import generated_defaults
from sandbox.capabilities.body_store import BodyStore
from sandbox.capabilities.durable_steps import BEGIN_URL, END_URL
from sandbox.capabilities.reserved_urls import url_starts_with
from sandbox.capabilities.result_order import READ_URL, SAVE_URL
from sandbox.errors import ActFailed, Fault, FaultCode, PortRefused
from sandbox.formats import json_cbor
from sandbox.formats.original import Original
from sandbox.gate import read_request
from sandbox.hostcall import (
    STARTED_MAX,
    TEXT_BYTES_MAX,
    Answer,
    Argument,
    Call,
    Frame,
    WaitingClient,
)
from sandbox.pacing import uncontended
from sandbox.pacing.race import result_unless
from sandbox.pacing.signal import Signal
from sandbox.runtimes.base import (
    RETRY_MARK,
    STEP_HASH_PREFIX,
    UNMATCHED_FUNCTIONS,
    UNMATCHED_HASH,
    StepsPort,
    UnsentPort,
)
from sandbox.runtimes.native.loopback.calls import FETCH, HostCalls, OpenCall, RecentWrite
from sandbox.runtimes.native.loopback.downloads import BodyPipe
from sandbox.runtimes.native.loopback.encoded_uploads import hash_without_encoding
from sandbox.runtimes.native.loopback.server import (
    WaitClosed,
)

ENDED: Final = Fault(FaultCode.CANCELLED, "the task of this request has ended")
_CUT_OFF: Final = Fault(FaultCode.UNKNOWN, "the request was cut off because its task has ended")
_NOT_SENT: Final = Fault(FaultCode.CANCELLED, "not sent: the client stopped waiting")
_PROMPT: Final = "inference.prompt"
_RANDOM: Final = "task.random"
_QUICK: Final = (*UNMATCHED_FUNCTIONS, "task.history", _RANDOM)
# Releases up to 0.9 stored the retry marker as `task.random(1)`, so that call needs another hash.
_RANDOM_BYTE_HASH: Final = b"akshi: one random byte".ljust(32)
_WITHDRAWAL: Final = ("task.ask", (json_cbor.dumps({"withdraw": True}),))
# One thread can take another's stored result of these calls, so a retry may make more of them.
_HARMLESS: Final = ("task.now", "task.wait", _RANDOM)
REPLAY_IDLE_S: Final = 5.0  # allows for computing between two calls, and delays a real mismatch
EXIT_NOTICED_S: Final = 1.0  # the node notices a program's exit within this, usually in 10 ms


@dataclass(eq=False, repr=False)
class TaskCalls(HostCalls):
    """Makes one task's host calls concurrently, by sending them to `frames`.

    SQL statements, questions, and progress or text updates each have their own serial queue, so
    they stay in order and never wait for calls of another kind.

    Threads may make their calls in a different order when a task is retried. Each call is therefore
    matched to a stored call by its hash. While unmatched stored calls remain, a new call fails the
    task, unless it is a prompt that can be matched by position (`sandbox.agents.prompt_records`).

    There is one more exception. If all of the unmatched calls were still waiting for approval, none
    of them was sent, so the new call replaces them (`sandbox.agents.unsent_calls`). That is how an
    order with a random idempotency key survives a restart.

    Attributes:
        delays_new_calls: whether a new call first waits for other threads to repeat the stored
            calls. None of those can depend on it, or its result would have been stored too.
        unsent: the earlier attempts' calls that were never sent.
        waiting: the number of pending calls, excluding those that the node answers immediately.
        active_s: when such a call last started or ended, or else when the task started.
        has_diverged: whether a call did not match the earlier attempt.
    """

    frames: trio.MemorySendChannel[Frame]
    earlier_calls: Callable[[], Mapping[int, bytes | None]] = dict
    bodies: BodyStore | None = None
    _: KW_ONLY
    allows_large_uploads: bool = True
    is_lone_prompt: Callable[[int, int | None], bool] = lambda _number, _following: False
    delays_new_calls: bool = False
    unsent: UnsentPort | None = None
    steps: StepsPort | None = None

    def __post_init__(self) -> None:
        self.waiting = 0
        self.active_s = trio.current_time()
        self.has_ended = self.has_diverged = self._is_interrupted = False
        self._next = -1  # the next call number; -1 until the stored calls are loaded
        self._unrepeated: dict[bytes, list[int]] = {}  # the numbers of stored calls, by hash
        self._replay_ended = trio.Event()
        self._ended = trio.Event()
        self._heard = Signal()  # the program has made a call, or the task has ended
        self._open: dict[int, tuple[OpenCall, trio.Semaphore]] = {}
        self.writes: list[RecentWrite] = []
        self._quick, self._sql, self._question = (trio.Semaphore(1) for _ in range(3))
        self._others = trio.Semaphore(STARTED_MAX - 3)

    async def body_store(self) -> BodyStore | None:
        return self.bodies if self.allows_large_uploads else None

    async def recent_writes(self) -> list[list[RecentWrite]]:
        return [self.writes]

    @property
    def open_steps(self) -> Collection[int]:
        return () if self.steps is None else self.steps.open

    @property
    def is_replaying(self) -> bool:
        """Whether the task has yet to repeat a call of an earlier attempt."""
        return self._read_earlier()

    async def start(
        self,
        function: str,
        *arguments: Argument,
        streams: bool = False,
        original: Original | None = None,
        wait_closed: WaitClosed | None = None,
        step: int | None = None,
    ) -> OpenCall:
        """See `HostCalls.start`. `wait_closed` returns once the client has stopped waiting.

        `step` is the number of the step whose body makes the call.
        """
        self._heard.notify()
        digest = _RANDOM_BYTE_HASH if (function, arguments) == (_RANDOM, (1,)) else None
        if function == FETCH:
            digest = _hash_of_step(arguments[0]) or hash_without_encoding(function, arguments)
        if self.delays_new_calls and (function, arguments) == _WITHDRAWAL:
            digest = UNMATCHED_HASH  # a replayed question ends before it can be withdrawn
        call = Call(0, function, arguments, original=original, replaced_hash=digest)
        is_large = call.size > TEXT_BYTES_MAX and digest != UNMATCHED_HASH
        if self.delays_new_calls and self._read_earlier() and is_large:
            call = replace(call, replaced_hash=await trio.to_thread.run_sync(_hash_of, call))
        if wait_closed is not None:
            call = replace(call, caller=WaitingClient(wait_closed, self._has_given_up))
            if self._must_time_out(call):
                with suppress(OSError):
                    await result_unless(self._ended.wait, wait_closed)
                raise ActFailed(_NOT_SENT.code, _NOT_SENT.why)
        opened = await self._start(call, streams=streams)
        if step is not None and self.steps is not None:
            self.steps.add_call(step, opened.number)
        return opened

    async def _has_given_up(self) -> bool:
        """Return whether a connection was closed by the program, and not by a kill.

        When a program is killed, the kernel closes its connections before the node learns of the
        exit. So we wait a moment for the task to end. A further call, which is usually the retry,
        shows at once that the program is alive.
        """
        if not self.has_ended:
            with trio.move_on_after(EXIT_NOTICED_S):
                await self._heard.watch().wait()
        return not self._is_interrupted

    def _must_time_out(self, call: Call) -> bool:
        """Return whether `call` repeats one that was given up, after which the task went on.

        The program may have retried with another key, and that request may have been sent. Sending
        this one too would place the order twice. Left without a response, the client gives up as it
        did before, and the program goes on to repeat the stored calls.
        """
        if self.unsent is None or not self._must_match(call):
            return False
        digest = _hash_of(call)
        if digest in self._unrepeated or not self.unsent.was_given_up(digest):
            return False
        is_marked = any(stored.startswith(RETRY_MARK) for stored in self._unrepeated)
        return not (is_marked or self._may_replace())

    def _may_replace(self) -> bool:
        """Return whether all the stored calls that are left were waiting for approval.

        A retry marker is a stored call that is never repeated and never waits, so it prevents this.
        """
        numbers = chain.from_iterable(self._unrepeated.values())
        try:
            return self.unsent is not None and all(map(self.unsent.awaited_approval, numbers))
        except PortRefused as refused:
            raise ActFailed(refused.code, refused.why) from refused

    def _replace_unrepeated(self) -> None:
        assert self.unsent is not None, "`_may_replace` comes first"
        try:
            self.unsent.replace(sorted(chain.from_iterable(self._unrepeated.values())))
        except PortRefused as refused:
            raise ActFailed(refused.code, refused.why) from refused
        self._unrepeated.clear()
        self._replay_ended.set()

    async def _start(self, call: Call, *, streams: bool = False) -> OpenCall:
        function = call.function
        slots = self._quick if call.replaced_hash == UNMATCHED_HASH else self._slots_of(function)
        await self._acquire(slots)
        if self.delays_new_calls and self._is_early(call):
            self._release(slots)
            await self._delay(call)
            await self._acquire(slots)
        opened = OpenCall(self.bodies)
        call = replace(call, on_text=opened.add_text if streams else None, is_started=True)
        if streams and function == FETCH:
            opened.body = BodyPipe()
            call = replace(call, on_text=None, sink=opened.body)
        elif function == FETCH:
            call = replace(call, on_download=opened.begin_download)
        if slots is not self._quick:
            self._note_overlap(opened)
        if function == _PROMPT:
            call = replace(call, has_overlapped=lambda: opened.has_overlapped)
        is_chat = call.original is not None  # a request for embeddings has none
        try:
            call = self._numbered(call, is_lone_prompt=is_chat and not opened.has_overlapped)
        except ActFailed:
            self._release(slots)
            raise
        opened.number = call.number
        self._open[call.number] = (opened, slots)
        self.frames.send_nowait(call)
        return opened

    async def _acquire(self, slots: trio.Semaphore) -> None:
        self._count(slots, 1)
        try:
            await uncontended.acquire(slots)
        except trio.Cancelled:
            self._count(slots, -1)
            raise
        if self.has_ended or self.has_diverged:
            slots.release()
            raise ActFailed(ENDED.code, ENDED.why)

    def _release(self, slots: trio.Semaphore) -> None:
        self._count(slots, -1)
        slots.release()

    def _must_match(self, call: Call) -> bool:
        """Return whether `call` is only allowed as the repetition of a stored call."""
        if not self._read_earlier() or call.function in UNMATCHED_FUNCTIONS:
            return False
        if self.delays_new_calls and (call.function in _HARMLESS or _keeps_defaults(call)):
            digest = _hash_of(call)
            return digest in self._unrepeated or digest.startswith(RETRY_MARK)
        return call.replaced_hash != UNMATCHED_HASH

    def _is_early(self, call: Call) -> bool:
        """Return whether `call` is new, although stored calls have yet to be repeated."""
        if not self._must_match(call) or _hash_of(call) in self._unrepeated:
            return False
        return call.original is None or not self.is_lone_prompt(*self._next_unrepeated())

    async def _delay(self, call: Call) -> None:
        """Hold back a new call, so that other threads can repeat the stored calls first.

        If the call would replace them, and its client gives up during the delay, raise ActFailed.
        Otherwise the call and its retry would both be sent when the delay ends.
        """
        caller = call.caller
        if caller is not None and self._may_replace():
            with suppress(OSError):  # the connection cannot be watched
                if await result_unless(self._wait_for_replay, caller.wait_closed):
                    return
                if await caller.has_given_up() and self._may_replace():
                    self._replace_unrepeated()  # so that the retry is not delayed too
                raise ActFailed(_NOT_SENT.code, _NOT_SENT.why)
        await self._wait_for_replay()

    async def _wait_for_replay(self) -> Literal[True]:
        """Wait until all stored calls are repeated, or the task has stopped making calls.

        If the rest could be replaced, wait only once. Otherwise, a client that keeps timing out and
        retrying would keep the task active, and its call would never be made.
        """
        active_s = None
        while not self._replay_ended.is_set() and (self._open or active_s != self.active_s):
            active_s = self.active_s
            is_last_wait = self._may_replace()
            with trio.move_on_after(REPLAY_IDLE_S):
                await self._replay_ended.wait()
            if is_last_wait:
                break
        return True

    def _note_overlap(self, opened: OpenCall) -> None:
        for other, slots in self._open.values():
            if slots is not self._quick:
                other.has_overlapped = opened.has_overlapped = True

    async def mark(self, kind: bytes = RETRY_MARK) -> int:
        """Make this task unsafe to retry, by recording a dummy host call in its replay log.

        A retried task must repeat every recorded call before it may make a new one. It never
        repeats the dummy call, so any new call fails the retry. `kind` starts with RETRY_MARK.
        Return the call's number.
        """
        self._read_earlier()
        digest = kind + self._next.to_bytes(32 - len(kind))  # differs from every stored marker
        opened = await self._start(Call(0, _RANDOM, (1,), replaced_hash=digest))
        if self.steps is not None:
            self.steps.marks.add(opened.number)
        await opened.answer()
        return opened.number

    def answered(self, frame: Answer) -> None:
        """Deliver a host call's result. It is ignored if the task has already ended."""
        if frame.number in self._open:
            opened, slots = self._open.pop(frame.number)
            self._release(slots)
            opened.end(frame.result)

    def end(self, *, is_interrupted: bool = False) -> None:
        """Fail the open calls and all later ones. An interrupted task may get another attempt."""
        self.has_ended = True
        self._is_interrupted = is_interrupted
        self._ended.set()
        self._heard.notify()
        self._replay_ended.set()
        for number in list(self._open):
            self.answered(Answer(number, _CUT_OFF))

    def _slots_of(self, function: str) -> trio.Semaphore:
        if function in _QUICK:
            return self._quick
        if function == "task.ask":
            return self._question
        return self._sql if function.startswith("database.") else self._others

    def _count(self, slots: trio.Semaphore, change: int) -> None:
        if slots is not self._quick:
            self.waiting += change
            self.active_s = trio.current_time()

    def _read_earlier(self) -> bool:
        """Return whether this retried task has recorded host calls that it has not yet repeated.

        The calls recorded by earlier attempts are loaded on first use.
        """
        if self._next < 0:
            earlier = self.earlier_calls()
            self._next = max(earlier, default=-1) + 1
            for number, digest in earlier.items():
                if digest is not None:
                    self._unrepeated.setdefault(digest, []).append(number)
        return bool(self._unrepeated)

    def _numbered(self, call: Call, *, is_lone_prompt: bool) -> Call:
        """Return `call` with the number of the stored call that it repeats, or a new number."""
        if not self._must_match(call):
            return self._with_new_number(call)
        digest = _hash_of(call)
        if digest in self._unrepeated:
            return replace(call, number=self._take_number(digest))
        first, following = self._next_unrepeated()
        if is_lone_prompt and self.is_lone_prompt(first, following):
            stored = next(key for key, numbers in self._unrepeated.items() if numbers[0] == first)
            return replace(call, number=self._take_number(stored), replaced_hash=stored)
        # A marker stands for a request that may be another task's, so it replaces nothing.
        if not digest.startswith(RETRY_MARK) and self._may_replace():
            self._replace_unrepeated()
            # An approval is tied to a number, so a new number cannot use an old call's approval.
            return self._with_new_number(call)
        self.has_diverged = True  # reusing another call's number makes the gate fail the task
        return replace(call, number=first)

    def _with_new_number(self, call: Call) -> Call:
        self._next += 1
        return replace(call, number=self._next - 1)

    def _next_unrepeated(self) -> tuple[int, int | None]:
        first, *later = heapq.nsmallest(2, chain.from_iterable(self._unrepeated.values()))
        return first, later[0] if later else None

    def _take_number(self, digest: bytes) -> int:
        number = self._unrepeated[digest].pop(0)
        if not self._unrepeated[digest]:
            del self._unrepeated[digest]
        if not self._unrepeated:
            self._replay_ended.set()
        return number


@dataclass(frozen=True, slots=True)
class ClientCalls(HostCalls):
    """Makes a task's host calls for one client, which may stop waiting for them."""

    calls: TaskCalls
    wait_closed: WaitClosed | None
    step: int | None = None

    async def body_store(self) -> BodyStore | None:
        return await self.calls.body_store()

    async def recent_writes(self) -> list[list[RecentWrite]]:
        return await self.calls.recent_writes()

    async def start(
        self,
        function: str,
        *arguments: Argument,
        streams: bool = False,
        original: Original | None = None,
    ) -> OpenCall:
        return await self.calls.start(
            function,
            *arguments,
            streams=streams,
            original=original,
            wait_closed=self.wait_closed,
            step=self.step,
        )


def _hash_of_step(request: Argument) -> bytes | None:
    """Return the hash to store for the begin or the end of a step, or None for another request."""
    if url_starts_with(request, (END_URL,)):
        return UNMATCHED_HASH  # a replay gets the outcome from the step's begin
    if url_starts_with(request, (SAVE_URL, READ_URL)):
        return UNMATCHED_HASH  # a replay reads the order, and does not save it again
    if isinstance(request, bytes) and url_starts_with(request, (BEGIN_URL,)):
        return (STEP_HASH_PREFIX + hashlib.sha256(request).digest())[:32]
    return None


def _keeps_defaults(call: Call) -> bool:
    """Return whether `call` only stores generated values, so that it may be new in a replay."""
    return call.function == FETCH and url_starts_with(call.arguments[0], (generated_defaults.URL,))


def _hash_of(call: Call) -> bytes:
    return call.replaced_hash or read_request(call, is_held=False).hash
