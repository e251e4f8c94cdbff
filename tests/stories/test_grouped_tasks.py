"""Tasks that are tried in groups keep their order, share their agent, and survive kills."""

import json
import subprocess
from contextlib import contextmanager

import pytest

from akshi_mesh.features.task import operations as task_api
from testnet.processes import COMMAND
from tests.forks import Fork
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

CLERK = """
import time
import akshi

def answer(task):
    print(task.text)
    if task.text.startswith("slow"):
        time.sleep(0.2)
    if task.text.startswith("write"):
        akshi.journal.append("order", task.text)
    return "done " + task.text
"""


@contextmanager
def running_pool(*names, capabilities=("journal",)):
    """Yield the only member of a pool `@gpu`, whose agent has one worker, and its senders."""
    with world.directory() as folder:
        source = folder / "clerk" / "clerk.py"
        source.parent.mkdir()
        source.write_text(CLERK)
        limits = "workers = 1\nwall_clock_s = 600"
        config = world.agent("clerk", source, capabilities=list(capabilities), limits=limits)
        member = world.node(folder, "member", config)
        senders = [world.node(folder, name) for name in names]
        with world.running(member, *senders):
            for sender in senders:
                member.trust(sender, "a2a:clerk", address=False)
                where = ("--name", "member", "--address", member.address, "--tag", "gpu")
                sender.must("trust", "add", member.did, *where)
                for _ in range(4):  # a streak
                    assert sender.ask("member/clerk", "first")["text"] == "done first"
            yield member, *senders


def send(sender, texts):
    messages = [{"message_id": text, "parts": [{"text": text}]} for text in texts]
    sent = sender.process.client.call(task_api.send_many, "member/clerk", messages)
    return [task["id"] for task in sent["tasks"]]


def wait_for(sender, task_ids):
    for task_id in task_ids:
        task = sender.process.client.call(task_api.wait, task_id, wait_s=world.ANSWER_S)
        assert task["text"].startswith("done ")


def printed(member):
    lines = member.must("agents", "logs", "clerk", "--json").objects
    return [line["text"] for line in lines if line["text"].startswith(("slow", "quick", "other"))]


def test_slow_tasks_after_a_streak_keep_their_order_and_let_another_sender_in():
    with running_pool("ann", "bob") as (member, ann, bob):
        texts = [f"quick {number}" for number in range(8)]
        texts += [f"slow {number}" for number in range(56)]
        task_ids = send(ann, texts)
        world.wait_until(lambda: "slow 0" in printed(member), "the first slow task")
        (other,) = send(bob, ["other"])
        arrived = lambda: member.type("task", "get", other).code == 0  # noqa: E731
        world.wait_until(arrived, "the other sender's task")
        before = len(printed(member))
        wait_for(bob, [other])
        wait_for(ann, task_ids)
        lines = printed(member)
        assert [line for line in lines if line != "other"] == texts
        assert lines.index("other") <= before + 9, "at most the prefetched tasks and one more"


def test_tried_task_has_the_label_of_an_ordinary_one():
    with running_pool("ann", capabilities=("journal", "inference")) as (member, ann):
        task_ids = [ann.ask("member/clerk", text)["id"] for text in ("quick", "slow")]
        tried, ordinary = (member.must("task", "get", id, "--json").objects[0] for id in task_ids)
        assert tried["labels"] == ordinary["labels"]
        assert "peer:ann" in json.dumps(tried["labels"])


def test_kills_of_both_nodes_during_groups_lose_and_repeat_nothing(tmp_path):
    texts = [f"write {number}" if number % 97 == 0 else f"quick {number}" for number in range(600)]
    with running_pool("ann") as (member, ann):

        def completed():
            (agent,) = member.must("agents", "list", "--json").objects
            return agent["tasks_completed"]

        # Each kill has its own batch, because a fast machine may finish one before the kill.
        for number, victims in enumerate(([member], [ann], [member, ann])):
            batch = texts[number::3]
            inputs = tmp_path / f"inputs-{number}.txt"
            inputs.write_text("".join(f"{text}\n" for text in batch))
            output = tmp_path / f"results-{number}.jsonl"
            arguments = ["task", "map", "@gpu/clerk", str(inputs), "--output", str(output)]
            target = completed() + 50
            command = Fork([*COMMAND, *arguments, "--home", str(ann.home)], stderr=subprocess.PIPE)
            try:
                world.wait_until(lambda target=target: completed() >= target, "50 more results")
                address = member.address
                for node in victims:
                    node.process.kill()
            finally:
                command.kill()
                command.communicate()
            for node in victims:
                node.start(listen=address) if node is member else node.start()
            ann.must(*arguments)
            results = [json.loads(line)["text"] for line in output.read_text().splitlines()]
            assert results == [f"done {text}" for text in batch]
        entries = member.must("journal", "read", "clerk", "--json").objects
        assert sorted(entry["text"] for entry in entries) == sorted(texts[::97])
