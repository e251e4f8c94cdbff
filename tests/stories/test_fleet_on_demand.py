"""Fleet members link only while they have tasks or journal entries to exchange."""

import sys

import pytest

from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.task import operations as tasks
from testnet.fleet import wait_connected
from tests.brokers import needs_broker
from tests.forks import running_fleet
from tests.promises import world
from tests.promises.world import Node, wait_until

pytestmark = pytest.mark.slow("extended")

# A node whose links are idle after two seconds instead of three minutes.
IMPATIENT = """import sys
from akshi_mesh.program.main import main
from akshi_mesh.transport import demand
demand.IDLE_S = 2.0
sys.exit(main())
"""
# Before each step, it waits for a word in its journal.
SLOW = """import akshi

def wait_for(word):
    while not akshi.journal.search(word):
        akshi.task.wait(200)

def answer(task):
    wait_for("write")
    task.write("Packing. ")
    wait_for("ask")
    city = task.ask("Which city?").text
    wait_for("answer")
    return f"Off to {city}."
"""


def restart(node, *, is_impatient=False):
    if is_impatient:
        node.process.command = (sys.executable, "-I", "-c", IMPATIENT)
    node.start(listen="off")
    wait_connected(node.process)


def links_of(node):
    return node.must("peers", "--json").objects


def texts(node, journal="results"):
    return sorted(
        entry["text"] for entry in node.must("journal", "read", journal, "--json").objects
    )


@needs_broker
def test_an_open_task_and_its_later_question_outlive_idle_links():
    with world.directory() as directory:
        (directory / "slow.py").write_text(SLOW)
        config = {"bob": world.agent("slow", directory / "slow.py", capabilities=["journal"])}
        with running_fleet(directory, {"ann": ["ci"], "bob": []}, config=config) as fleet:
            ann, bob = map(Node, fleet.nodes.values())
            fleet.allow("a2a:slow", tag="ci", caps=["journal"])
            for node in (ann, bob):
                restart(node, is_impatient=True)
            assert links_of(ann) == []
            call = ann.process.client.call
            task = call(tasks.send, f"{bob.did}/slow", "go")["id"]

            def wait_idle():
                wait_until(lambda: links_of(ann) == links_of(bob) == [], "end of the link")

            def now():
                return call(tasks.wait, task, wait_s=0.1, shown=0)

            wait_until(lambda: bob.must("task", "list", "--json").objects, "the task at bob")
            wait_idle()
            assert "trust" not in str(ann.must("why", task))
            bob.must("journal", "append", "slow", "write")
            wait_until(lambda: now()["piece"] == "Packing. ", "streamed text")
            wait_idle()
            bob.must("journal", "append", "slow", "ask")
            wait_until(lambda: now()["question"], "question")
            wait_idle()
            call(tasks.reply, task, "Oslo")
            wait_idle()
            bob.must("journal", "append", "slow", "answer")
            wait_until(lambda: now()["final"], "result")
            assert now()["text"] == "Off to Oslo."
            wait_idle()
            assert "no link" not in ann.type("audit", "reconcile", bob.did).err


@needs_broker
def test_keepers_retain_journal_entries_after_writers_go_offline(monkeypatch):
    members = {"one": ["keeper"], "two": ["keeper"], "ann": ["ci"], "bob": ["ci"]}
    config = {"ann": world.agent("results", "scribe", capabilities=["journal"])}
    with (
        world.directory() as directory,
        running_fleet(directory, members, config=config, registrar="one") as fleet,
    ):
        one, two, ann, bob = map(Node, (fleet.registrar, *fleet.nodes.values()))
        share = ("journal", "share", "results", "--with", "@keeper")
        writers = ("trust", "add", "fleet", "--tag", "ci", "--allow", "journal:results")
        two.process.stop()
        for node in (ann, bob, one):
            assert "is kept by @keeper" in node.must(*share).out
        assert links_of(ann) == []

        ann.must("journal", "append", "results", "of ann")
        ann.must("task", "send", "self/results", "of her agent")
        wait_until(lambda: " ".join(writers) in str(ann.must("status")), "warning with its remedy")
        ann.process.stop()
        one.must(*writers)
        restart(ann)
        wait_until(lambda: texts(one) == ["of ann", "of her agent"], "entries at a keeper")

        bob.must("journal", "append", "results", "of bob")
        wait_until(lambda: len(texts(one)) == 3, "the entry of bob")
        assert [row["entries"] for row in bob.must("journal", "list", "--json").objects] == [1]
        page = bob.process.client.call(journals.read, "results")
        assert len(page["entries"]) == 3 or "may be missing" in str(page["notes"]), "it waits 5 s"
        wait_until(lambda: texts(bob) == texts(one), "all entries at a reader")

        one.must("fleet", "revoke", "ann")
        wait_until(lambda: not one.is_linked(ann.did), "end of her link")
        ann.must("journal", "append", "results", "too late")
        assert "expected at most 32 lowercase letters" in bob.type(*share[:-1], "@Keeper").err
        bob.must("journal", "unshare", *share[2:])
        assert "results" not in bob.must("trust", "list").out
        bob.must("fleet", "leave")
        assert "not in a fleet" in bob.type(*share).err
        bob.process.stop()
        restart(one)
        restart(two)
        two.must(*share)
        wait_until(lambda: len(texts(two)) == 3, "entries at a keeper that has met no writer")
        assert texts(one) == texts(two) == ["of ann", "of bob", "of her agent"]

        two.process.stop()
        assert two.type("fsck").code == 0
        (directory / "passphrase").write_text("a long passphrase for the copy")
        (directory / "passphrase").chmod(0o600)
        monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(directory / "passphrase"))
        two.must("backup", str(directory / "copy.tar.gz"))
        copy = directory / "copy"
        assert (
            world.typed(copy, "restore", str(directory / "copy.tar.gz"), "--keep-access").code == 0
        )
        read = world.typed(copy, "journal", "read", "results").out
        assert all(name in read for name in ("ann@fleet ", "ann@fleet/results", "bob@fleet"))
        verified = world.typed(copy, "journal", "verify", "--json")
        assert verified.code == 0
        assert verified.out.count("written by the member ann@fleet (ci)") == 2
