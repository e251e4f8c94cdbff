"""Consumers that ran under release 0.9 go on after an upgrade, in sized batches."""

import json

import pytest

from tests.releases.nodes import Node, python_of, wait_for

pytestmark = pytest.mark.slow("releases_extended")

# Each task returns the length of each entry's tuple, so the result shows the batch's size too.
WASM = """import dataclasses, json

def answer(task):
    assert all(getattr(entry, "place", "0.9 has none") for entry in task.entries)
    return json.dumps([len(dataclasses.astuple(entry)) for entry in task.entries])
"""
PROGRAMS = {"wasm": WASM, "native": f"{WASM}\nimport akshi_agent\nakshi_agent.serve(answer)\n"}


def add_consumer(node, name, program):
    folder = node.home.parent / name
    folder.mkdir()
    (folder / "main.py").write_text(PROGRAMS[program])
    tier = ("--tier", "2") if program == "native" else ()
    caps = ("--cap", f"journal:{name}-in", "--budget", "1.00USD")
    node.command("agents", "add", folder, "--name", name, *caps, *tier)
    node.command("schedule", "add", name, "--on-journal", f"{name}-in", "--entries")


def batches(node, name, count):
    """Append `count` entries at once, and return the results of the tasks that handle them."""
    earlier = {task["id"] for task in node.post("task_list", agent=name, limit=99)}
    node.post("journal_append_batch", journal=f"{name}-in", texts=["x"] * count)
    wait_for(lambda: node.post("schedule_list", agent=name)[0]["backlog"] == 0)
    tasks = [task["id"] for task in node.post("task_list", agent=name, limit=99)]
    return [json.loads(node.answer(task)) for task in tasks if task not in earlier]


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    """The upgraded node, and what each of its consumers returned under 0.9."""
    old = Node(tmp_path_factory.mktemp("consumers") / "home", python_of("0007e003"))
    old.command("init")
    with old.running("--listen", "off"):
        for name in PROGRAMS:
            add_consumer(old, name, name)
        before = {name: batches(old, name, 100) for name in PROGRAMS}
    with Node(old.home).running("--listen", "off") as node:
        yield node, before


@pytest.mark.parametrize("name", PROGRAMS)
def test_consumer_with_a_budget_handles_each_new_entry_once(upgraded, name):
    node, before = upgraded
    assert before[name] == [[7] * 100]
    after = batches(node, name, 100)
    assert len(after) > 1
    assert [length for batch in after for length in batch] == [10] * 100
