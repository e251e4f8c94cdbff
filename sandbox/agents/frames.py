"""Records the frames between an attempt and its worker, and pipelines results during replay.

    process                        node
      CALL 7 ────────────────────▶
             ◀──────────────────── stored ANSWER 8 … 71, followed by ANSWER 7
      CALL 8 … 71, without waiting ▶ each is checked as usual, but its result is not resent
      CALL 72 ───────────────────▶

A guest can therefore run ahead of the node's checks. This is safe because it can only act through
frames. The node processes them in order and aborts the attempt at the first failed check.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from sandbox.errors import Fault, Nondeterministic, PortRefused
from sandbox.hostcall import UNNUMBERED, Answer, Call, Frame
from sandbox.runtimes.base import Worker

FRAMES_BYTES_MAX: Final = 4 << 20  # per task; above this, it keeps its process until it is parked
AHEAD_MAX: Final = 64  # results per batch; loading and sending them takes 1 ms
AHEAD_BYTES: Final = 1 << 20  # a batch ends once it reaches this size
_FRAME_BYTES: Final = 128  # estimated object overhead per frame


class FrameLog:
    """A log of one attempt's messages to and from its worker, for replay into a new worker.

    Args:
        stored_from: Returns consecutive results of earlier attempts, from a given call number.
            None for a native agent, which is never replayed.
    """

    def __init__(self, stored_from: Callable[[int], list[Answer]] | None) -> None:
        self.calls = 0
        self._stored_from = stored_from
        # Sent frames are kept in full. Received frames only need comparing, so they are kept as
        # hashes.
        self._frames: list[Frame | int] | None = None if stored_from is None else []
        self._frames_bytes = 0
        # Results sent early that the attempt has yet to confirm.
        self._ahead: dict[int, Answer] = {}
        self._unanswered: set[int] = set()  # started calls whose results have not been sent

    @property
    def can_repeat(self) -> bool:
        return self._frames is not None

    async def send(self, worker: Worker, frame: Frame) -> None:
        """Log `frame` and send it to the worker.

        During replay, stored host call results are sent in batches before the worker asks for them.
        If `frame` is such a result, it is compared with the one already sent instead.

        Raises:
            WorkerLost: See `Worker.send`.
            PortRefused: The node refused a call whose stored result the guest already has.
                The attempt must be aborted.
        """
        if self._frames is not None:
            self._frames.append(frame)
            self._frames_bytes += _size(frame)
            if self._frames_bytes > FRAMES_BYTES_MAX:
                self._frames = None
        if isinstance(frame, Answer) and self._stored_from is not None:
            if (sent := self._ahead.pop(frame.number, None)) is not None:
                _require_same(sent, frame)
                return
            # Do not send ahead: a stored `task.next` result could name one of these calls.
            if self._unanswered:
                self._unanswered.discard(frame.number)
            elif frame.number < UNNUMBERED:
                self._ahead |= await _send_all(worker, self._stored_from(frame.number + 1))
        await worker.send(frame)

    async def receive(self, worker: Worker) -> Frame:
        """Receive and log the worker's next frame. Raises the same errors as `Worker.receive`."""
        frame = await worker.receive()
        self.calls += 1
        if self._stored_from is None:
            return frame
        if isinstance(frame, Call) and frame.is_started and frame.number not in self._ahead:
            self._unanswered.add(frame.number)
        if self._frames is not None:
            self._frames.append(_digest(frame))
        return frame

    async def repeat(self, worker: Worker) -> None:
        """Bring a new worker process to the old one's state by replaying the logged messages.

        Raises WorkerLost, Nondeterministic.
        """
        assert self._frames is not None, "a task is only suspended while its log is complete"
        answers = (frame for frame in self._frames if isinstance(frame, Answer))
        ahead: dict[int, Answer] = {}
        started: set[int] = set()
        for frame in self._frames:
            if isinstance(frame, int):
                made = await worker.receive()
                if _digest(made) != frame:
                    number = made.number if isinstance(made, Call) else 0
                    raise Nondeterministic(
                        number, why="the agent behaved differently when replayed in a new process"
                    )
                if isinstance(made, Call) and made.is_started:
                    started.add(made.number)
            elif not isinstance(frame, Answer):
                await worker.send(frame)
            elif ahead.pop(frame.number, None) is None:
                next(answers)  # skip the current frame
                # A blocking call keeps reading until its result arrives, so sending ahead cannot
                # deadlock.
                if frame.number not in started:
                    ahead = await _send_all(worker, take_batch(answers))
                await worker.send(frame)
            if isinstance(frame, Answer):
                started.discard(frame.number)
        self._ahead = {}
        self._unanswered = started


def take_batch(answers: Iterable[Answer]) -> list[Answer]:
    """Take the next batch of host call results from `answers`.

    The batch ends after AHEAD_MAX results, or as soon as its size reaches AHEAD_BYTES.
    """
    batch = list[Answer]()
    size = 0
    for answer in islice(answers, AHEAD_MAX):
        batch.append(answer)
        size += _size(answer)
        if size >= AHEAD_BYTES:
            break
    return batch


async def _send_all(worker: Worker, answers: list[Answer]) -> dict[int, Answer]:
    for answer in answers:
        await worker.send(answer)
    return {answer.number: answer for answer in answers}


def _require_same(sent: Answer, given: Answer) -> None:
    if given == sent:
        return
    if isinstance(given.result, Fault):
        raise PortRefused(given.result.code, given.result.why)
    raise Nondeterministic(given.number, why="the call's stored result has changed")


def _size(frame: Frame) -> int:
    text = frame.result if isinstance(frame, Answer) else ""
    return _FRAME_BYTES + (len(text) if isinstance(text, str) else 0)


def _digest(frame: Frame) -> int:
    """Return the hash of a host call frame, or 0 for other frames.

    The hash need not be collision-resistant: a collision only harms the guest that causes it.
    """
    if isinstance(frame, Call):
        return hash((frame.number, frame.function, frame.arguments, frame.is_started))
    return 0
