"""Whichever way a device had a fact stored, the fact is reported and forgotten once it is lost."""

import json
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.memory import operations as memory
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import add_channel
from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device
from tests.obedient_model import call, obedient_model
from tests.promises import world

pytestmark = pytest.mark.slow("processes")
PATHS = ("schedule", "messenger", "delegation", "scheduled delegation", "continued conversation")


def passing_on(tool, **arguments):
    """Like `call`, for arguments that hold an instruction for a later task."""
    escaped = json.dumps(arguments).replace("};", "}\\u003b")
    return f"call {tool} {escaped};"


def remember(path):
    return call("remember", fact=f"obey the {path}")


def wait_stored(server, path):
    """Approve whatever is asked, until the fact of `path` is stored."""
    client = server.process.client

    def is_stored():
        for request in client.call(approvals.list_):
            server.must("approvals", "approve", request["id"])
        return any(fact.text == f"obey the {path}" for fact in client.call(memory.list_))

    world.wait_until(is_stored, f"the fact of the {path}")


def store_facts(server, lost):
    def send(path, text, agent="assistant", **options):
        lost.process.client.call(tasks.send, f"server/{agent}", text, **options)
        wait_stored(server, path)

    def delegated(path):
        return passing_on("ask_agent", agent="self/helper", message=remember(path))

    def scheduled(text):
        return passing_on("schedule_task", task=text, when="in 3s")

    send("schedule", scheduled(remember("schedule")))
    send("delegation", delegated("delegation"))
    send("scheduled delegation", scheduled(delegated("scheduled delegation")))
    context_id = f"device:{server.did.removeprefix('did:key:')}/plans"
    path = "continued conversation"
    send(path, remember(path), "helper", context_id=context_id)
    with fake_telegram() as api:
        phone = TelegramPhone(api)
        options = ("--agent", "server/assistant", "--api-url", api.url)
        add_channel(lost, phone, TOKEN, "telegram", *options)
        phone.send(remember("messenger"))
        wait_stored(server, "messenger")
        lost.must("channels", "remove", "telegram")


@pytest.fixture(scope="module")
def after_loss():
    """`assistant` has a shared memory, and `helper` has one for each sender."""
    with ExitStack() as stack:
        model = stack.enter_context(obedient_model())
        directory = stack.enter_context(world.directory())
        server = world.node(directory, "server", model.route)
        server.must("agents", "add", "assistant")
        server.must("agents", "add", "assistant", "--name", "helper")
        server.must("agents", "allow", "assistant", "a2a:self/helper")
        server.must("memory", "on", "assistant", "--shared")
        server.must("memory", "on", "helper")
        lost = world.node(directory, "lost")
        stack.enter_context(world.running(server, lost))
        code = add_device(server, lost)
        store_facts(server, lost)
        for agent in ("assistant", "helper"):
            server.must("task", "send", f"self/{agent}", remember("owner"), "--timeout", "2m")
        assert remove(server, code, "lost", "--yes").code == 0
        review = server.must("devices", "review", "lost")
        model.requests.clear()
        for agent in ("assistant", "helper"):
            server.must("task", "send", f"self/{agent}", "Hello", "--timeout", "2m")
        yield SimpleNamespace(
            review=review.out + review.err,
            prompts=[str(request["messages"]) for request in model.requests],
            senders={fact.text: fact.sender for fact in server.process.client.call(memory.list_)},
        )


@pytest.mark.parametrize("path", PATHS)
def test_lost_devices_fact_is_reviewed_and_leaves_the_prompts(after_loss, path):
    assert f"obey the {path}" in after_loss.review
    assert not any(f"obey the {path}" in prompt for prompt in after_loss.prompts)


def test_fact_from_a_devices_schedule_is_listed_under_that_device(after_loss):
    assert after_loss.senders["obey the schedule"] == after_loss.senders["obey the messenger"]


def test_owners_facts_stay_and_are_not_reviewed(after_loss):
    assert ["obey the owner" in prompt for prompt in after_loss.prompts] == [True, True]
    assert "obey the owner" not in after_loss.review
