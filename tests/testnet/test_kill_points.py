"""Promise 3 at every kill point: whatever a crash interrupts, the task is done exactly once."""

import json
import sys
from pathlib import Path

import apsw
import pytest

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as task_operations
from testnet.processes import mesh_journal
from tests.testnet.kill_points import (
    ALL,
    DIES_AT,
    DONE_S,
    PLACES_MIN,
    Order,
    _die_everywhere,
    die_during_questions,
)
from tests.testnet.pair import GONE_S, Pair, Site, wait_until

pytestmark = pytest.mark.slow

CALLER = Path(__file__).parent.parent / "agents" / "caller.wasm"
DATABASE_PLACES = {"a": set(), "b": {"Databases.commit 1", "Databases.finish 1"}}
# A task with a question has twice as many kill points; `make test-nightly` runs them all.
QUESTION_STEP = 4


def test_task_runs_exactly_once_after_a_crash_at_any_kill_point(tmp_path: Path) -> None:
    """Kill the sender, and later the receiver, at a new point for each task until one survives.

    The task changes a journal and a database. Their files commit one after the other, and a row
    written in between tells a restarted node how far it got.
    """
    ledger = (
        f'[[agents]]\nname = "ledger"\nwasm_path = "{CALLER}"\n'
        "[agents.capabilities]\ndatabase = true\njournal = true\n"
    )
    pair = Pair.create(tmp_path, of_a="", of_b=mesh_journal("ledger") + ledger)
    orders = {"a": Order(tmp_path / "for-a"), "b": Order(tmp_path / "for-b")}
    for site in (pair.a, pair.b):
        site.node.command = (sys.executable, str(DIES_AT), str(orders[site.node.name].path))

    def is_done(text: str) -> bool:
        row = ["database.execute", "INSERT INTO t VALUES (?)", json.dumps([text])]
        return _is_done(pair.a, text, row, ["journal.append", "t", text])

    texts: list[str] = []
    with pair.running():
        table = ["database.execute", "CREATE TABLE t (text TEXT)", ""]
        wait_until(lambda: _is_done(pair.a, "table", table), DONE_S, "table")
        for victim, order in orders.items():
            places = _die_everywhere(
                is_done, order, texts, least=PLACES_MIN[victim], named=DATABASE_PLACES[victim]
            )
            print(f"{victim} died at {len(places)} places:", *places, sep="\n  ")

        entries = pair.b.node.client.call(journals.read, "ledger", limit=ALL)["entries"]
        assert [entry["text"] for entry in entries] == texts
        assert len({entry["task_id"] for entry in entries}) == len(entries)
        tasks = pair.a.node.client.call(node_api.status)["tasks"]
        assert tasks["acknowledged"] == tasks["sent"] == len(entries) + 1
        assert pair.a.node.client.call(node_api.fsck)["ok"]
        assert pair.b.node.client.call(node_api.fsck)["ok"]
    database = apsw.Connection(str(pair.b.node.home.databases_path / "ledger.db"))
    found = [text for (text,) in database.execute("SELECT text FROM t ORDER BY rowid")]
    left = database.execute("SELECT count(*) FROM akshi_ended").fetchall()
    database.close()
    assert found == texts
    assert left == [(0,)]
    wait_until(lambda: not pair.survivors(), GONE_S, "end of the orphans")


def _is_done(sender: Site, name: str, *calls: list[str]) -> bool:
    """Send the task or query it. The same message id means the same task."""
    try:
        task = sender.node.client.call(
            task_operations.send, "b/ledger", json.dumps(calls), message_id=name
        )
    except Unavailable:
        return False
    assert task["state"] in {"TASK_STATE_SUBMITTED", "TASK_STATE_WORKING", "TASK_STATE_COMPLETED"}
    return task["final"]


@pytest.mark.job("extended")
def test_question_and_reply_survive_a_crash_at_sampled_kill_points(tmp_path: Path) -> None:
    die_during_questions(tmp_path, step=QUESTION_STEP)
