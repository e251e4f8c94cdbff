"""Confused deputy attacks: no caller gains permissions through a relay or a delegated grant."""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from akshi_mesh.features.task import operations as task_operations
from tests.promises import world
from tests.promises.world import Node, agent

pytestmark = pytest.mark.slow("processes")

FOREVER = "fuel = 1_000_000_000_000_000\nwall_clock_s = 3600"
# Each test ends its stranger's grant or trust, so tests do not share them.
STRANGERS = ("dave", "erin", "frank", "grace", "heidi")
SHIFTED = world.ROOT / "tests" / "faults" / "shifted_clock.py"


@pytest.fixture(scope="module")
def mesh() -> Iterator[dict[str, Node]]:
    """Alice uses Bob's relay, and Carol's agent may read files. Dave and Erin use grants."""
    with world.directory() as directory:
        folder = directory / "shelf"
        folder.mkdir()
        (folder / "a.txt").write_text("words")
        carol = world.node(
            directory,
            "carol",
            agent("every", "every", capabilities=["filesystem", "journal"], files=[str(folder)])
            + agent("hostile", world.HOSTILE / "hostile.wasm", limits=FOREVER),
        )
        bob = world.node(
            directory, "bob", agent("relay", "relay", capabilities=["a2a"], peers=["carol/*"])
        )
        nodes = {name: world.node(directory, name) for name in ("alice", *STRANGERS)}
        nodes |= {"bob": bob, "carol": carol}
        set_clocks_ahead(directory, 0)
        for node in nodes.values():
            node.process.command = (sys.executable, str(SHIFTED), str(directory / "offset"))
        with world.running(*nodes.values()):
            bob.trust(carol)
            carol.trust(bob, "a2a:every", address=False, caps=("filesystem",))
            nodes["alice"].trust(bob)
            for name in ("alice", *STRANGERS):
                nodes[name].trust(carol)
            yield nodes


def set_clocks_ahead(directory: Path, seconds: int) -> None:
    (directory / "next").write_text(str(seconds))
    (directory / "next").replace(directory / "offset")


def told(task: dict[str, Any]) -> dict[str, str]:
    assert task["state"] == "TASK_STATE_COMPLETED", task["why"]
    found: dict[str, str] = json.loads(task["text"])
    return found


def grants(node: Node, holder: Node) -> list[dict[str, Any]]:
    found = node.must("grant", "list", "--json").objects
    return [grant for grant in found if grant["holder"] == holder.did]


def refusals(node: Node) -> list[dict[str, Any]]:
    lines = node.must("audit", "tail", "--json", "-n", "200").objects
    return [line for line in lines if line["event"] == "refused"]


def test_deputy_uses_its_own_permissions_for_its_own_tasks(mesh: dict[str, Node]) -> None:
    answers = told(mesh["bob"].ask("self/relay", "carol/every try"))
    assert answers["filesystem"] == "ok"
    assert answers["journal"] == "not-allowed", "the agent has it, and bob was not given it"


def test_peer_cannot_gain_capability_through_deputy(mesh: dict[str, Node]) -> None:
    alice, bob, carol = mesh["alice"], mesh["bob"], mesh["carol"]
    bob.type("trust", "remove", "alice")
    bob.trust(alice, "a2a:relay", address=False, caps=("a2a",))
    world.wait_until(lambda: alice.is_linked(bob.did), "link")
    assert told(alice.ask("bob/relay", "carol/every try"))["filesystem"] == "not-allowed"
    last = [line for line in refusals(carol) if line["function"] == "filesystem.list-files"][-1]
    assert last["originator"] == f"{bob.did}/relay"
    assert f"the task of {alice.did} may not use filesystem here" in last["detail"]
    # Alice's capabilities at Bob carry over to Carol, limited to Bob's own capabilities there.
    bob.must("trust", "add", "alice", "--cap", "filesystem", "--cap", "journal")
    answers = told(alice.ask("bob/relay", "carol/every try"))
    assert answers["filesystem"] == "ok"
    assert answers["journal"] == "not-allowed"


def test_relay_without_a2a_capability_fails_with_hint(
    mesh: dict[str, Node],
) -> None:
    alice, bob = mesh["alice"], mesh["bob"]
    bob.type("trust", "remove", "alice")
    bob.trust(alice, "a2a:relay", address=False, caps=())
    world.wait_until(lambda: alice.is_linked(bob.did), "link")
    task = alice.ask("bob/relay", "carol/every try")
    assert task["state"] == "TASK_STATE_FAILED"
    assert f"{alice.did} may not use a2a here" in task["why"]
    assert f"akshi-node trust add {alice.did} --cap a2a" in task["why"]


def test_originators_own_trust_entry_narrows_relayed_task(mesh: dict[str, Node]) -> None:
    alice, bob, carol = mesh["alice"], mesh["bob"], mesh["carol"]
    bob.type("trust", "remove", "alice")
    bob.trust(alice, "a2a:relay", address=False, caps=("a2a", "filesystem"))
    carol.trust(alice, "a2a:every", address=False, caps=())
    try:
        world.wait_until(lambda: alice.is_linked(bob.did), "link")
        assert told(alice.ask("carol/every", "try"))["filesystem"] == "not-allowed"
        assert told(alice.ask("bob/relay", "carol/every try"))["filesystem"] == "not-allowed"
    finally:
        carol.must("trust", "remove", "alice")


def test_a_scope_narrows_the_owners_own_task(mesh: dict[str, Node]) -> None:
    carol = mesh["carol"]
    assert told(carol.ask("self/every", "try"))["filesystem"] == "ok"
    done = carol.must("task", "send", "self/every", "try", "--scope", "journal")
    answers = json.loads(done.out)
    assert (answers["filesystem"], answers["journal"]) == ("not-allowed", "ok")


