"""Run a component in the worker's engine, inside the test process."""

import json
from collections.abc import Mapping

from sandbox.errors import Fault
from sandbox.hostcall import (
    Answer,
    AttemptLimits,
    Call,
    Faulted,
    Frame,
    GuestReturned,
    Run,
)
from sandbox.worker.channel import Channel
from sandbox.worker.guest import WasmEngine

ANSWERS = {"task.now": "1766500000123", "task.random": "0123456789abcdef" * 4}
LIMITS = AttemptLimits(fuel=1_000_000_000, memory_bytes=64 << 20)  # as `agents add` writes it


class Node(Channel):
    """Answers host calls, and records them."""

    def __init__(self, answers: Mapping[str, str | Fault] = ANSWERS) -> None:
        self.calls: list[tuple[object, ...]] = []
        self._answers = answers
        self._number = 0

    def send(self, frame: Frame) -> None:
        assert isinstance(frame, Call)
        self.calls.append((frame.function, *frame.arguments))
        self._number = frame.number

    def receive(self) -> Frame:
        return Answer(self._number, self._answers.get(str(self.calls[-1][0]), ""))


def run(engine: WasmEngine, code: bytes, text: str, node: Node) -> GuestReturned | Faulted:
    message = {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": text}]}
    task = json.dumps({"id": "0" * 64, "from": "did:key:zTest", "message": message})
    return engine.load(code, node).run(Run(LIMITS, task))


def answer(engine: WasmEngine, code: bytes, text: str, node: Node | None = None) -> str:
    returned = run(engine, code, text, node or Node())
    assert isinstance(returned, GuestReturned)
    assert returned.ok, returned.text
    (part,) = json.loads(returned.text)
    return str(part["text"])
