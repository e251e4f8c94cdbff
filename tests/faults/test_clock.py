"""With a skewed clock, both nodes report the cause, and no task is lost or run twice."""

import json
import sys
import time
from functools import partial
from pathlib import Path

import pytest

from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.grant import operations as grant
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.features.trust import operations as trust
from identity.grants import grant_bytes
from testnet.processes import NodeProcess, agent, mesh_journal
from tests.forks import ForkedNode
from tests.testnet.pair import Pair, Site, conserved, is_linked, wait_until

pytestmark = pytest.mark.slow("processes")

SHIFTED = Path(__file__).with_name("shifted_clock.py")
SCRIBE = mesh_journal("scribe") + agent("scribe", capabilities=["journal"])
CALLER = Path(__file__).parent.parent / "agents" / "caller.wasm"
BUYER = f"""
[[agents]]
name = "buyer"
wasm_path = "{CALLER}"
[agents.capabilities]
spend = true
[agents.approval]
spend = {{ when = "never" }}
[agents.spend]
daily = "1.00EUR"
rails = ["ledger"]
"""
HOUR_S = 3_600
DAY_S = 24 * HOUR_S
LIMIT_S = 120.0
MANY = 1_000
TURN_S = 1.0  # the interval at which a node checks its clock


def test_task_from_sender_with_fast_clock_runs_after_clock_is_corrected(
    tmp_path: Path,
) -> None:
    pair, offset = _pair_with_a_shifted(tmp_path)
    with pair.running():
        _set_clock_offset(offset, HOUR_S)
        a, b = pair.a.node.client, pair.b.node.client
        task = a.call(task_operations.send, "b/scribe", "from the future")["id"]
        wait_until(
            lambda: any("clock" in why for why in a.call(node_api.status)["refusals"]),
            LIMIT_S,
            "word",
        )
        assert any("60 min ahead" in why for why in a.call(node_api.status)["refusals"])
        assert any("60 min ahead" in why for why in b.call(node_api.status)["refusals"])
        told = a.call(task_operations.why, task)
        assert any("60 min ahead" in line for line in told["story"])
        assert "clocks" in told["hint"]
        assert conserved(a.call(node_api.status)["tasks"])
        assert a.call(node_api.status)["tasks"]["queued"] == 1

        _set_clock_offset(offset, 0)
        again = pair.a.node.client.call(task_operations.send, "b/scribe", "in time")["id"]
        wait_until(
            lambda: a.call(task_operations.get, again)["final"], LIMIT_S, "end of a task in time"
        )
        assert a.call(task_operations.get, again)["state"] == "TASK_STATE_COMPLETED"
        assert conserved(a.call(node_api.status)["tasks"])


def test_receiver_with_skewed_clock_runs_each_task_once(tmp_path: Path) -> None:
    pair, offset = _pair_with_a_shifted(tmp_path, shifted_hosts=True)
    with pair.running():
        a, b = pair.a.node.client, pair.b.node.client
        ids: list[str] = []
        for shift in (0, HOUR_S, 0, -HOUR_S, 0):
            _set_clock_offset(offset, shift)
            ids.append(b.call(task_operations.send, "a/scribe", f"task {len(ids)}")["id"])
            if shift >= 0:  # with a slow clock, the task is still in the future
                wait_until(lambda: _stored(pair) == len(ids), LIMIT_S, "entry")
            if shift > 0:  # the node re-signs the result once its clock is correct
                wait_until(
                    lambda: any("clock" in why for why in a.call(node_api.status)["refusals"]),
                    LIMIT_S,
                    "word",
                )
        # The future-dated result arrives later, and both sides report why.
        in_time = [id_ for number, id_ in enumerate(ids) if number != 1]
        wait_until(
            lambda: all(b.call(task_operations.get, id_)["final"] for id_ in in_time),
            LIMIT_S,
            "results",
        )
        assert {b.call(task_operations.get, id_)["state"] for id_ in in_time} == {
            "TASK_STATE_COMPLETED"
        }
        assert any("60 min ahead" in why for why in b.call(node_api.status)["refusals"])
        assert conserved(b.call(node_api.status)["tasks"])
        # The entry written at that time is also stored, and marked until its timestamp.
        assert _stored(pair) == len(ids)
        shown = a.call(journals.read, "scribe", limit=MANY)["entries"]
        assert len(shown) == len(ids)
        assert {e["task_id"] for e in shown if not e.get("is_in_future")} == set(in_time)
        assert a.call(node_api.fsck)["ok"]


def _stored(pair: Pair) -> int:
    return sum(journal["entries"] for journal in pair.a.node.client.call(journals.list_))


def _pair_with_a_shifted(tmp_path: Path, *, shifted_hosts: bool = False) -> tuple[Pair, Path]:
    offset = tmp_path / "offset"
    _set_clock_offset(offset, 0)
    pair = Pair.create(tmp_path, of_a=SCRIBE if shifted_hosts else "", of_b=SCRIBE)
    pair.a.node.command = (sys.executable, str(SHIFTED), str(offset))
    return pair, offset


