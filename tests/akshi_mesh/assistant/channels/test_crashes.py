"""Kill a real node at each step between a message and its answer."""

import random
import sys

import pytest

from akshi_mesh.features.channels import operations
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.channels import crashing_node, killed_bursts
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.mail_servers import needs_dovecot
from tests.akshi_mesh.assistant.channels.world import CLERK, CONFIG, pair
from tests.promises import world
from tests.testnet.namespaces import in_namespaces

pytestmark = pytest.mark.slow("extended", first=True)
SEED = 73_001


def wait_idle(node, server):
    def is_idle():
        (channel,) = node.process.client.call(operations.list_)
        return not channel.unsent and not server.updates

    world.wait_until(is_idle, "an empty outbox")


def test_each_message_causes_one_task_and_gets_its_answer_whichever_step_is_killed():
    chance = random.Random(SEED)
    steps = chance.sample(list(crashing_node.STEPS), k=len(crashing_node.STEPS))
    with world.directory() as directory, fake_telegram() as server:
        node = world.node(directory, "ann", CONFIG)
        (node.home / "clerk.py").write_text(CLERK)
        node.process.command = (sys.executable, crashing_node.__file__)
        phone = TelegramPhone(server)
        sent = 0
        with world.running(node):
            pair(node, phone)
            phone.send("/help")
            phone.see("/new: start")
            for number, step in enumerate(steps):
                words = [f"m{number}-{at}." for at in range(chance.randint(1, 2))]
                if "reply" in step:
                    words = words[:1]
                    phone.send("weather")
                    phone.see("Which city?")
                wait_idle(node, server)
                (node.home / "crash-at").write_text(step)
                for word in words:
                    if "download" in step:
                        phone.send_file(word, "empty", b"")
                    else:
                        phone.send(word)
                sent += len(words)
                assert node.process.process.wait(world.WAIT_S) == -9, step
                node.start()
                for word in words:
                    phone.see(word)
                phone.send("/help")  # events are handled in order, so no earlier one is left
                phone.see("/new: start")
            found = node.process.client.call(tasks.list_, limit=1_000)
        assert [task["state"] for task in found] == ["TASK_STATE_COMPLETED"] * sent
        answers = [message["text"] for message in phone.received if "💬" in message["text"]]
        assert len(answers) <= sent + 2 + len(steps)  # two questions, and a duplicate per crash
        assert not any("not passed on" in message["text"] for message in phone.received)
        assert server.violations == []


def test_merged_and_waiting_messages_reach_the_agent_once_and_in_order_on_telegram():
    with world.directory() as directory, fake_telegram() as server:
        phone = TelegramPhone(server)
        killed_bursts.kill_at_each_step(directory, phone, "telegram", TOKEN, api_url=server.url)
        assert server.violations == []


@needs_dovecot
def test_merged_and_waiting_messages_reach_the_agent_once_and_in_order_on_deltachat():
    assert in_namespaces(killed_bursts.__name__) == ["deltachat"]
