"""A supervisor whose guests are coroutines, for tests of waiting and parking."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from sandbox.agents.supervisor import Supervisor
from sandbox.errors import WorkerLost
from sandbox.hostcall import Call, GuestReturned
from sandbox.ports import AttemptCompleted
from sandbox.rules.endpoint import EndpointRule
from sandbox.runtimes.base import Exit
from tests.sandbox.fakes import NOW_MS, FakeNode, spec, task

DAY_MS = 86_400_000
FOREVER = (1 << 32) - 1


class Process:
    """A worker whose guest is a coroutine. It numbers its calls like a real worker."""

    pid = 0

    def __init__(self, world):
        self._world, self._count, self._arrived = world, 0, {}
        self._to_guest, self._answers = trio.open_memory_channel(100)
        self._to_node, self._frames = trio.open_memory_channel(100)
        self.is_killed = False
        world.nursery.start_soon(self._serve)

    async def _serve(self):
        try:
            async for run in self._answers:
                self._count = 0
                text = await self._world.guest(self, int(json.loads(run.task)["id"], 16))
                self._to_node.send_nowait(GuestReturned(True, json.dumps([{"text": text}]), 1))
        except trio.EndOfChannel, trio.ClosedResourceError:
            pass

    def start(self, function, *arguments, is_started=True):
        call = Call.of_guest(self._count, function, arguments)
        self._to_node.send_nowait(replace(call, is_started=is_started))
        self._count += 1
        return call.number

    async def call(self, function, *arguments):
        return await self.take(self.start(function, *arguments, is_started=False))

    async def take(self, number):
        while number not in self._arrived:
            frame = await self._answers.receive()
            self._arrived[frame.number] = frame.result
        return self._arrived.pop(number)

    async def send(self, frame):
        if self.is_killed:
            raise WorkerLost(why="killed")
        self._to_guest.send_nowait(frame)

    async def receive(self):
        async for frame in self._frames:
            return frame
        raise WorkerLost(why="killed")

    def kill(self):
        self.is_killed = True
        self._to_guest.close()
        self._to_node.close()

    close = kill

    async def wait(self):
        return Exit(signal=9)


class World:
    """A supervisor with its runtime, a slow web server, and the rows of parked tasks."""

    def __init__(self, nursery, guest, node=None):
        self.nursery, self.guest, self.node = nursery, guest, node or FakeNode()
        self.processes, self.fetched, self.parked = [], [], {}
        self.for_person = {}
        self.host = self.node.host_context()
        self.host.ports.parking = self
        began_s, began_ms = trio.current_time(), self.node.now_ms
        self.host.wall_ms = lambda: began_ms + round(1_000 * (trio.current_time() - began_s))
        self.host.settled_ms = self.host.wall_ms

    async def begin(self, **changes):
        self.supervisor = Supervisor(
            [spec(endpoints=(EndpointRule("a.org"),), **changes)],
            host_context=self.host,
            runtime=self,
        )
        runner = self.supervisor._construct(self.supervisor._specs[0])
        # Omits the deadline thread, so that virtual time works.
        await self.nursery.start(runner.run)
        return self

    async def run(self, *numbers):
        """Run tasks; return their answers, and the time that they took."""
        outcomes, began_s = {}, trio.current_time()

        async def one(number):
            ended = await self.supervisor.run_task(task(number, expires_ms=NOW_MS + 30 * DAY_MS))
            is_done = isinstance(ended, AttemptCompleted)
            outcomes[number] = json.loads(ended.parts_json)[0]["text"] if is_done else ended

        async with trio.open_nursery() as nursery:
            for number in numbers:
                nursery.start_soon(one, number)
                await trio.testing.wait_all_tasks_blocked()
        return [outcomes[number] for number in numbers], round(trio.current_time() - began_s)

    @property
    def busy(self):
        return self.host.processes

    async def cid(self, _spec):
        return "cid"

    async def prepare(self, _spec):
        return SimpleNamespace(cid="cid", contents="code", close=lambda: None)

    async def start(self, _image, _limits):
        self.processes.append(Process(self))
        return self.processes[-1]

    def park(self, task_id, *, keys, until_ms, why):
        self.parked[task_id[-1]] = until_ms

    def rest(self, task_id, *, is_for_person):
        self.for_person[task_id[-1]] = is_for_person

    def note_turn(self, _agent, _task_id):
        pass


@pytest.fixture(autouse=True)
def slow_web(monkeypatch):
    """Make each request take the number of seconds given in its path."""
    fetched = []

    async def perform(call, context, _target):
        seconds = str(call.request.url).rpartition("/")[2]
        fetched.append(seconds)
        await context.waited(trio.sleep(float(seconds)), leaves=True)
        return seconds

    monkeypatch.setattr("sandbox.capabilities.http_fetch.Fetch.perform", perform)
    return fetched


def get(seconds):
    return "http-fetch.fetch", json.dumps({"url": f"https://a.org/{seconds}"})


async def fetches(process, _number):
    return await process.call(*get(2))
