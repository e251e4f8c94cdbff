"""A tier 1 task of release 0.12 finishes on the Python that it started on."""

import json

import pytest

from tests.releases.nodes import Node, python_of, wait_for

pytestmark = pytest.mark.slow("releases_extended")

# The question has all that a replay could get wrong, and a changed question would fail the task.
AGENT = """import akshi, os, random, sys, time, uuid
EARLY

def answer(task):
    version = "%d.%d" % sys.version_info[:2]
    if task.text == "ask":
        names = list({*dir(os), *dir(random), task.id})
        drawn = uuid.uuid4(), random.random(), os.urandom(4), hash(task.id), time.monotonic()
        question = f"{names[::20]} {drawn} {version}"
        print(question)
        akshi.task.ask(question)
        return question
    return version
"""
# Python 3.15 has no `sre_parse`.
IMPORTS = {"plain": "", "early": "import sre_parse; print(random.random(), time.time())"}


def test_waiting_task_replays_on_python_3_14_and_a_new_one_gets_3_15(tmp_path):
    old = Node(tmp_path / "home", python_of("d35eab6d8"))
    old.command("init")
    for name, line in IMPORTS.items():
        (old.home / f"{name}.py").write_text(AGENT.replace("EARLY", line))
    config = (f'[[agents]]\nname = "{name}"\nsource = "{name}.py"\n' for name in IMPORTS)
    (old.home / "runtime.toml").write_text("".join(config))
    with old.running("--listen", "off"):
        tasks = [old.send(f"self/{name}", "ask") for name in IMPORTS]

        def waiting():
            found = [old.post("task_get", task_id=task) for task in tasks]
            assert not any(task["final"] for task in found), found
            return all("input" in task["state"].lower() for task in found) and found

        asked = wait_for(waiting)
    with Node(old.home).running("--listen", "off") as node:
        for task, before in zip(tasks, asked, strict=True):
            node.command("task", "reply", task, "yes")
            answer = node.answer(task)
            assert answer.endswith(" 3.14")
            assert json.dumps(answer) in json.dumps(before)  # as the question
        assert node.ask("self/plain", "go") == "3.15"
