"""Promises 1 and 2 under attack: a hostile guest can end only its own task."""

import re
import threading
import time
from collections.abc import Iterator

import pytest

from tests.promises import world
from tests.promises.world import HOSTILE, Node, agent

pytestmark = pytest.mark.slow("processes")

# The expected outcome of each of the hostile agent's modes: a failure code or a result.
FAILS = {
    "spin": "timeout",
    "recurse": "trapped",
    "huge-call": "guest-error",
    "huge-result": "invalid-result",
    "badutf8-call": "trapped",
    "badutf8-result": "trapped",
    "wild-call": "trapped",
    "wild-result": "trapped",
    "wild-text": "trapped",
    "misaligned-result": "trapped",
    "wrong-case": "trapped",
    "wild-realloc": "trapped",
    "calling-realloc": "trapped",
    "flood": "timeout",
    "flood-journal": "timeout",
    "flood-log": "timeout",
    "flood-progress": "out-of-fuel",
    "trap": "trapped",
    "exit-early": "invalid-result",
    "not-json": "invalid-result",
    "not-parts": "invalid-result",
    "many-parts": "invalid-result",
    "late": "timeout",
}
ANSWERS = {"grow": "1024", "many": "lives on", "deny 300": "300", "count": "1"}
# Needs two attempts with different configurations; the crash tests cover it.
DIFFERS = "nondeterministic"
SOON = "wall_clock_s = 0.5\nfuel = 1_000_000_000_000_000"
WEARY = "fuel = 250_000"  # progress extends the time limit, so fuel must end it
WHO = {"flood-progress": "weary"}
PAUSE_S = 0.1  # an attack takes half a second


@pytest.fixture(scope="module")
def host() -> Iterator[Node]:
    with world.directory() as directory:
        agents = [
            agent("hostile", HOSTILE / "hostile.wasm", capabilities=["journal"], limits=SOON),
            agent("patient", HOSTILE / "hostile.wasm", capabilities=["journal"]),
            agent("weary", HOSTILE / "hostile.wasm", limits=WEARY),
            agent("echo", "echo"),
        ]
        node = world.node(directory, "host", "".join(agents))
        with world.running(node):
            node.wait_agents_ready()
            yield node


class Neighbour(threading.Thread):
    """Repeatedly sends tasks to the other agent, and records each wrong result."""

    def __init__(self, host: Node) -> None:
        super().__init__(daemon=True)
        self._host = host
        self._over = threading.Event()
        self.asked = 0
        self.wrong: list[object] = []

    def run(self) -> None:
        while not self._over.is_set():
            text = f"hello {self.asked}"
            task = self._host.ask("self/echo", text)
            self.asked += 1
            if task["text"] != text:
                self.wrong.append(task)
            time.sleep(PAUSE_S)

    def end(self) -> None:
        self._over.set()
        self.join()


def test_every_attack_ends_only_its_own_task(host: Node) -> None:
    """Promises 1 and 2: each mode ends with a reason, and the other agent misses no task."""
    neighbour = Neighbour(host)
    neighbour.start()
    ends: dict[str, str] = {}
    try:
        for mode in (*FAILS, *ANSWERS):
            # Give attacks that finish on their own enough time, even on a busy machine.
            agent = "hostile" if FAILS.get(mode) == "timeout" else WHO.get(mode, "patient")
            task = host.ask(f"self/{agent}", mode)
            assert task["final"], mode
            assert task["state"] == f"TASK_STATE_{'FAILED' if mode in FAILS else 'COMPLETED'}", task
            ends[mode] = task["result"]["metadata"]["code"] if mode in FAILS else task["text"]
            assert mode in ANSWERS or task["why"], "no failure is mute"
    finally:
        neighbour.end()
    assert ends == {**FAILS, **ANSWERS}
    assert neighbour.wrong == []
    assert neighbour.asked
    # The attacks are audited, and the agent and the node are still healthy.
    world.wait_until(
        lambda: {a["state"] for a in host.must("agents", "list", "--json").objects} == {"ready"},
        "new worker for each agent",
    )
    assert host.must("status", "--json").objects[0]["warnings"] == []
    lines = host.must("audit", "tail", "-n", "10000", "--json").objects
    events = {line["event"] for line in lines}
    assert {"refused", "killed"} <= events
    assert "violation" not in events, "a hostile guest is not a broken jail"
    assert host.must("fsck").code == 0


def test_failed_attack_leaves_no_journal_entries(host: Node) -> None:
    """Promise 3: entries staged by a task that did not finish are discarded."""
    read = host.type("journal", "read", "hostile", "--json").objects
    assert read == []


def test_every_attack_of_the_hostile_guest_is_tested() -> None:
    source = (HOSTILE / "hostile.zig").read_text()
    listed = re.search(r"const Attack = enum \{(.*?)\};", source, re.DOTALL)
    assert listed
    tried = {mode.split()[0] for mode in (*FAILS, *ANSWERS, DIFFERS)}
    assert set(re.findall(r"[a-z0-9-]+", listed[1])) == tried
