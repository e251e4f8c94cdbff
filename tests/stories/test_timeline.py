"""The owner sees what a task did and how it ended, in both tiers. Another firm sees much less."""

import threading
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from akshi_mesh.client import NotCompleted, OutcomeUnknown
from akshi_mesh.features.task import operations as tasks
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow, needs_jail]

CLERK = """
import akshi

def pay():
    return 5

def mail():
    raise ValueError("no address")

def ship():
    akshi.http.fetch("SITE/ship", method="POST")

def answer(task):
    if task.text == "sold out":
        raise akshi.Rejected("sold out")
    if task.text == "nap":
        akshi.task.wait(600_000)
    akshi.step(pay)
    akshi.task.progress("paid <b>\\x1b[2J")
    if task.text == "hang":
        akshi.step(ship)
    if task.text == "delegate":
        akshi.a2a.wait([akshi.a2a.send("self/sleeper", "nap")], 600_000)
    akshi.approval("Discount for " + task.text)
    try:
        akshi.step(mail)
    except akshi.StepFailed as failed:  # which would pause the task
        raise akshi.GiveUp(failed.text) from None
"""
AGENT = """
[[agents]]
name = "clerk{tier}"
source = "{source}"
tier = {tier}
labels = false
capabilities = {{ http_fetch = true, a2a = true }}
endpoints.allowed = ["private {site}/ship"]
peers.allowed = ["self/sleeper"]
approval.http_fetch = false
"""
TIERS = pytest.mark.parametrize("agent", ["clerk1", "clerk2"])


class Hanging(QuietHandler):
    def do_POST(self):
        self.server.reached.release()
        self.server.ends.wait()


@pytest.fixture(scope="module")
def firms():
    with ExitStack() as stack:
        parent = stack.enter_context(world.directory())
        site = stack.enter_context(LoopbackServer(Hanging))
        site.reached = threading.Semaphore(0)
        site.ends = threading.Event()
        stack.callback(site.ends.set)
        url = site.url
        (source := parent / "clerk.py").write_text(CLERK.replace("SITE", url))
        config = "".join(AGENT.format(tier=tier, source=source, site=url) for tier in (1, 2))
        config += f'[[agents]]\nname = "sleeper"\nsource = "{source}"\n'
        shop = world.node(parent, "shop", config)
        buyer = world.node(parent, "buyer")
        stack.enter_context(world.running(shop, buyer))
        shop.trust(buyer, "a2a:*")
        buyer.trust(shop)
        yield SimpleNamespace(shop=shop, buyer=buyer, site=site)


def timeline(node, task):
    entries = node.process.client.task(task.id).timeline()
    return [(entry["kind"], entry["name"], entry["status"]) for entry in entries]


def ended(task):
    with pytest.raises(NotCompleted) as raised:
        task.result(wait_s=world.WAIT_S)
    return raised.value


def wait_for_decision(shop, task):
    def is_parked():
        return any(agent["tasks_parked"] for agent in shop.must("agents", "list", "--json").objects)

    world.wait_until(is_parked, "a parked task")
    (request,) = shop.must("approvals", "list", "--json").objects
    assert request["task_id"] == task.id
    return request["id"]


@TIERS
def test_owner_sees_each_step_and_decision_once_and_the_other_firm_none(firms, agent):
    shop = firms.shop
    task = firms.buyer.process.client.send(f"shop/{agent}", "Doe")
    shop.must("approvals", "approve", wait_for_decision(shop, task))
    assert "not undone: pay" in ended(task).task["why"]
    assert timeline(shop, task) == [
        ("step", "pay", "done"),
        ("decision", "Discount for Doe", "approved"),
        ("step", "mail", "failed"),
    ]
    for command in (("task", "get"), ("why",)):
        here = " ".join(shop.must(*command, task.id).out.split())
        there = firms.buyer.must(*command, task.id).out
        assert all(text in here for text in ("step pay", "step mail", "Discount for Doe"))
        assert not any(text in there for text in ("step pay", "step mail", "Discount"))
        assert all("paid <b>" in out and "\x1b" not in out for out in (here, there))
    assert timeline(firms.buyer, task) == []


@TIERS
def test_task_that_is_cancelled_between_steps_names_them_without_doubt(firms, agent):
    task = firms.buyer.process.client.send(f"shop/{agent}", "Roe")
    wait_for_decision(firms.shop, task)
    assert task.id in firms.shop.must("task", "list", "--waiting-over", "0.001s").out
    assert task.id not in firms.shop.must("task", "list", "--waiting-over", "1h").out
    task.cancel()
    cancelled = ended(task)
    assert type(cancelled) is NotCompleted
    assert "not undone: pay" in cancelled.task["why"]
    assert task.id not in firms.shop.must("task", "list", "--waiting-over", "0.001s").out


@TIERS
def test_task_that_is_cancelled_during_a_post_is_unknown_everywhere(firms, agent):
    shop = firms.shop
    task = shop.process.client.send(f"self/{agent}", "hang", message_id=f"order-{agent}")
    assert firms.site.reached.acquire(timeout=world.WAIT_S)
    task.cancel()
    assert type(ended(task)) is OutcomeUnknown
    (listed, *_) = shop.must("task", "list", "--outcome", "unknown").out.splitlines()
    assert (listed.split()[0], "outcome unknown" in listed) == (task.id, True)
    found = shop.process.client.call(tasks.list_, outcome="unknown", limit=1)
    assert [info["message_id"] for info in found] == [f"order-{agent}"]
    assert task.id not in shop.must("task", "list", "--outcome", "failed").out
    for command in (("task", "get"), ("why",)):
        out = shop.must(*command, task.id).out
        assert all(text in out for text in ("unknown", f"order-{agent}", "step ship", "/ship"))
    assert ("call", "http-fetch.fetch", "unknown") in timeline(shop, task)
    assert "outcome unknown" in shop.must("task", "cancel", task.id).out


def test_rejection_is_named_everywhere(firms):
    task = firms.buyer.process.client.send("shop/clerk1", "sold out")
    ended(task)
    for node in (firms.shop, firms.buyer):
        assert "rejected" in node.must("task", "list", "--outcome", "rejected").out
        assert "rejected" in node.must("why", task.id).out


@TIERS
def test_why_names_the_subtask_that_a_task_waits_for(firms, agent):
    shop = firms.shop
    task = shop.process.client.send(f"self/{agent}", "delegate")

    def is_waiting():
        assert not task.info()["final"], task.info()["why"]
        return "waits for subtask" in shop.must("why", task.id).out

    world.wait_until(is_waiting, "wait for the subtask")
    (subtask,) = (entry for entry in task.timeline() if entry["kind"] == "subtask")
    wanted = f"it waits for subtask {subtask['id'][:8]} of agent sleeper on this node"
    assert wanted in shop.must("why", task.id).out
    task.cancel()
    ended(task)
    world.wait_until(lambda: shop.process.client.task(subtask["id"]).info()["final"], "its end")
