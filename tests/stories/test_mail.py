"""Two real nodes that are never online together communicate by mail through a real nats-server."""

import sys
from pathlib import Path

import pytest

from testnet.broker import configured_broker, mesh_broker, running_broker
from tests.brokers import needs_broker
from tests.forks import running_fleet
from tests.promises import world
from tests.promises.world import Node, wait_until
from tests.stories.mail_helpers import hand_over, send, task, wait_for

pytestmark = pytest.mark.slow

CLERK = """
def answer(task):
    if task.text == "weather":
        return f"sunny in {task.ask('Which harbour?').text}"
    return f"got {task.text}"
"""
AGENT = '[[agents]]\nname = "clerk"\nsource = "clerk.py"\n'
NO_JS = "the broker has no JetStream"
WEEK_MS = 7 * 24 * 3600 * 1000
SHIFTED = world.ROOT / "tests" / "faults" / "shifted_clock.py"
# The lifetime of a task that should expire; nodes accept such a clock step immediately.
SHORT_S = 200


def set_clocks_ahead(offset: Path, seconds: int) -> None:
    offset.with_suffix(".new").write_text(str(seconds))
    offset.with_suffix(".new").replace(offset)


@needs_broker
def test_tasks_questions_and_cancels_travel_by_encrypted_mail() -> None:
    with world.directory() as directory, running_broker(directory / "nats", "trace: true") as nats:
        ann = world.node(directory, "ann", mesh_broker(nats.url))
        bob = world.node(directory, "bob", mesh_broker(nats.url) + AGENT)
        (bob.home / "clerk.py").write_text(CLERK)
        set_clocks_ahead(offset := directory / "offset", 0)
        for node in (ann, bob):
            node.process.command = (sys.executable, str(SHIFTED), str(offset))
        (directory / "large").write_bytes(bytes(200_000))
        dids = {node.name: node.must("whoami", "--json").objects[0]["did"] for node in (ann, bob)}
        ann.must("trust", "add", dids["bob"], "--name", "bob")
        bob.must("trust", "add", dids["ann"], "--name", "ann", "--allow", "a2a:clerk")
        with world.running(ann):
            try:
                plain = send(ann, "bob/clerk", "marzipan")
                wait_until(lambda: "has no mailbox" in ann.must("why", plain).out, "the reason")
                ann.process.stop()
                bob.start(listen="off")
                bob.wait_agents_ready()
                wait_until(lambda: "a mailbox at" in bob.type("doctor").out, "mailbox")
                hand_over(bob, ann)
                _three_rounds(ann, bob, plain, str(directory / "large"), offset)
            finally:
                bob.process.stop()
        nats.process.kill()
        nats.process.wait()
        stored = b"".join(p.read_bytes() for p in (directory / "nats").rglob("*") if p.is_file())
        assert b"akshi.mail." in stored
        assert not [
            word for word in (b"marzipan", b"harbour", b"Bergen", b"clerk") if word in stored
        ]


