"""Attempts to impersonate a caller, an agent or an inviting node."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from akshi_mesh.client import connect
from akshi_mesh.features.invite.invitation import Invitation
from identity.trust import Right
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")

NOTES = """\
import akshi

def answer(task):
    akshi.journal.append("note", task.text)
    return task.principal
"""
CAPS = ("a2a:self/notes", "journal")


@pytest.fixture(scope="module")
def nodes() -> Iterator[tuple[Node, Node]]:
    """Ann, whose agent `front` passes tasks on to `notes`, and Bob, who may use `front`."""
    with world.directory() as directory:
        source = directory / "notes.py"
        source.write_text(NOTES)
        agents = world.agent("notes", source, capabilities=["journal"]) + world.agent(
            "front", "relay", capabilities=["a2a"], peers=["self/notes"]
        )
        ann = world.node(directory, "ann", f"[clients]\nport = 0\n{agents}")
        bob = world.node(directory, "bob")
        with world.running(ann, bob):
            ann.trust(bob, "a2a:front", caps=CAPS)
            bob.trust(ann)
            yield ann, bob


def test_callers_behind_one_agent_are_different_principals(nodes: tuple[Node, Node]) -> None:
    ann, bob = nodes
    own, again, of_bob = (
        node.ask(target, "self/notes hello")["text"]
        for node, target in ((ann, "self/front"), (ann, "self/front"), (bob, "ann/front"))
    )
    assert own == again != of_bob
    assert own.partition("#")[0] == of_bob.partition("#")[0] == f"{ann.did}/front"
    assert ann.ask("self/notes", "hello")["text"] == ann.did


def test_a_replay_has_the_same_principal(nodes: tuple[Node, Node]) -> None:
    ann, _ = nodes
    ann.ask("self/front", "self/notes hello")
    tasks = ann.must("task", "list", "--json").objects
    ann.must("task", "replay", next(task["id"] for task in tasks if task["agent"] == "notes"))


def test_a_new_token_with_an_old_name_is_another_principal(nodes: tuple[Node, Node]) -> None:
    ann, _ = nodes
    principals = []
    for _ in range(2):
        words = ("client", "add", "editor", "--allow", "a2a:notes", "--cap", "journal", "--json")
        (added,) = ann.must(*words).objects
        with connect(added["client"]["urls"][0].partition("/a2a/")[0], token=added["token"]) as one:
            principals += [one.ask("self/notes", text) for text in ("a", "b")]
    assert principals[0] == principals[1] != principals[2] == principals[3]


def test_new_agent_cannot_inherit_journal_by_file_name(
    nodes: tuple[Node, Node], tmp_path: Path
) -> None:
    ann, _ = nodes
    own, strangers = (tmp_path / folder / "diary.py" for folder in ("own", "strangers"))
    for source in (own, strangers):
        source.parent.mkdir()
        source.write_text(NOTES)
    dev = ("agents", "dev", "--once", "--cap", "journal")
    ann.must(*dev, str(own))
    ann.must(*dev, str(own))
    for command in (dev, ("agents", "add")):
        refused = ann.type(*command, str(strangers))
        assert "would get its journal; choose another --name" in refused.err
    assert "diary" not in (ann.home / "runtime.toml").read_text()
    ann.must(*dev, str(strangers), "--inherit")
    assert "would get its journal" in ann.type(*dev, str(own)).err


def test_a_forged_invitation_changes_nothing_about_a_trusted_node(nodes: tuple[Node, Node]) -> None:
    ann, bob = nodes
    real = Invitation.parse(ann.must("invite").out)
    forged = replace(real, secret=bytes(16), rights=(Right("journal", "plans"),))
    before = bob.must("trust", "list", "--json").out
    refused = bob.join(str(forged))
    assert refused.code != 0
    assert "refuses the invitation" in refused.err
    assert bob.must("trust", "list", "--json").out == before
    assert "its invitation is not known here" in ann.wait_event("link.refused")["why"]
    assert bob.join(str(real)).code == 0
