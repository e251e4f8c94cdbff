"""Power loss is as safe as any other crash, with default settings and at the worst moments."""

import json
import sys
import time
from collections import Counter
from pathlib import Path

import pytest

from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from identity.keys import SigningKey
from testnet.processes import NodeProcess
from tests.faults import slow_disk_node
from tests.faults.slow_disk_node import COPY, FLUSH_S, lose_unflushed
from tests.forks import ForkedNode
from tests.http_server import LoopbackServer, QuietHandler
from tests.testnet.pair import Pair, Site, reserved_port, wait_until

pytestmark = pytest.mark.slow("processes")

CALLER = Path(__file__).parent.parent / "agents" / "caller.wasm"
WAIT_S = 120.0
TABLE = ["database.execute", "CREATE TABLE IF NOT EXISTS tickets (name TEXT)", ""]


class Shop(LoopbackServer):
    """Counts orders, and never responds to the first request for each."""

    def __init__(self):
        super().__init__(Order)
        self.orders = Counter()


class Order(QuietHandler):
    def do_POST(self):
        self.server.orders[self.path] += 1
        if self.server.orders[self.path] == 1:
            self.rfile.read()  # until the node is gone


class Mesh:
    """Node `a` sends tasks to the agent `caller` on node `b`, whose power fails."""

    def __init__(self, pair, shop):
        self.pair, self.shop, self.b = pair, shop, pair.b.node
        self.agent_log = self.b.home.databases_path / "caller.db-wal"

    def send(self, *calls):
        return self.pair.a.node.client.call(tasks.send, "b/caller", json.dumps(calls))["id"]

    def answers(self, task_id):
        task = self.pair.a.node.client.call(tasks.wait, task_id, wait_s=WAIT_S)
        assert task["state"] == "TASK_STATE_COMPLETED", task
        return json.loads(task["text"])

    def take_ticket(self, name):
        insert = ["database.execute", f"INSERT INTO tickets VALUES ('{name}')", ""]
        return self.send(TABLE, ["journal.append", "ticket", name], insert)

    def times_kept(self, name):
        """Return how often a ticket occurs in the agent's database and in its journal."""
        count = ["database.query", f"SELECT count(*) FROM tickets WHERE name = '{name}'", ""]
        (rows,) = self.answers(self.send(count))
        return json.loads(rows["ok"])["rows"][0][0], self.entries("caller").count(name)

    def entries(self, name):
        return [entry["text"] for entry in self.b.client.call(journal.read, name)["entries"]]

    def cut_power(self, *, is_agent_log_written_back=False):
        self.b.kill()
        wait_until(lambda: not self.pair.survivors(), WAIT_S, "end of its processes")
        lose_unflushed(Path(f"{self.b.home.database_path}-wal"))
        if not is_agent_log_written_back:
            lose_unflushed(self.agent_log)
        self.pair.b.start()
        self.b.wait_ready()


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    folder = tmp_path_factory.mktemp("power")
    with Shop() as shop:
        config = (
            f'[[agents]]\nname = "caller"\nwasm_path = "{CALLER}"\n'
            "capabilities = { http_fetch = true, database = true, journal = true }\n"
            f'[agents.endpoints]\nallowed = ["private POST {shop.url}"]\n'
        )
        a, b = (
            ForkedNode.create("a", folder / "a", ""),
            NodeProcess.create("b", folder / "b", config),
        )
        b.command = (sys.executable, "-I", slow_disk_node.__file__)
        with Pair(Site(a, reserved_port()), Site(b, reserved_port())).running() as pair:
            caps = ["database", "http_fetch", "journal"]
            b.client.call(trust.add, a.did, allow=["a2a:*"], caps=caps)
            yield Mesh(pair, shop)


@pytest.fixture
def mesh(running):
    running.answers(running.send(TABLE))
    running.pair.b.remember_family()
    return running


def test_post_is_not_repeated_after_power_loss(mesh):
    order = {"url": f"{mesh.shop.url}/order", "method": "POST", "body": "x"}
    task_id = mesh.send(["http-fetch.fetch", json.dumps(order)])
    wait_until(lambda: mesh.shop.orders, WAIT_S, "order")
    mesh.cut_power()
    (answer,) = mesh.answers(task_id)
    assert mesh.shop.orders == {"/order": 1}
    assert answer["code"] == "unknown"


def test_rows_and_entries_of_delivered_result_survive_power_loss(mesh):
    task_id = mesh.take_ticket("answered")
    mesh.answers(task_id)
    mesh.cut_power()
    assert mesh.times_kept("answered") == (1, 1)


def test_journal_entry_of_delivered_result_survives_power_loss(mesh):
    mesh.answers(mesh.send(["journal.append", "note", "alone"]))
    mesh.cut_power()
    assert mesh.entries("caller").count("alone") == 1


def test_rows_flushed_before_their_result_are_not_duplicated(mesh):
    copy = Path(COPY.format(mesh.agent_log))
    task_id = mesh.take_ticket("halfway")
    wait_until(lambda: b"halfway" in copy.read_bytes(), WAIT_S, "flush of the agent's database")
    time.sleep(FLUSH_S / 4)  # node.db is being flushed, but any other moment must also be safe
    mesh.cut_power(is_agent_log_written_back=True)
    mesh.answers(task_id)
    assert mesh.times_kept("halfway") == (1, 1)


def test_acknowledged_entry_and_queued_task_survive_power_loss(mesh):
    away = str(SigningKey.from_seed(bytes(32)).did)
    mesh.b.client.call(trust.add, away, name="away")
    task_id = mesh.b.client.call(tasks.send, "away/echo", "hello")["id"]
    mesh.b.client.call(journal.append, "caller", "by the owner")
    mesh.cut_power()
    assert mesh.b.client.call(tasks.get, task_id)["state"] == "TASK_STATE_SUBMITTED"
    assert "by the owner" in mesh.entries("caller")