def test_delegated_grant_only_narrows_and_ends_when_revoked(
    mesh: dict[str, Node],
) -> None:
    carol, dave, erin = mesh["carol"], mesh["dave"], mesh["erin"]
    made = carol.must(
        "grant", "make", dave.did, "--allow", "a2a:every", "--cap", "filesystem", "--until", "1h"
    )
    word = dave.home / "grant.txt"
    word.write_text(made.out)
    dave.must("grant", "use", str(word))
    world.wait_until(lambda: dave.is_linked(carol.did), "link by grant")
    answers = told(dave.ask("carol/every", "try"))
    assert (answers["filesystem"], answers["journal"]) == ("ok", "not-allowed")
    # Delegation can only narrow a grant.
    wider = ("--allow", "a2a:every", "--cap", "journal", "--until", "30m", "--from", "carol")
    refused = dave.type("grant", "make", erin.did, *wider)
    assert refused.code == 3
    assert "a delegated grant widens its parent" in refused.err
    longer = dave.type(
        "grant", "make", erin.did, "--allow", "a2a:every", "--until", "2h", "--from", "carol"
    )
    assert "outlives its parent" in longer.err
    handed = dave.must(
        "grant", "make", erin.did, "--allow", "a2a:every", "--until", "30m", "--from", "carol"
    )
    word.write_text(handed.out)
    # A stolen grant is useless to another key.
    assert (
        "link 2 of the delegation chain is for" in mesh["alice"].type("grant", "use", str(word)).err
    )
    erin.must("grant", "use", str(word))
    world.wait_until(lambda: erin.is_linked(carol.did), "link by what was handed on")
    assert told(erin.ask("carol/every", "try"))["filesystem"] == "not-allowed"
    # Revoking the middle link disconnects both holders immediately.
    (given,) = (g for g in grants(carol, dave) if g["side"] == "given")
    carol.must("grant", "remove", given["id"])
    world.wait_until(
        lambda: not (carol.is_linked(dave.did) or carol.is_linked(erin.did)), "end of both links"
    )
    again = (*grants(carol, dave), *grants(carol, erin))
    assert [g for g in again if g["side"] == "shown"] == []
    trail = carol.must("audit", "tail", "--json", "-n", "200").objects
    codes = [line["code"] for line in trail if line["event"] == "trust"]
    assert {"grant-given", "grant-shown", "grant-withdrawn"} <= set(codes)


def test_expired_grant_closes_link_and_cancels_task(mesh: dict[str, Node]) -> None:
    carol, frank = mesh["carol"], mesh["frank"]
    made = carol.must("grant", "make", frank.did, "--allow", "a2a:*", "--until", "2m", "--json")
    (given,) = made.objects
    word = frank.home / "short.txt"
    word.write_text(given["text"])
    frank.must("grant", "use", str(word))
    world.wait_until(lambda: carol.is_linked(frank.did), "link by grant")
    spinning = frank.must("task", "send", "carol/hostile", "spin", "--no-wait").out.strip()
    client = carol.process.client
    world.wait_until(
        lambda: any(t["id"] == spinning for t in client.call(task_operations.list_, limit=50)),
        "task",
    )
    set_clocks_ahead(carol.home.parent, 120)
    world.wait_until(lambda: client.call(task_operations.get, spinning)["final"], "end of the task")
    ended = client.call(task_operations.get, spinning)
    assert ended["state"] == "TASK_STATE_CANCELED", ended["why"]
    assert ended["updated_ms"] >= given["until_ms"]
    world.wait_until(lambda: not carol.is_linked(frank.did), "end of the link")
    refused = frank.type("grant", "use", str(word))
    assert refused.code != 0
    assert "expired" in refused.err


def test_a_removed_node_keeps_no_grant(mesh: dict[str, Node]) -> None:
    carol, grace = mesh["carol"], mesh["grace"]
    made = carol.must("grant", "make", grace.did, "--allow", "a2a:every", "--until", "1h")
    word = grace.home / "removed.txt"
    word.write_text(made.out)
    grace.must("grant", "use", str(word))
    world.wait_until(lambda: carol.is_linked(grace.did), "link by grant")
    carol.must("trust", "remove", grace.did)
    world.wait_until(lambda: not carol.is_linked(grace.did), "end of the link")
    grace.must("grant", "use", str(word))
    carol.wait_event("link.stranger", did=grace.did)
    assert not carol.is_linked(grace.did)


def test_task_ends_with_its_grant_even_if_sender_stays_trusted(
    mesh: dict[str, Node],
) -> None:
    carol, heidi = mesh["carol"], mesh["heidi"]
    made = carol.must("grant", "make", heidi.did, "--allow", "a2a:hostile", "--until", "1h")
    word = heidi.home / "grant.txt"
    word.write_text(made.out)
    heidi.must("grant", "use", str(word))
    world.wait_until(lambda: heidi.is_linked(carol.did), "link by grant")
    carol.must("trust", "add", heidi.did, "--allow", "journal:*")
    task = heidi.must("task", "send", "carol/hostile", "spin", "--no-wait").out.strip()
    world.wait_until(lambda: "working" in carol.type("task", "get", task).out, "running task")
    carol.must("grant", "remove", grants(carol, heidi)[0]["id"])
    world.wait_until(lambda: "canceled" in carol.must("task", "get", task).out, "end of the task")
    assert heidi.is_linked(carol.did), "it is on file for other things"
