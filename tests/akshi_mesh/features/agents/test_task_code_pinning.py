"""A task finishes with the code that it started with, even if the agent's files change."""

import hashlib
import json
from contextlib import closing, suppress

import pytest

from sandbox.errors import InvalidAgent
from sandbox.runtimes.wasm.kept import Code, CodePart, KeptCode
from sync.storage.database import Database
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

# It waits for an approval, and its calls depend on its input, random numbers and hashes.
CLERK = """\
import time, uuid, akshi

def answer(task):
    akshi.task.progress(f"WORD {uuid.uuid4()} { {task.id[n:] for n in range(9)} }")
    time.sleep(0.002)
    if task.text == "wait":
        akshi.journal.append("said", "WORD")
    return f"WORD {hasattr(akshi.task, 'write')}"
"""
AGENT = """\
[[agents]]
name = "clerk"
source = "clerk.py"
[agents.capabilities]
journal = true
[agents.approval]
journal = true
"""


@pytest.fixture
def node():
    with world.directory() as directory:
        node = world.node(directory, "host", AGENT)
        write(node, "first")
        with world.running(node):
            yield node


def write(node, word):
    (node.home / "clerk.py").write_text(CLERK.replace("WORD", word))


def questions(node):
    return node.must("approvals", "list", "--json").objects


def begin(node):
    sent = node.type("task", "send", "self/clerk", "wait", "--no-wait", "--json").objects[0]
    world.wait_until(lambda: questions(node), "the task asks")
    return sent["id"]


def finish(node, task_id):
    def approved_and_ended():
        for question in questions(node):
            node.type("approvals", "approve", question["id"])
        return task()["final"]

    def task():
        return node.type("task", "get", task_id, "--json").objects[0]

    world.wait_until(approved_and_ended, "the task ends")
    return task()["text"] or task()["why"]


def kept_words(node):
    files = []
    for stored in (node.home / "kept-code").iterdir():
        with suppress(FileNotFoundError):  # the node has just removed it
            files += [stored.read_bytes()] if stored.stat().st_size < 9e3 else []
    return {
        word for word in ("first", "second") if any(word.encode() in content for content in files)
    }


def test_task_keeps_its_code_across_reload_and_crash(node):
    task_id = begin(node)
    write(node, "second")
    node.must("agents", "reload", "clerk", "--approve")
    node.process.kill()
    node.start()
    assert finish(node, task_id) == "first True"
    assert node.ask("self/clerk", "now")["text"] == "second True"
    world.wait_until(lambda: kept_words(node) == {"second"}, "the old code is removed")


@pytest.mark.parametrize("harm", ["changed", "removed"])
def test_task_finishes_after_agent_source_is_changed_or_removed(node, harm):
    task_id = begin(node)
    node.process.kill()
    write(node, "second") if harm == "changed" else (node.home / "clerk.py").unlink()
    node.start()
    assert finish(node, task_id) == "first True"

    assert node.ask("self/clerk", "now")["text"] == "first True"  # from the approved copy


def test_task_without_stored_code_finishes_with_released_sdk(node):
    task_id = begin(node)
    node.process.kill()
    with closing(Database.open(str(node.home / "node.db"), schemas=())) as database:
        database.execute("DELETE FROM agent_codes")
    node.start()
    assert finish(node, task_id) == "first False"
    assert node.ask("self/clerk", "now")["text"] == "first True"


def test_kept_code_is_deduplicated_verified_and_pruned(tmp_path):
    kept = KeptCode(tmp_path / "code")
    one, other = (
        kept.keep(Code("cid", {"sdk": CodePart.of(b"shared"), "own": CodePart.of(own)}))
        for own in (b"one", b"other")
    )
    kept.remove_others([other])
    assert len(list((tmp_path / "code").iterdir())) == 3
    with pytest.raises(FileNotFoundError):
        kept.read(one)
    assert kept.read(other).parts["sdk"].read() == b"shared"
    (tmp_path / "code" / hashlib.sha256(b"other").hexdigest()).write_text(json.dumps("forged"))
    with pytest.raises(InvalidAgent, match="has changed"):
        kept.read(other).parts["own"].read()