def _three_rounds(ann: Node, bob: Node, plain: str, large_file: str, offset: Path) -> None:
    posted = wait_for(ann, plain, delivery="posted")
    asking, cancelled = send(ann, "bob/clerk", "weather"), send(ann, "bob/clerk", "never")
    refused, large = send(ann, "bob/other", "x"), send(ann, "bob/clerk", "x", "--file", large_file)
    short = send(ann, "bob/clerk", "late", "--expires", f"{SHORT_S}s")
    assert posted["expires_ms"] - posted["created_ms"] == WEEK_MS
    assert "submitted, posted" in ann.must("task", "list").out
    assert "it is posted" in ann.must("why", plain).out
    waiting = ("task", "send", "bob/clerk", "x", "--id", "same", "--timeout", "1s")
    wait_until(lambda: "the task is posted" in ann.type(*waiting).err, "word of the post")
    assert "waits for a link" in task(ann, large)["why"]
    wait_for(ann, cancelled, delivery="posted")
    ann.must("task", "cancel", cancelled)
    wait_for(ann, short, delivery="posted")
    set_clocks_ahead(offset, SHORT_S)
    ann.start(listen="off")  # otherwise, Ann checks her clock only after a minute
    assert wait_for(ann, short, final=True)["delivery"] == "unknown"
    slept = send(ann, "bob/clerk", "in time", "--expires", f"{SHORT_S}s")

    hand_over(ann, bob)
    wait_for(bob, plain, final=True)
    wait_for(bob, asking, state="TASK_STATE_INPUT_REQUIRED")
    done = wait_for(bob, slept, final=True)
    assert task(bob, cancelled)["state"] == "TASK_STATE_CANCELED"
    set_clocks_ahead(offset, 2 * SHORT_S)

    hand_over(bob, ann)
    first_end = wait_for(ann, slept, final=True)
    assert (first_end["state"], first_end["text"]) == (done["state"], done["text"])
    assert wait_for(ann, plain, final=True)["text"] == "got marzipan"
    assert "no right" in wait_for(ann, refused, delivery="refused")["why"]
    assert "expired before it arrived" in wait_for(ann, short, state="TASK_STATE_REJECTED")["why"]
    wait_for(ann, asking, state="TASK_STATE_INPUT_REQUIRED")
    ann.must("task", "reply", asking, "Bergen", "--no-wait")

    hand_over(ann, bob)
    wait_for(bob, asking, final=True)
    wait_until(lambda: "the sender has its result" in bob.must("why", plain).out, "receipt")
    hand_over(bob, ann)
    assert wait_for(ann, asking, final=True)["text"] == "sunny in Bergen"
    assert task(ann, large)["delivery"] == "queued"
    assert not ann.events("link.up") + bob.events("link.up")


@needs_broker
def test_members_that_never_linked_exchange_mail_in_restricted_accounts() -> None:
    config = {"bob": world.agent("echo", "echo")}
    with (
        world.directory() as directory,
        running_fleet(directory, {"ann": ["ci"], "bob": []}, config=config) as fleet,
    ):
        ann, bob = Node(fleet.nodes["ann"]), Node(fleet.nodes["bob"])
        fleet.allow("a2a:echo", tag="ci")
        registrar = Node(fleet.registrar)
        wait_until(lambda: "a mailbox at" in registrar.must("mail", "status").out, "its mailbox")
        bob.process.stop()
        task_id = send(ann, "bob/echo", "marzipan")
        wait_for(ann, task_id, delivery="posted")
        hand_over(ann, bob)
        wait_for(bob, task_id, final=True)
        hand_over(bob, ann)
        assert wait_for(ann, task_id, final=True)["text"] == "marzipan"


@needs_broker
def test_a_broker_without_jetstream_carries_links_and_doctor_says_that_there_is_no_mail() -> None:
    with world.directory() as directory:
        (directory / "nats.conf").write_text("listen: 127.0.0.1:-1\n")
        with configured_broker(directory / "nats.conf") as nats:
            ann = world.node(directory, "ann", mesh_broker(nats.url))
            bob = world.node(directory, "bob", mesh_broker(nats.url) + world.agent("echo", "echo"))
            with world.running(ann, bob):
                ann.trust(bob, address=False)
                bob.trust(ann, "a2a:echo", address=False)
                assert ann.ask("bob/echo", "hello")["text"] == "hello"
                doctor = ann.type("doctor")
                (line,) = (
                    line for line in doctor.out.splitlines() if "mail is unavailable" in line
                )
                assert line.split(None, 2) == [
                    "bad",
                    "mail",
                    f"mail is unavailable at {nats.url}: {NO_JS}",
                ]
                assert "nats-server -js" in doctor.err
                bob.process.stop()
                wait_until(lambda: not ann.is_linked(bob.did), "end of the link")
                later = send(ann, "bob/echo", "later")
                wait_until(lambda: "nats-server -js" in task(ann, later)["why"], "remedy")
