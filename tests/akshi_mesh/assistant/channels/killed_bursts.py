"""Kill a node while messages wait and merge. For Delta Chat, run this with `in_namespaces`."""

import random
import re
import subprocess
import sys

from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.channels import crashing_node, mail_servers
from tests.akshi_mesh.assistant.channels.world import pair_conversational
from tests.promises import world

SEED = 80_001
ECHO = """
import akshi

def answer(task):
    text = task.text
    if text.startswith("ask"):
        text += " " + task.ask("Which one?").text
    elif text.startswith("slow"):
        akshi.task.wait(1_500)
    return f"{len(task.history)} before: {text}"
"""
CONFIG = '[[agents]]\nname = "echo"\nsource = "echo.py"\n'
STEPS = (
    "after ChannelStore.receive",
    "after ChannelStore.set_route",
    "after MessageQueue._prepare",
    "after MessageQueue._seal",
    "after TaskService.send",
    "after TaskService.reply",
    "after ChannelStore.mark_handled",
    "after ChannelStore.close_task",
)


def all_tasks(node):
    return node.process.client.call(tasks.list_, limit=1_000)[::-1]


def crash_once(node, phone, step, words, chance):
    """Send a message, a burst that waits for it, and a message while the node is down."""
    first, *burst, last = words
    count = len(all_tasks(node))
    if "reply" in step:
        phone.send(f"ask {first}")
        phone.see("Which one?")
    else:
        phone.send(f"slow {first}")
        world.wait_until(lambda: len(all_tasks(node)) > count, "the first task")
    (node.home / "crash-at").write_text(step)
    with phone.at_once():
        for word in burst:
            if chance.random() < 0.3:
                phone.send_file(word, "note.txt", word.encode())
            else:
                phone.send(word)
    assert node.process.process.wait(world.WAIT_S) == -9, step
    phone.send(last)
    node.start()
    phone.see(last)


def kill_at_each_step(directory, phone, messenger, credential, **options):
    chance = random.Random(SEED)
    node = world.node(directory, "home", CONFIG)
    (node.home / "echo.py").write_text(ECHO)
    node.process.command = (sys.executable, crashing_node.__file__)
    sent = []
    with world.running(node):
        pair_conversational(node, phone, messenger, credential, agent="echo", **options)
        for number, step in enumerate(chance.sample(STEPS, k=len(STEPS))):
            words = [f"m{number}-{at}." for at in range(chance.randint(4, 5))]
            crash_once(node, phone, step, words, chance)
            sent += words
        found = all_tasks(node)
    answers = [task["text"] for task in found]
    assert {task["state"] for task in found} == {"TASK_STATE_COMPLETED"}
    assert re.findall(r"m\d+-\d\.", " ".join(answers)) == sent, answers
    assert len(answers) <= 3 * len(STEPS), "the bursts were not merged"
    seen = [int(answer.split()[0]) for answer in answers]
    assert seen == sorted(set(seen)), "a task did not see the one before it"
    received = [message["text"] for message in phone.received]
    assert all(any(answer in text for text in received) for answer in answers)
    assert not any("not passed on" in text for text in received)


if __name__ == "__main__":
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with (
        world.directory() as parent,
        world.directory() as mail,
        mail_servers.mail_servers(mail),
        mail_servers.phone_core(mail) as rpc,
    ):
        ann = mail_servers.DeltaChatPhone(rpc, "ann", mail)
        kill_at_each_step(parent, ann, "deltachat", mail_servers.login_link("bot"))
        print("deltachat")
