"""A crash in tier 2 forgets a task's last calls, but no label, payment or audit record."""

import pytest

from tests.akshi_mesh.features.consumers.numpy_consumer import recording_server
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("processes"), needs_jail]

SOURCE = """import os, akshi
armed = []  # empty again after the crash

def answer(task):
    if task.text == "arm":
        armed.append(True)
        return "armed"
    akshi.spend.charge(akshi.Charge(5, "EUR", "ledger", "shop"))
    if armed:
        akshi.filesystem.read_file("/notes/rent.txt")
        os.kill(os.getpid(), 9)
    try:
        akshi.http.fetch("URL/1", method="POST")
    except akshi.Fault as fault:
        return f"{fault.code} {akshi.spend.balance()['left_micros']}"
    return "leaked"
"""
CONFIG = """
[[agents]]
name = "reader"
source = "../reader.py"
tier = 2
restart_backoff_secs = 0.01
limits.memory_mb = 512
capabilities = { http_fetch = true, filesystem = true, spend = true }
endpoints.allowed = ["private URL"]
filesystem.allowed = ["../notes"]
labels.public = ["URL"]
approval = { spend = false, http_fetch = false }
spend = { daily = "1.00EUR", rails = ["ledger"] }
"""


def test_forgotten_read_keeps_its_label_and_audit_record():
    with world.directory() as directory, recording_server() as (url, posts):
        (directory / "notes").mkdir()
        (directory / "notes/rent.txt").write_text("rent 940")
        (directory / "reader.py").write_text(SOURCE.replace("URL", url))
        node = world.node(directory, "n", CONFIG.replace("URL", url))

        def approvals():
            return node.must("approvals", "list", "--json").objects

        with world.running(node):
            assert node.ask("self/reader", "arm")["text"] == "armed"
            task = node.process.client.send("self/reader", "read")
            world.wait_until(lambda: approvals() or task.info()["final"], "outcome")
            assert approvals(), str(task.info())
            node.must("approvals", "deny", approvals()[0]["id"])
            world.wait_until(lambda: task.info()["final"], "result")
            assert (task.info()["text"], posts) == ("approval-denied 999995", [])
            assert "rent.txt" in node.must("audit", "tail", "--json").out
