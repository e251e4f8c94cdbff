"""Kill a NumPy consumer or its node at given steps, and check that nothing happens twice."""

import json
import sys
from contextlib import contextmanager

from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.process.config_change import changing
from tests.environments import pip_variables, real_wheels
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import wait_until

CALL_COUNT = 10
SOURCE = """import time
import akshi, numpy

def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS means (level, at)")  # call 0
    if task.text == "report":
        return str([int(row[0]) for row in akshi.database.query("SELECT * FROM means").rows])
    (entry,) = task.entries
    level = str(int(numpy.full(3, int(entry.text)).mean()))
    akshi.journal.append("early", f"{level} {akshi.task.now()}")
    try:
        akshi.http.fetch("URL/" + level, method="POST")  # call 4
    except akshi.Fault as fault:
        assert fault.code == "unknown", fault
    assert akshi.a2a.wait([akshi.a2a.send("self/clerk", level)], 300_000)
    akshi.database.execute("INSERT INTO means VALUES (?, ?)", level, time.time())
    akshi.journal.append("late", f"{level} {time.time()}")  # call 8
    akshi.task.progress(str(time.time()))
    return "stored"
"""
CLERK = """import akshi

def answer(task):
    akshi.journal.append("subtask", task.text)
    return "noted"
"""


@contextmanager
def recording_server():
    posts = []

    class PostRecorder(QuietHandler):
        def do_POST(self):
            posts.append(int(self.path[1:]))
            self.send_response(204)
            self.end_headers()

    with LoopbackServer(PostRecorder) as server:
        yield server.url, posts


def add_agent(node, name, source, *options, requirements=""):
    folder = node.home.parent / name
    folder.mkdir()
    (folder / "requirements.txt").write_text(requirements)
    (folder / f"{name}.py").write_text(source)
    node.must("agents", "add", str(folder / f"{name}.py"), "--tier=2", "--cap=journal", *options)


def levels(node, journal, tag):
    entries = node.process.client.call(journals.read, journal, limit=200)["entries"]
    return sorted(int(entry["text"].split()[0]) for entry in entries if entry["tag"] == tag)


def consume_with_kill(node, level, step):
    order = node.home / "die"
    order.write_text(step)
    node.type("journal", "append", "readings", str(level))
    wait_until(lambda: not order.exists(), f"kill {step}")
    if not step.startswith("agent"):
        node.process.process.wait()
        node.start()

    def has_caught_up():
        assert not node.events("task.failed"), (step, node.events("task.failed"))
        return node.process.client.call(schedules.list_, agent="monitor")[0].backlog == 0

    wait_until(has_caught_up, f"empty backlog {step}")


def check_kills(monkeypatch, steps):
    for name, value in pip_variables(real_wheels()).items():
        monkeypatch.setenv(name, value)
    with world.directory() as directory, recording_server() as (url, posts):
        node = world.node(directory, "n")
        script = world.ROOT / "tests" / "faults" / "dying_consumer_node.py"
        node.process.command = (sys.executable, str(script), str(node.home))
        with world.running(node):
            add_agent(node, "clerk", CLERK)
            caps = (
                "database",
                "journal:readings",
                "a2a:self/clerk",
                f"http_fetch:private POST {url}",
            )
            options = ("--no-labels", *(f"--cap={cap}" for cap in caps))
            add_agent(node, "monitor", SOURCE.replace("URL", url), *options, requirements="numpy")
            with changing(node.home / "runtime.toml") as edit:
                edit.set((*edit.agent("monitor"), "restart_backoff_secs"), 0.01)
            node.must("reload")
            node.must("schedule", "add", "monitor", "--on-journal", "readings", "--entries")
            for level, step in enumerate(steps):
                consume_with_kill(node, level, step)
                expected = list(range(level + 1))
                assert json.loads(node.ask("self/monitor", "report")["text"]) == expected, step
                assert posts == levels(node, "clerk", "subtask") == expected, step
                for tag in ("early", "late"):
                    assert levels(node, "monitor", tag) == expected, step
