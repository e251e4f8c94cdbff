"""The parser of the runner's messages, and the limits of its channel."""

import random
import socket
from contextlib import suppress

import pytest
import trio
import trio.testing

from sandbox import hostcall
from sandbox.errors import ProtocolBroken
from sandbox.hostcall import Answer, Call, Chunk, FrameKind
from sandbox.runtimes.base import Assignment
from sandbox.runtimes.native.in_jail.runner.frames import AddressedParser, addressed, given_up
from sandbox.runtimes.native.loopback.tasks import ProgramTask, TaskTable
from sandbox.runtimes.native.runner import channel


@pytest.mark.parametrize("seed", range(10))
def test_parser_joins_any_split_and_raises_only_its_own_error(seed):
    chance = random.Random(seed)
    sent = [
        (chance.randbytes(32).hex(), chance.random() < 0.5, Call(n, "task.write", ("é" * n,)))
        for n in range(5)
    ]
    data = b"".join(addressed(task_id, frame, flag=flag) for task_id, flag, frame in sent)
    for at in range(len(data)):
        parser = AddressedParser(FrameKind.CALL)
        assert [*parser.feed(data[:at]), *parser.feed(data[at:])] == sent
        damaged = data[:at] + chance.randbytes(1) + data[at + 1 :]
        with suppress(ProtocolBroken):
            assert len(list(AddressedParser(FrameKind.CALL).feed(damaged))) <= len(sent)


@pytest.mark.parametrize("frame", [Chunk(bytes(32)), Chunk(b"\2" * 33), Call(0, "task.now", ())])
def test_message_without_a_valid_address_is_refused(frame):
    with pytest.raises(ProtocolBroken):
        list(AddressedParser(FrameKind.CALL).feed(hostcall.encode(frame)))


@pytest.fixture
async def with_five_calls():
    """Yield a channel and its task, whose runner sent five calls and reads nothing."""
    table = TaskTable(pytest.fail)
    task = ProgramTask({"id": "11" * 32}, Assignment("", None, dict, dict, dict), dict)
    task.is_taken = True
    table.add(task)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        for number in range(5):
            theirs.sendall(addressed(task.id, Call(number, "filesystem.read-file", ("a" * 100,))))
        yield channel.RunnerChannel(ours, table, pytest.fail, log=None), task


@pytest.mark.parametrize(("limit", "value"), [("OPEN_CALLS_MAX", 2), ("OPEN_BYTES_MAX", 200)])
async def test_channel_reads_no_call_beyond_its_limits(with_five_calls, monkeypatch, limit, value):
    monkeypatch.setattr(channel, limit, value)
    served, task = with_five_calls
    async with trio.open_nursery() as nursery:
        nursery.start_soon(served.serve)
        for _ in range(3):
            call = await task.frames.receive()
            await trio.testing.wait_all_tasks_blocked()
            assert task.calls.waiting == 2
            task.calls.answered(Answer(call.number, ""))
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("frame", "closed"), [(given_up(1), [1]), (given_up(7), [])])
async def test_runner_gives_up_only_the_call_that_it_names(frame, closed):
    table = TaskTable(pytest.fail)
    task = ProgramTask({"id": "11" * 32}, Assignment("", None, dict, dict, dict), dict)
    task.is_taken = True
    table.add(task)
    found = []

    async def watch(call):
        await call.caller.wait_closed()
        found.append(call.number)

    ours, theirs = socket.socketpair()
    with ours, theirs:
        for sent in (Call(0, "task.wait", (9,)), Call(1, "task.wait", (9,)), frame):
            theirs.sendall(addressed(task.id, sent))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(channel.RunnerChannel(ours, table, pytest.fail, log=None).serve)
            for _ in range(2):
                nursery.start_soon(watch, await task.frames.receive())
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert found == closed


async def test_channel_ends_if_results_stay_unread(with_five_calls, monkeypatch):
    monkeypatch.setattr(channel, "UNREAD_CHARS_MAX", 3 << 20)
    served, task = with_five_calls
    with pytest.RaisesGroup(ProtocolBroken, flatten_subgroups=True):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(served.serve)
            for _ in range(4):
                call = await task.frames.receive()
                task.calls.answered(Answer(call.number, "a" * (1 << 20)))


async def test_delivered_results_do_not_count_as_unread(with_five_calls, monkeypatch):
    monkeypatch.setattr(channel, "UNREAD_CHARS_MAX", 150)
    served, task = with_five_calls
    async with trio.open_nursery() as nursery:
        nursery.start_soon(served.serve)
        for _ in range(5):
            call = await task.frames.receive()
            task.calls.answered(Answer(call.number, "a" * 100))
            await trio.testing.wait_all_tasks_blocked()
        assert task.calls.waiting == 0
        nursery.cancel_scope.cancel()
