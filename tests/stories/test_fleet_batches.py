"""A batch on a fleet survives crashes, new workers and a broken release.

`--slow night` runs the same stories with three workers, and 20,000 inputs or AKSHI_BATCH_INPUTS.
"""

import json
import os
import signal
import subprocess
from collections import Counter

import pytest

from akshi_mesh.features.agents.packages.format import WantedLimits
from testnet.processes import COMMAND
from tests.brokers import needs_broker
from tests.forks import Fork
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.stories.worker_fleet import worker_fleet

pytestmark = [pytest.mark.slow("extended"), needs_broker]

SMALL = 48
FULL = int(os.environ.get("AKSHI_BATCH_INPUTS", "20000"))
CLERK = """
import time
import akshi

def answer(task):
    while akshi.http.fetch("URL/" + task.text).status != 200:
        time.sleep(1)
    return "done " + task.text
"""
BROKEN = "def answer(task):\n    raise ValueError('a bad release')\n"


class Gate(LoopbackServer):
    """Records each input's side effect. Inputs from `limit` on must wait, which pauses a batch."""

    def __init__(self):
        super().__init__(_Handler)
        self.limit = 0
        self.passed = []
        self.waiting = set()


class _Handler(QuietHandler):
    def do_GET(self):
        number = int(self.path[1:])
        may_pass = number < self.server.limit
        (self.server.passed.append if may_pass else self.server.waiting.add)(number)
        self.send_body(200 if may_pass else 202, b"")


class Batch:
    def __init__(self, home, gate, folder, size):
        self.gate = gate
        self.size = size
        self.jobs = 4 if size == SMALL else 64
        self.output = folder / "results.jsonl"
        self.command = None
        inputs = folder / "inputs.txt"
        inputs.write_text("".join(f"{number}\n" for number in range(size)))
        self.arguments = ["task", "map", "@gpu/clerk", str(inputs), "--home", str(home)]
        self.arguments += ["--output", str(self.output), "--jobs", str(self.jobs)]

    def start(self, *options):
        self.command = Fork(
            [*COMMAND, *self.arguments, *options], stderr=subprocess.PIPE, text=True
        )

    def kill(self):
        self.command.kill()
        self.command.communicate()

    def _wait(self, is_done):
        """Wait for as long as the batch makes progress."""
        while not is_done():
            assert self.command.poll() is None or is_done(), self.command.communicate()
            count = len(self.gate.passed)
            world.wait_until(
                lambda count=count: is_done() or len(self.gate.passed) > count, "progress"
            )

    def advance(self, share, *, pauses=True):
        """Run this share of the inputs, and return when the workers hold all open tasks.

        Without `pauses`, return a little earlier, while tasks and results are in flight.
        """
        self.gate.limit = limit = int(self.size * share)
        if pauses:
            self._wait(lambda: self.gate.waiting.issuperset(range(limit, limit + self.jobs)))
        else:
            self._wait(lambda: len(self.gate.passed) >= limit - self.size // 10)

    def finish(self):
        """Open the gate, and return the command's exit code and diagnostics."""
        self.gate.limit = self.size
        self._wait(lambda: self.command.poll() is not None)
        _, said = self.command.communicate()
        return self.command.returncode, said

    def assert_completes(self):
        code, said = self.finish()
        assert code == 0, said
        results = map(json.loads, self.output.read_text().splitlines())
        expected = [(number, f"done {number}") for number in range(self.size)]
        assert [(result["index"], result["text"]) for result in results] == expected
        assert Counter(self.gate.passed) == Counter(range(self.size))


@pytest.fixture(scope="module")
def gate():
    with Gate() as server:
        yield server


def is_nightly(request):
    return "night" in (request.config.option.slow or ())


def capability(gate):
    return f"http_fetch:private GET {gate.url}"


@pytest.fixture(scope="module")
def fleet(request, gate):
    with worker_fleet(3 if is_nightly(request) else 2, capability(gate)) as fleet:
        deploy(fleet, gate, "1", CLERK)
        yield fleet


def deploy(fleet, gate, version, source):
    limits = WantedLimits(wall_clock_s=600)
    fleet.deploy(version, source.replace("URL", gate.url), capability(gate), limits=limits)


@pytest.fixture(
    params=[
        pytest.param(SMALL, id="small"),
        pytest.param(FULL, id="full", marks=[pytest.mark.job("night"), pytest.mark.timeout(0)]),
    ]
)
def batch(request, fleet, gate, tmp_path):
    if request.param != SMALL and not is_nightly(request):
        pytest.skip("the full size needs --slow night")
    gate.limit = 0
    gate.passed.clear()
    gate.waiting.clear()
    batch = Batch(fleet.hq.home, gate, tmp_path, request.param)
    yield batch
    if batch.command and batch.command.poll() is None:
        batch.kill()


def test_each_input_runs_once_through_kills_of_command_node_and_broker(fleet, batch):
    batch.start()
    batch.advance(0.2, pauses=False)
    batch.kill()
    batch.start()
    batch.advance(0.5, pauses=False)
    fleet.hq.process.kill()
    batch.kill()
    fleet.hq.start(listen="off")
    batch.start()
    batch.advance(0.8, pauses=False)
    fleet.kill_and_restart_broker()
    batch.assert_completes()


def test_batch_completes_after_every_worker_is_replaced(fleet, batch):
    batch.start("--at-least-once")
    batch.advance(0.5)
    for worker in list(fleet.workers):
        fleet.destroy(worker)
    for _ in range(1 if batch.size == SMALL else 3):
        fleet.add_worker()
    batch.assert_completes()


def test_broken_release_stops_the_batch_and_rollback_completes_it(fleet, gate, batch):
    batch.start()
    batch.advance(0.2)
    deploy(fleet, gate, "2", BROKEN)
    # Let the open tasks finish first, because each success would restart the count of failures.
    batch.command.send_signal(signal.SIGSTOP)
    gate.limit = batch.size
    world.wait_until(lambda: not fleet.pool()["assigned"], "end of the old version's tasks")
    failed = fleet.pool()["failed"]
    batch.command.send_signal(signal.SIGCONT)
    code, said = batch.finish()
    assert code == 5
    assert "a bad release" in said
    assert 20 <= fleet.pool()["failed"] - failed <= 20 + batch.jobs

    fleet.hq.must("agents", "rollback", "clerk", "--everywhere")
    assert set(fleet.versions()) == {"1"}
    batch.start("--retry-failed")
    batch.assert_completes()
