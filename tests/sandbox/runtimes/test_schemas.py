"""Deriving schemas is bounded, grants nothing, and happens once for each version of the code."""

import itertools
import json
import signal
from types import SimpleNamespace

import pytest
import trio

from sandbox.errors import WorkerLost
from sandbox.formats.agent_schemas import UNKNOWN_SCHEMAS
from sandbox.hostcall import AttemptLimits, Call, GuestReturned
from sandbox.runtimes.base import Exit, StartFailed
from sandbox.runtimes.wasm.kept import Code, CodePart
from sandbox.runtimes.wasm.schemas import SchemaQueries, may_be_typed

SCHEMAS = '{"input_schema":{"default":0.5},"output_schema":{}}'


class ScriptedWorker:
    def __init__(self, frames):
        self.frames = iter(frames)
        self.is_killed = False

    async def send(self, _frame):
        pass

    async def receive(self):
        frame = next(self.frames, None) or await trio.sleep_forever()
        if isinstance(frame, Exception):
            raise frame
        return frame

    async def wait(self):
        return Exit(signal=signal.SIGSYS)

    def kill(self):
        self.is_killed = True

    close = kill


def returned(text):
    return [GuestReturned(ok=True, text=text, fuel_used=0)]


async def start(queries, cid, frames, *, is_marked=True):
    """Start new code, and return whether its first worker was asked for schemas."""
    image = SimpleNamespace(cid=cid)
    worker = ScriptedWorker(frames)
    queries.expect("sales", image, may_be_typed=is_marked)
    assert await queries.derive(image, worker, AttemptLimits(1)) == worker.is_killed
    assert not await queries.derive(image, ScriptedWorker([]), AttemptLimits(1))
    return worker.is_killed


async def test_only_new_code_that_may_be_typed_is_asked():
    published = []
    queries = SchemaQueries(lambda _, schemas: published.append(schemas))
    assert await start(queries, "a", [Call.of_guest(0, "task.now", ()), *returned(SCHEMAS)])
    assert not await start(queries, "a", [])
    assert not await start(queries, "b", [], is_marked=False)
    assert await start(queries, "c", returned("null"))
    assert published == [SCHEMAS, SCHEMAS, "", ""]


@pytest.mark.parametrize(
    ("frames", "problem"),
    [
        ([Call.of_guest(0, "filesystem.read-file", ("/a",))], "calls filesystem.read-file"),
        ([], "took over"),
        (itertools.repeat(Call.of_guest(0, "task.log", ("info", ""))), "host calls"),
        (returned(SCHEMAS.replace("0.5", '"' + "ø" * 9_000 + '"')), "16 KiB"),
        (returned(SCHEMAS.replace("0.5", "[" * 23 + "]" * 23)), "nested"),
        (returned('[{"text": "hello"}]'), "expected the objects"),
    ],
)
async def test_unusable_answer_publishes_no_schemas(frames, problem, autojump_clock):
    published = {}
    queries = SchemaQueries(published.__setitem__)
    assert await start(queries, "a", frames)
    assert published == {"sales": UNKNOWN_SCHEMAS}
    assert problem in queries.problems["a"]


async def test_jail_violation_is_reported_like_that_of_any_start():
    with pytest.raises(StartFailed) as caught:
        await start(SchemaQueries(pytest.fail), "a", [WorkerLost(why="gone")])
    assert caught.value.how.violation


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("answer = akshi.typed(total)", True),
        ("@sdk.typed\ndef answer(", True),
        ("from akshi import Task, typed\nanswer = typed(total)", True),
        ("# The user typed this. See py.typed.", False),
    ],
)
def test_source_is_recognized_by_its_decorator(source, expected):
    assert may_be_typed(Code("", {"own": CodePart.of(json.dumps(source).encode())})) == expected
