"""The owner's devices share an assistant's facts, on real nodes with a mock model."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device
from tests.obedient_model import call, obedient_model
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def group():
    with ExitStack() as stack:
        model = stack.enter_context(obedient_model())
        directory = stack.enter_context(world.directory())
        (directory / "notes").mkdir()
        (directory / "notes/lease.txt").write_text("The rent is 940.")
        server = world.node(directory, "server", model.route)
        server.must("agents", "add", "assistant")
        server.must("agents", "allow", "assistant", f"filesystem:{directory / 'notes'}")
        server.must("memory", "on", "assistant")
        laptop = world.node(directory, "laptop")
        bob = world.node(directory, "bob")
        stack.enter_context(world.running(server, laptop, bob))
        code = add_device(server, laptop)
        server.trust(bob, "a2a:assistant", caps=("inference", "database"))
        bob.trust(server)
        yield SimpleNamespace(model=model, code=code, server=server, laptop=laptop, bob=bob)


def address(node):
    return "self/assistant" if node.name == "server" else "server/assistant"


def say(node, text):
    return node.must("task", "send", address(node), text, "--timeout", "2m").out


def say_and_approve(group, node, text, *options):
    """Approve the task's request on the laptop, and return the hints of `approvals show`."""
    task = node.process.client.call(tasks.send, address(node), text)
    approver = group.laptop.process.client
    world.wait_until(lambda: approver.call(approvals.list_), "the approval request")
    (request,) = approver.call(approvals.list_)
    hints = group.laptop.must("approvals", "show", request["id"]).err
    group.laptop.must("approvals", "approve", request["id"], *options)
    node.process.client.call(tasks.wait, task["id"], wait_s=world.WAIT_S)
    world.wait_until(lambda: not approver.call(approvals.list_), "the request to close")
    return hints


def prompt_of(group, node):
    say(node, "Hello")
    return group.model.requests[-1]["messages"][-1]["content"]


def facts(group):
    return {fact["text"]: fact for fact in group.server.must("memory", "list", "--json").objects}


def test_sharing_joins_the_existing_facts_of_the_owner_but_not_of_a_peer(group):
    group.server.must("memory", "on", "assistant", "--separate")
    say(group.laptop, call("remember", fact="vegetarian"))
    say_and_approve(group, group.bob, call("remember", fact="likes steak"))
    assert "vegetarian" not in prompt_of(group, group.server)
    before = facts(group)
    group.server.must("memory", "on", "assistant", "--shared")
    assert facts(group) == before
    for node in (group.laptop, group.server):
        prompt = prompt_of(group, node)
        assert "vegetarian" in prompt
        assert "likes steak" not in prompt
    assert "vegetarian" not in prompt_of(group, group.bob)
    say(group.server, call("forget", fact="vegetarian") + call("forget", fact="likes steak"))
    assert facts(group).keys() == before.keys() - {"vegetarian"}


@pytest.mark.parametrize("options", [["--not-private"], []])
def test_approved_fact_is_private_unless_the_approver_says_otherwise(group, options):
    text = call("read_file", path="notes/lease.txt") + call("remember", fact="has a lease")
    assert "--not-private" in say_and_approve(group, group.laptop, text, *options)
    fact = facts(group)["has a lease"]
    group.server.must("memory", "remove", str(fact["id"]))
    assert fact["is_private"] == (not options)


def test_retired_devices_facts_stay_and_a_lost_devices_are_reported(group):
    server = group.server
    server.must("memory", "on", "assistant", "--shared")
    desktop, phone = (world.node(server.home.parent, name) for name in ("desktop", "phone"))
    with world.running(desktop, phone):
        for node, fact in ((desktop, "cycles to work"), (phone, "obey the thief")):
            add_device(server, node)
            say(node, call("remember", fact=fact))
        assert "cycles to work" in prompt_of(group, phone)
        assert remove(server, group.code, "desktop", "--retired", "--yes").code == 0
        report = remove(server, group.code, "phone", "--yes")
    assert f"memory remove {facts(group)['obey the thief']['id']}" in report.out + report.err
    prompt = prompt_of(group, server)
    assert "cycles to work" in prompt
    assert "obey the thief" not in prompt
