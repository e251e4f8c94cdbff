"""A consumer's task that release 0.9 left unfinished replays after the upgrade."""

import time

import pytest

from tests.releases.copies_home import LISTEN
from tests.releases.nodes import Node, python_of, wait_for

pytestmark = pytest.mark.slow("night")

AGENT = """
import json, random, time, akshi

def over_http():
    start = 0
    while start is not None:
        body = json.dumps({"journal": JOURNAL, "start": start})
        url = "http://journal.akshi.internal/entries"
        page = json.loads(akshi.http.fetch(url, method="POST", body=body).body)
        yield from page["id"]
        start = page["next"]

def answer(task):
    count = len(list(over_http() if JOURNAL == "escaped" else task.entries))
    akshi.journal.append("chance", f"{random.random()} {time.time()}")
    while not akshi.journal.open("go").latest():
        akshi.task.wait(PAUSE_MS)
    return str(count)
"""
CONFIG = """[[agents]]
name = "{0}"
source = "{0}.py"
capabilities.journal = true
limits.wall_clock_s = 300
"""
PARKED_MS = 7_200_000
# Each agent's journal and pause. Only a long pause stores whole pages instead of their hashes.
AGENTS = {
    "parked": ("large", PARKED_MS),
    "interrupted": ("large", 500),
    "fetching": ("escaped", 500),
    "mixed": ("photos", 500),
}
TEXTS = {
    "large": ["x" * 400] * 4_096,  # a full batch of almost 2 MiB
    "escaped": ['"' * 235] * 1_024,  # one page of almost 1 MiB, but only without places
}
PHOTOS = 8


def waiting_task(node, agent):
    def is_waiting():
        for task in node.post("task_list", agent=agent, limit=9):
            assert not task["final"], task["text"]
        return "journal.read-from go" in node.command("agents", "logs", agent)

    wait_for(is_waiting)
    (task,) = node.post("task_list", agent=agent, limit=9)
    return task["id"]


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    """The upgraded node, and the ID of each agent's unfinished task."""
    work = tmp_path_factory.mktemp("unfinished")
    old = Node(work / "server", python_of("0007e003"))
    laptop = Node(work / "laptop", python_of("0d406cc91"))  # the last release that links with 0.9
    old.command("init")
    (work / "roof.jpg").write_bytes(b"photo")
    for name, (journal, pause_ms) in AGENTS.items():
        (old.home / f"{name}.py").write_text(f"JOURNAL = {journal!r}\nPAUSE_MS = {pause_ms}{AGENT}")
    (old.home / "runtime.toml").write_text("".join(map(CONFIG.format, AGENTS)))
    with old.running(*LISTEN):
        with laptop.running("--init", "--listen", "off"):
            laptop.command("join", typed=old.command("invite", "--allow=journal:photos"))
            for _ in range(PHOTOS):
                laptop.command("journal", "append", "photos", "roof", "--file", work / "roof.jpg")
            wait_for(lambda: len(old.texts("photos")) == PHOTOS)
        for journal, texts in TEXTS.items():
            old.command("journal", "append", journal, "-", "--lines", typed="\n".join(texts))
        tasks = {}
        for name, (journal, _) in AGENTS.items():
            old.command("agents", "allow", name, f"journal:{journal}", "journal:go")
            old.command("schedule", "add", name, f"--on-journal={journal}", "--entries")
            tasks[name] = waiting_task(old, name)
    later_ms = time.time_ns() // 1_000_000 + PARKED_MS
    with Node(old.home, since_ms=later_ms).running("--listen", "off") as node:
        node.post("journal_append", journal="go", text="go")
        yield node, tasks


@pytest.mark.parametrize("agent", AGENTS)
def test_task_completes_with_its_whole_batch(upgraded, agent):
    node, tasks = upgraded
    journal, _ = AGENTS[agent]
    assert int(node.answer(tasks[agent])) == (len(TEXTS[journal]) if journal in TEXTS else PHOTOS)
    assert len(node.texts(agent)) == 1
