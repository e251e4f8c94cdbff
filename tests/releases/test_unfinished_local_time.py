"""A task of release 0.12 replays without the request for the zone that its code now makes."""

import pytest

from tests.releases.nodes import Node, python_of, wait_for

pytestmark = pytest.mark.slow("releases_extended")

AGENT = """import akshi, datetime, sqlite3

def answer(task):
    seconds = datetime.datetime(1970, 1, 2).strftime("%s")
    (hour,) = sqlite3.connect(":memory:").execute("SELECT time('12:00', 'localtime')").fetchone()
    if task.text == "ask":
        akshi.task.ask(f"{seconds}?")
    return f"{seconds} {hour}"
"""


def test_waiting_task_keeps_its_local_times_and_a_new_one_gets_the_zone(tmp_path, monkeypatch):
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    old = Node(tmp_path / "home", python_of("d35eab6d8"))
    old.command("init")
    (old.home / "clock.py").write_text(AGENT)
    config = '[[agents]]\nname = "clock"\nsource = "clock.py"\n'
    (old.home / "runtime.toml").write_text(config)
    with old.running("--listen", "off"):
        task = old.send("self/clock", "ask")
        wait_for(lambda: "input" in old.post("task_get", task_id=task)["state"].lower())
    with Node(old.home).running("--listen", "off") as node:
        node.command("task", "reply", task, "yes")
        assert node.answer(task) == "86400 None"
        assert node.ask("self/clock", "go") == "54000 21:00:00"
