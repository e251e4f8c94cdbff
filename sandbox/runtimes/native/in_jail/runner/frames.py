"""The frames of `sandbox.hostcall`, addressed to a task. Spec: docs/spec/runner.md."""

from collections.abc import Iterator
from typing import Final

from sandbox import hostcall
from sandbox.errors import ProtocolBroken
from sandbox.hostcall import Chunk, Frame, FrameKind

NO_TASK: Final = "00" * 32
CANCEL: Final = Chunk(b"")
IDLENESS: Final = Chunk(b"idle?")  # the node's question, and with its flag the runner's answer
UNWIND: Final = Chunk(b"unwind")  # the node has parked all tasks; the runner confirms with the same
REPLAY: Final = Chunk(b"replay")  # precedes a task that has stored calls to repeat
GIVEN_UP_BYTES: Final = 4


def step_id(task_id: str, step: int) -> str:
    """Return the ID under which a step's threads and coroutines make their calls."""
    return f"{task_id[:-8]}{int(task_id[-8:], 16) ^ (step + 1):08x}"


def given_up(number: int) -> Chunk:
    """Return the runner's message that nothing waits for the result of call `number` anymore."""
    return Chunk(number.to_bytes(GIVEN_UP_BYTES))


def addressed(task_id: str, frame: Frame, *, flag: bool = False) -> bytes:
    return hostcall.encode(Chunk(bytes.fromhex(task_id) + bytes([flag]))) + hostcall.encode(frame)


class AddressedParser:
    """Splits a stream into (task ID, flag, frame), and buffers at most one frame."""

    def __init__(self, *accepted: FrameKind) -> None:
        self._parser = hostcall.Parser(frozenset({FrameKind.CHUNK, *accepted}))
        self._address = b""

    def feed(self, data: bytes) -> Iterator[tuple[str, bool, Frame]]:
        """Yield the messages that `data` completes. Raises `ProtocolBroken`."""
        self._parser.feed(data)
        while (frame := self._parser.next()) is not None:
            if address := self._address:
                self._address = b""
                yield address[:32].hex(), bool(address[32]), frame
            elif isinstance(frame, Chunk) and frame.data[32:] in (b"\0", b"\1"):
                self._address = frame.data
            else:
                raise ProtocolBroken("frame", why="expected a task ID and a flag")
