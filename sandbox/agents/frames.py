"""The frames between one attempt and its process, so that a replay waits for few answers.

    process                        node
      CALL 7 ────────────────────▶
             ◀──────────────────── ANSWER 8 … 71, which are known, and then ANSWER 7
      CALL 8 … 71, without waiting ▶ each is checked and answered as ever; the answer is not sent
      CALL 72 ───────────────────▶

So a guest may run ahead of the node's checks. Nothing comes of that: a guest acts only by frames,
which the node takes in their order, and the attempt ends at the first one that fails.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from sandbox.errors import Fault, Nondeterministic, PortRefused
from sandbox.hostcall import Answer, Call, Frame
from sandbox.runtimes.base import Worker

FRAMES_BYTES_MAX: Final = 4 << 20  # of one task; with more, it keeps its process until it is parked
AHEAD_MAX: Final = 64  # answers at a time; to read and send them takes a millisecond
AHEAD_BYTES: Final = 1 << 20  # no further answer is sent ahead after so many
_FRAME_BYTES: Final = 128  # of the objects around an answer


class FrameLog:
    """What an attempt and its processes have told each other.

    Args:
        stored_from: returns some answers of earlier attempts from a number on, without a gap.
            None for a native program, which is never replayed.
    """

    def __init__(self, stored_from: Callable[[int], list[Answer]] | None) -> None:
        self.calls = 0
        self._stored_from = stored_from
        self._frames: list[Frame | int] | None = None if stored_from is None else []
        self._frames_bytes = 0
        self._ahead: dict[int, Answer] = {}  # which the process has, and the attempt has not given
        self._unanswered: set[int] = set()  # started calls whose answers the process lacks

    @property
    def can_repeat(self) -> bool:
        return self._frames is not None

    async def send(self, worker: Worker, frame: Frame) -> None:
        """Send `frame` unless the process has it already.

        Raises:
            WorkerLost: as `Worker.send`.
            PortRefused: the node refuses an answer that the guest has got; end the attempt.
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
            if self._unanswered:  # a stored answer of `task.next` may name one of them
                self._unanswered.discard(frame.number)
            else:
                self._ahead |= await _send_all(worker, self._stored_from(frame.number + 1))
        await worker.send(frame)

    async def receive(self, worker: Worker) -> Frame:
        """Return the next frame of the process. Raises as `Worker.receive`."""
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
        """Bring a new process to the last call. Raises WorkerLost, Nondeterministic."""
        assert self._frames is not None, "only then a task gives up its process"
        answers = (frame for frame in self._frames if isinstance(frame, Answer))
        ahead: dict[int, Answer] = {}
        started: set[int] = set()
        for frame in self._frames:
            if isinstance(frame, int):
                made = await worker.receive()
                if _digest(made) != frame:
                    number = made.number if isinstance(made, Call) else 0
                    raise Nondeterministic(number, why="it did something else in a new process")
                if isinstance(made, Call) and made.is_started:
                    started.add(made.number)
            elif not isinstance(frame, Answer):
                await worker.send(frame)
            elif ahead.pop(frame.number, None) is None:
                next(answers)  # this one
                if frame.number not in started:  # the process reads until it has this answer
                    ahead = await _send_all(worker, take_batch(answers))
                await worker.send(frame)
            if isinstance(frame, Answer):
                started.discard(frame.number)
        self._ahead = {}
        self._unanswered = started


def take_batch(answers: Iterable[Answer]) -> list[Answer]:
    """Take as many of `answers` as are sent ahead at a time."""
    few = list[Answer]()
    size = 0
    for answer in islice(answers, AHEAD_MAX):
        few.append(answer)
        if (size := size + _size(answer)) >= AHEAD_BYTES:
            break
    return few


async def _send_all(worker: Worker, answers: list[Answer]) -> dict[int, Answer]:
    """Send `answers`, and return them by number."""
    for answer in answers:
        await worker.send(answer)
    return {answer.number: answer for answer in answers}


def _require_same(sent: Answer, given: Answer) -> None:
    if given == sent:
        return
    if isinstance(given.result, Fault):
        raise PortRefused(given.result.code, given.result.why)
    raise Nondeterministic(given.number, why="its stored answer has changed")


def _size(frame: Frame) -> int:
    text = frame.result if isinstance(frame, Answer) else ""
    return _FRAME_BYTES + (len(text) if isinstance(text, str) else 0)


def _digest(frame: Frame) -> int:
    """Return a number for a call. A guest that finds two calls with the same fools itself."""
    if isinstance(frame, Call):
        return hash((frame.number, frame.function, frame.arguments, frame.is_started))
    return 0
