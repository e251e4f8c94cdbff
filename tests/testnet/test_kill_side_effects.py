"""Promise 3 for side effects: a node killed at any moment sends each request at most once."""

import json
import os
import random
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as task_operations
from testnet.processes import NodeProcess
from tests.forks import ForkedNode
from tests.http_server import LoopbackServer, QuietHandler
from tests.testnet.pair import resume_what_waits

pytestmark = pytest.mark.slow("processes")

CALLER = Path(__file__).parent.parent / "agents" / "caller.wasm"
TASKS = 40
KILLS_MIN = 6
LIFE_S = 0.4  # at most, from when the node is ready until it is killed
ANSWER_S = 0.02  # server delay, so that many kills fall between request and response
SETTLED_S = 60.0
SEED = "KILL_SEED"


class Stub(LoopbackServer):
    """Counts requests by path."""

    def __init__(self) -> None:
        super().__init__(_Answer)
        self.asked: Counter[str] = Counter()


class _Answer(QuietHandler):
    server: Stub

    def do_POST(self) -> None:
        self.server.asked[self.path] += 1
        time.sleep(ANSWER_S)
        self.send_body(200, b"ok")


@pytest.fixture
def stub() -> Iterator[Stub]:
    with Stub() as stub:
        yield stub


def test_request_is_sent_at_most_once_however_often_the_node_is_killed(
    tmp_path: Path, stub: Stub
) -> None:
    seed = int(os.environ.get(SEED) or random.SystemRandom().randrange(2**32))
    print(f"the same schedule again: {SEED}={seed}")
    chance = random.Random(seed)
    node = ForkedNode.create("a", tmp_path / "a", _config(stub.server_address[1]))
    kills, tasks = 0, {}
    try:
        node.launch()
        node.wait_ready()
        while len(tasks) < TASKS or kills < KILLS_MIN:
            killer = threading.Timer(chance.uniform(0, LIFE_S), node.kill)
            killer.start()
            _send_until_it_dies(node, tasks, stub.server_address[1])
            killer.join()
            kills += 1
            node.stop()
            node.launch()
            node.wait_ready()
        resume_what_waits(node)
        ends = _ends(node, list(tasks.values()))
        assert node.client.call(node_api.fsck)["ok"]
    finally:
        node.stop()
    print(f"{kills} kills, ends: {Counter(ends.values())}")
    assert stub.asked, "nothing was asked at all"
    assert max(stub.asked.values()) == 1
    assert set(ends.values()) <= {"ok", "unknown"}
    for path, task in tasks.items():
        # The guest's result is accurate: a response means exactly one request, and only an unknown
        # outcome leaves open whether the request was sent.
        if ends[task] == "ok":
            assert stub.asked[path] == 1


def _send_until_it_dies(node: NodeProcess, tasks: dict[str, str], port: int) -> None:
    while True:
        path = f"/{len(tasks)}"
        fetch = {"url": f"http://127.0.0.1:{port}{path}", "method": "POST", "body": "x"}
        text = json.dumps([["http-fetch.fetch", json.dumps(fetch)]])
        try:
            tasks[path] = node.client.call(
                task_operations.send, "self/caller", text, message_id=path
            )["id"]
        except Unavailable:
            return
        if len(tasks) >= 2 * TASKS:
            time.sleep(LIFE_S)
            return


def _ends(node: NodeProcess, ids: list[str]) -> dict[str, str]:
    """How the one call of each task ended."""
    ends: dict[str, str] = {}
    for id in ids:
        task = node.client.call(task_operations.wait, id, wait_s=SETTLED_S)
        assert task["final"], task
        assert task["state"] == "TASK_STATE_COMPLETED", task
        (answer,) = json.loads(task["text"])
        ends[id] = "ok" if "ok" in answer else answer["code"]
    return ends


def _config(port: int) -> str:
    return (
        f'[[agents]]\nname = "caller"\nwasm_path = "{CALLER}"\n'
        "[agents.capabilities]\nhttp_fetch = true\n"
        f'[agents.endpoints]\nallowed = ["private POST http://127.0.0.1:{port}"]\n'
        "[agents.limits]\nworkers = 4\n"
    )
