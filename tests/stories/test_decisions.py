"""Orders wait for a person's decision on a real node, across crashes and changes."""

import random
import shutil

import pytest

from akshi_mesh.client import NotCompleted, OutcomeUnknown, Rejected
from akshi_mesh.features.approvals import operations as approvals
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow

ORDERS = """
import akshi

def answer(task):
    approval = akshi.approval(task.text, data={"left": 7})
    return f"booked {task.text} ({len(approval.by)}) {approval.note}".strip()
"""


@pytest.fixture(scope="module")
def supplier():
    with world.directory() as at:
        (at / "orders.py").write_text(ORDERS)
        node = world.node(at, "supplier", world.agent("orders", at / "orders.py"))
        with world.running(node):
            node.wait_agents_ready()
            yield node


def pending(node, count):
    wait_until(lambda: len(node.process.client.call(approvals.list_)) == count, f"{count} requests")
    return node.process.client.call(approvals.list_)


@pytest.mark.job("extended")
def test_300_orders_are_listed_by_summary_and_answered_in_any_order(supplier):
    client = supplier.process.client
    tasks = {f"PO-{number}": client.send("self/orders", f"PO-{number}") for number in range(300)}
    infos = pending(supplier, 300)
    listed = supplier.must("approvals", "list").out
    assert all(f"“{order}”" in listed for order in tasks)
    assert "skipped 300 decisions" in supplier.must("approvals", "approve", "--all", "--yes").err
    assert supplier.type("approvals", "always", infos[0]["id"], "--yes").code != 0

    random.Random(1).shuffle(infos)
    denied = {info["summary"].split()[-1] for info in infos[:30]}
    supplier.must("approvals", "deny", *(info["id"] for info in infos[:30]), "--note", "sold out")
    for order in denied:
        with pytest.raises(Rejected, match="not approved"):
            tasks[order].result(wait_s=WAIT_S)
    supplier.must("approvals", "approve", "--capability", "decision", "--yes")
    for order in tasks.keys() - denied:
        assert tasks[order].result(wait_s=WAIT_S) == f"booked {order} (1)"


def test_decision_keeps_its_id_through_a_crash_and_new_code_and_settings(supplier):
    task_id = supplier.process.client.send("self/orders", "PO-1").id
    (before,) = pending(supplier, 1)
    supplier.process.kill()
    with (supplier.home / "runtime.toml").open("a") as config:
        config.write("[agents.capabilities]\njournal = true\n")
    supplier.start()
    (supplier.home.parent / "orders.py").write_text(ORDERS + "# changed\n")
    supplier.must("agents", "reload", "orders", "--approve")
    assert pending(supplier, 1) == [before]
    supplier.must("approvals", "approve", before["id"], "--note", "by Friday")
    task = supplier.process.client.task(task_id)
    assert task.result(wait_s=WAIT_S) == "booked PO-1 (1) by Friday"


@pytest.mark.parametrize("tier", ["1", pytest.param("2", marks=needs_jail)])
@pytest.mark.job("extended")
def test_restored_node_warns_of_an_order_that_may_have_been_approved(tmp_path, monkeypatch, tier):
    (passphrase := tmp_path / "passphrase").write_text("correct horse")
    passphrase.chmod(0o600)
    with world.directory() as at, world.running(node := world.node(at, "supplier")):

        def with_passphrase(command, *options):
            with monkeypatch.context() as patch:
                patch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
                node.must(command, str(tmp_path / "backup"), *options)

        (at / "code").mkdir()
        (at / "code/orders.py").write_text(ORDERS)
        node.must("agents", "add", str(at / "code/orders.py"), "--tier", tier, "--no-trial")
        task_ids = [node.process.client.send("self/orders", text).id for text in ("PO-1", "PO-2")]
        first, _ = pending(node, 2)
        with_passphrase("backup")
        node.process.kill()
        shutil.rmtree(node.home)
        with_passphrase("restore", "--keep-access")
        node.start(listen=node.address)

        assert node.type("approvals", "approve", first["id"]).code
        node.must("task", "resume", "--all")
        for request in pending(node, 2):
            assert "restored from a backup" in request["why"]
            node.must("approvals", "deny", request["id"])
        for task_id in task_ids:
            with pytest.raises(OutcomeUnknown):
                node.process.client.task(task_id).result(wait_s=WAIT_S)
        fresh = node.process.client.send("self/orders", "PO-3")
        node.must("approvals", "approve", pending(node, 1)[0]["id"])
        assert fresh.result(wait_s=WAIT_S) == "booked PO-3 (1)"


def test_packaged_agent_may_ask_once_its_owner_agrees(supplier):
    at = supplier.home.parent
    supplier.must("agents", "pack", "orders", "--out", str(at / "orders.akshi"))
    buyer = world.node(at, "buyer")
    with world.running(buyer):
        buyer.must("agents", "add", str(at / "orders.akshi"))
        with pytest.raises(NotCompleted, match="decision = true"):
            buyer.process.client.ask("self/orders", "PO-2", wait_s=WAIT_S)
        assert not buyer.process.client.call(approvals.list_, state="all")
        config = buyer.home / "runtime.toml"
        section = "[agents.approval]\n"
        text = config.read_text()
        text += "" if section in text else f"\n{section}"
        config.write_text(text.replace(section, f"{section}decision = true\n"))
        buyer.must("reload")
        buyer.process.client.send("self/orders", "PO-3")
        assert pending(buyer, 1)[0]["capability"] == "decision"


@needs_jail
def test_replay_with_another_summary_pauses_and_asks_nobody(supplier):
    path = supplier.home.parent / "stamped" / "stamped.py"
    path.parent.mkdir()
    path.write_text("import time\n" + ORDERS.replace("(task.text,", "(str(time.time_ns()),"))
    supplier.must("agents", "add", str(path), "--tier", "2", "--no-trial")
    task_id = supplier.process.client.send("self/stamped", "PO-4").id
    (asked,) = pending(supplier, 1)
    supplier.process.kill()
    supplier.start()
    supplier.must("approvals", "approve", asked["id"])
    task = supplier.process.client.task(task_id)
    wait_until(lambda: task.info()["is_held"], "the pause")
    assert "cannot replay the task" in task.info()["error"]
    assert len(supplier.process.client.call(approvals.list_, state="all", agent="stamped")) == 1
