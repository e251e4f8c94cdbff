"""Turn a channel's setting on and off, and use its commands, with real nodes and the real CLI."""

import re
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import CLERK, CONFIG, add_channel, pair
from tests.akshi_mesh.features.devices.world import add_device
from tests.promises import world

pytestmark = pytest.mark.slow("extended")


@pytest.fixture(scope="module")
def devices():
    with ExitStack() as stack:
        directory = stack.enter_context(world.directory())
        server = world.node(directory, "server", CONFIG)
        (server.home / "clerk.py").write_text(CLERK)
        server.must("agents", "add", "assistant")
        laptop = world.node(directory, "laptop")
        stack.enter_context(world.running(server, laptop))
        add_device(server, laptop)
        yield SimpleNamespace(server=server, laptop=laptop)


@pytest.fixture
def phone(devices):
    with fake_telegram() as telegram:
        yield TelegramPhone(telegram)
        for node in (devices.server, devices.laptop):
            node.type("channels", "remove", "telegram")
        assert telegram.violations == []


def is_conversational(node):
    (channel,) = node.must("channels", "list", "--json").objects
    return channel["is_conversational"]


@pytest.mark.parametrize(
    ("device", "options", "expected"),
    [
        ("server", "", True),
        ("server", "--no-conversational", False),
        ("server", "--agent clerk", False),
        ("server", "--agent clerk --conversational", True),
        ("laptop", "--agent server/assistant", True),
    ],
)
def test_add_turns_the_setting_on_for_an_assistant_or_with_the_flag(
    devices, phone, device, options, expected
):
    node = getattr(devices, device)
    add_channel(node, phone, TOKEN, "telegram", "--api-url", phone.server.url, *options.split())
    assert is_conversational(node) == expected


@pytest.mark.parametrize(
    ("device", "agent", "expected"),
    [
        ("server", "assistant", True),
        ("server", "clerk", False),
        ("laptop", "server/assistant", True),
    ],
)
def test_api_chooses_the_setting_as_the_command_does(devices, phone, device, agent, expected):
    node = getattr(devices, device)
    pair(node, phone, agent=agent)
    assert is_conversational(node) == expected


def test_doctor_names_the_command_that_turns_the_setting_on(devices, phone):
    server = devices.server
    pair(server, phone, agent="assistant", is_conversational=False)
    before = server.type("doctor")
    assert "akshi-node channels set telegram --conversational" in " ".join(
        (before.out + before.err).split()
    )
    assert "not conversational" in server.must("channels", "list").out

    server.must("channels", "set", "telegram", "--conversational")
    phone.send("/status")
    phone.see("Problem: this node has no model")
    phone.server.wait(lambda: phone.server.menus)
    after = server.type("doctor")
    assert "channels set" not in after.out + after.err
    assert after.code == before.code


@pytest.mark.parametrize("device", ["server", "laptop"])
def test_paused_task_resumes_each_time_that_the_phone_asks(devices, phone, device):
    server = devices.server
    node = getattr(devices, device)
    pair(node, phone, agent="clerk" if node is server else "server/clerk")
    phone.send("linger")
    address = server.address.removeprefix("tcp://")

    def is_parked():
        found = server.process.client.call(tasks.list_, state="open", limit=5)
        return any(task["why"].startswith("it is parked") for task in found)

    for _ in range(2):
        world.wait_until(is_parked, "the task to wait")
        server.must("stop")
        server.start(listen=address)
        notice = phone.see("Paused:")["text"]
        phone.send(re.search(r"/resume_\w+", notice)[0])
        phone.see("Resumed.")
    phone.send("/stop")
    phone.see("Stopped.")
    assert sum("Paused:" in sent["text"] for sent in phone.received) == 2
