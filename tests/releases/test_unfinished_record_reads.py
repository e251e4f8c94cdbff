"""A task that release 0.10 left unfinished replays its long lists of records after the upgrade."""

import pytest

from akshi_mesh.client import connect
from tests.releases.nodes import Node, python_of, wait_for

pytestmark = pytest.mark.slow("night")

AGENT = """import akshi

def answer(task):
    items = akshi.records("items")
    lists = [items.list(), items.list(order_by="-n"), items.list(where={"is_odd": True})]
    while not akshi.journal.open("go").latest():
        akshi.task.wait(500)
    return str([len(found) for found in lists])
"""
COUNT = 1_500  # more than one page


def test_interrupted_task_gets_the_same_pages(tmp_path):
    old = Node(tmp_path / "home", python_of("57baee13"))
    old.command("init")
    (old.home / "lister.py").write_text(AGENT)
    config = '[[agents]]\nname = "lister"\nsource = "lister.py"\nlimits.wall_clock_s = 300\n'
    (old.home / "runtime.toml").write_text(config + "limits.memory_mb = 128\n")
    with old.running("--listen", "off"), connect(home=old.home) as client:
        old.command("agents", "allow", "lister", "journal:items", "journal:go")
        values = {f"item-{n}": {"n": n / 2, "is_odd": bool(n % 2)} for n in range(COUNT)}
        client.records("items").update_many(values, atomic=False)
        task = old.send("self/lister", "go")
        wait_for(lambda: "journal.read-from go" in old.command("agents", "logs", "lister"))
    with Node(old.home).running("--listen", "off") as node:
        node.post("journal_append", journal="go", text="go")
        assert node.answer(task) == str([COUNT, COUNT, COUNT // 2])