def _set_clock_offset(offset: Path, seconds: int) -> None:
    """Move the clock of node A, which may be running."""
    beside = offset.with_suffix(".new")
    beside.write_text(str(seconds))
    beside.replace(offset)


@pytest.mark.parametrize("shift_s", [2 * DAY_S, 3_650 * DAY_S, -2 * DAY_S, -100 * 365 * DAY_S])
def test_node_recovers_when_wrong_startup_clock_is_corrected(tmp_path: Path, shift_s: int) -> None:
    """The clock is off by days or starts in 1970. No restart is needed, and `status` warns."""
    offset = tmp_path / "offset"
    _set_clock_offset(offset, max(shift_s, -int(time.time())))
    config = SCRIBE + '[[journals]]\nname = "notes"\n'
    node = ForkedNode.create("a", tmp_path / "a", config)
    node.command = (sys.executable, str(SHIFTED), str(offset))
    try:
        node.launch()
        node.wait_ready()
        _assert_node_works(node)
        _set_clock_offset(offset, 0)
        wait_until(
            lambda: any("the clock was" in line for line in _warnings(node)), LIMIT_S, "word"
        )
        assert 0 < node.client.call(node_api.status)["up_s"] < DAY_S
        assert abs(node.client.call(node_api.status)["started_ms"] / 1_000 - time.time()) < DAY_S
        assert any(("ahead" if shift_s > 0 else "behind") in line for line in _warnings(node))
        assert any("trust list" in line for line in _warnings(node)) == (shift_s > 0)
        _assert_node_works(node)
        node.stop()
        node.launch()
        node.wait_ready()
        _assert_node_works(node)
    finally:
        node.stop()


def _warnings(node: NodeProcess) -> list[str]:
    return node.client.call(node_api.status)["warnings"]


def _assert_node_works(node: NodeProcess) -> None:
    """Check that a short-lived task completes and a new entry is visible immediately."""
    client = node.client
    task = client.call(
        task_operations.wait,
        client.call(task_operations.send, "self/scribe", "now", expires_s=300)["id"],
        wait_s=LIMIT_S,
    )
    assert task["state"] == "TASK_STATE_COMPLETED", task
    entry = client.call(journals.append, "notes", tag="", text="now")["id"]
    assert entry in {
        seen["id"] for seen in client.call(journals.read, "notes", limit=MANY)["entries"]
    }


def test_brief_clock_jump_loses_no_records_and_resets_no_budget(tmp_path: Path) -> None:
    """Audit records, revoked grants and spending survive a two-second jump, years ahead or a day
    back.
    """
    pair, offset = _pair_with_a_shifted(tmp_path)
    for site, config in ((pair.a, BUYER), (pair.b, "")):
        site.node.config.write_text(config)
    a, b = pair.a, pair.b
    try:
        for site in (a, b):
            site.start()
            site.wait_ready()
        assert "ok" in _charge(a.node)
        assert "budget" in _charge(a.node)
        until_ms = int((time.time() + DAY_S - HOUR_S) * 1_000)
        given = a.node.client.call(
            grant.make, b.node.client.call(node_api.whoami), until_ms=until_ms
        )
        b.node.client.call(trust.add, a.node.client.call(node_api.whoami), address=a.listen)
        b.node.client.call(grant.use, grant_bytes(given.text))
        wait_until(partial(is_linked, b.node), LIMIT_S, "link")
        a.node.client.call(grant.drop, given.id)
        for shift_s in (800 * DAY_S, -DAY_S):
            records = len(a.node.client.call(audit.tail, limit=MANY))
            _set_clock_offset(offset, shift_s)
            time.sleep(2 * TURN_S)
            assert "budget" in _charge(a.node)
            _set_clock_offset(offset, 0)
            assert "budget" in _charge(a.node)
            assert len(a.node.client.call(audit.tail, limit=MANY)) >= records
            assert a.node.client.call(grant.list_) == []
            assert _link_state_after_dial(b.node, a) == "down", (
                "what was withdrawn does not count again"
            )
    finally:
        for site in (a, b):
            site.node.stop()
            site.port.close()


def _charge(node: NodeProcess) -> str:
    """Charge the agent's whole daily budget, and return the result."""
    order = {"amount_micros": 1_000_000, "currency": "EUR", "rail": "ledger", "payee": "shop"}
    text = json.dumps([["spend.charge", json.dumps(order)]])
    task = node.client.call(task_operations.send, "self/buyer", text)["id"]
    return node.client.call(task_operations.wait, task, wait_s=LIMIT_S)["text"]


def _link_state_after_dial(node: NodeProcess, other: Site) -> str:
    """The state of the link to `other` after a first try."""
    did = other.node.client.call(node_api.whoami)
    node.client.call(trust.remove, did)
    node.client.call(trust.add, did, address=other.listen)
    states = []

    def has_tried() -> bool:  # the next attempt may start at any time, so query only once
        states.append(node.client.call(node_api.peers)[0]["state"])
        return states[-1] in {"linked", "down"}

    wait_until(has_tried, LIMIT_S, "first try")
    return states[-1]
