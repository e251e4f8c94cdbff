"""Two nodes that show different entries both say so, and the printed commands end that."""

import re
import shlex

import pytest

from akshi_mesh.commands.node import doctor
from akshi_mesh.features.journal import operations as journal
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")


def write(node: Node, *texts: str) -> None:
    node.process.client.call(journal.append_batch, "stock", texts)


def texts(node: Node) -> list[str]:
    return sorted(
        entry["text"] for entry in node.process.client.call(journal.read, "stock")["entries"]
    )


def wait_texts(node: Node, *wanted: str) -> None:
    world.wait_until(lambda: texts(node) == sorted(wanted), f"{wanted} on {node.name}")


def link(one: Node, two: Node) -> None:
    two.trust(one, "journal:stock", address=False)
    one.trust(two, "journal:stock")
    one.wait_linked(two)


def wait_gap(node: Node, peer: Node, kind: str, **facts: object) -> dict:
    """Wait until the only gap with `peer` has this kind and these facts, and return it."""
    gaps = []

    def is_reported() -> bool:
        gaps[:] = node.peer(peer.did)["gaps"]
        return len(gaps) == 1 and gaps[0].items() >= {"kind": kind, **facts}.items()

    world.wait_until(is_reported, f"{kind} {facts} on {node.name}")
    return gaps[0]


def line_of(node: Node, peer: Node, command: str = "peers") -> str:
    lines = node.type(command).out.splitlines()
    return next(line for line in lines if re.search(rf"\b{peer.name}\b.*linked", line))


def wait_state(one: Node, two: Node, state: str) -> None:
    def states() -> set[bool]:
        return {line_of(one, two).endswith(state), line_of(two, one).endswith(state)}

    world.wait_until(lambda: states() == {True}, state)


def last_command(gap: dict) -> list[str]:
    return shlex.split(gap["hint"].rpartition("akshi-node ")[2])


def warns(node: Node, peer: Node) -> bool:
    """Run only the check of `doctor` for one peer, because all its checks take seconds."""
    return doctor._peer(node.peer(peer.did)).get("is_warning", False)


def test_split_over_a_stolen_laptop_is_reported_on_both_sides_and_healed_by_refetch() -> None:
    with world.directory() as path:
        top, depot, laptop = (world.node(path, name) for name in ("top", "depot", "laptop"))
        with world.running(top, depot, laptop):
            top.trust(laptop, "journal:stock", address=False)
            link(top, depot)
            link(laptop, depot)
            write(laptop, "early")
            wait_texts(top, "early")
            refetch = ("journal", "refetch", "stock", "--author", laptop.did, "--from", "depot")
            assert "no entries" in top.type(*refetch).err
            top.must("trust", "remove", "laptop")
            write(laptop, "late 1", "late 2")
            wait_texts(depot, "early", "late 1", "late 2")

            facts = {"journal": "stock", "authors": [laptop.did], "entries": 2}
            other = wait_gap(depot, top, "peer_lacks", entries_here=3, entries_there=1, **facts)
            gap = wait_gap(top, depot, "refetch", entries_here=1, entries_there=3, **facts)
            assert other["hint"] == "on top, run: akshi-node status"
            for node, peer in ((top, depot), (depot, top)):
                assert "synced with gaps" in line_of(node, peer, "status")
            said = top.must("status").out
            assert f"on depot, run: akshi-node journal read stock --author {laptop.did}" in said
            assert "thief" in said
            assert "trust add" not in said
            assert warns(top, depot)
            assert not warns(depot, top)

            top.must("journal", "acknowledge", "stock")
            wait_gap(top, depot, "refetch", is_acknowledged=True, hint="")
            assert "synced with gaps" in line_of(top, depot)
            assert not warns(top, depot)
            top.must("journal", "acknowledge", "stock", "--undo")
            assert warns(top, depot)

            # The report survives a restart without the peer, and the permit waits for the peer.
            address = depot.address
            depot.must("stop")
            top.start()
            assert last_command(wait_gap(top, depot, "refetch")) == last_command(gap)
            assert "24 hours" in top.must(*last_command(gap)).err
            assert "refetch-permitted" in top.must("audit", "tail", "--json").out

            # The permit does not cover an entry that was written after the report.
            top.must("stop")
            depot.start(listen=address)
            write(laptop, "later")
            wait_texts(depot, "early", "late 1", "late 2", "later")
            depot.must("trust", "revoked", str(laptop.home / "security/revocation.cbor"))
            top.start()
            gap = wait_gap(top, depot, "refetch", entries=3)
            assert texts(top) == ["early"]
            assert "stock: 3 entries" in top.must(*last_command(gap)).out
            assert texts(top) == texts(depot)
            wait_state(top, depot, "up to date")


def test_stations_leave_each_other_out_on_purpose_or_accept_all_writers() -> None:
    with world.directory() as path:
        top, depot, ann, bob = (world.node(path, name) for name in ("top", "depot", "ann", "bob"))
        with world.running(top, depot, ann, bob):
            for node in (top, ann, bob):
                link(node, depot)
            write(ann, "ann 1")
            wait_gap(depot, top, "peer_lacks")  # the side that has changed compares at once
            wait_gap(top, depot, "left_out", authors=[ann.did])

            top.must("journal", "acknowledge", "stock", "--other-writers")  # it has no entry yet
            write(bob, "bob 1", "bob 2")
            wait_texts(depot, "ann 1", "bob 1", "bob 2")
            wait_state(top, depot, "up to date (own writers only)")
            assert texts(top) == []

            top.must("journal", "acknowledge", "stock", "--undo")
            gap = wait_gap(top, depot, "left_out", author_count=2, entries=3)
            wait_gap(depot, top, "peer_lacks", author_count=2, entries=3)
            top.must("journal", "acknowledge", "stock", "--other-writers")
            top.must(*last_command(gap))
            wait_texts(top, *texts(depot))
            wait_state(top, depot, "up to date")


def test_readers_writes_are_never_refetched_and_a_local_erasure_is_only_acknowledged() -> None:
    with world.directory() as path:
        owner, reader = (world.node(path, name) for name in ("owner", "reader"))
        with world.running(owner, reader):
            owner.trust(reader, "reader:stock", address=False)
            reader.trust(owner, "journal:stock")
            write(reader, "not allowed")
            gap = wait_gap(reader, owner, "refused", entries=1)
            wait_gap(owner, reader, "reader_wrote", entries=1)
            assert "synced with gaps" in line_of(reader, owner)
            assert not warns(owner, reader)
            refetch = ("journal", "refetch", "stock", "--author", "reader")
            assert "--from" in owner.type(*refetch).err
            assert "may only read" in owner.type(*refetch, "--from", "reader").err
            assert texts(owner) == []

            share = f"journal share stock --with {reader.did}"
            assert f"on owner, run: akshi-node {share};" in gap["hint"]
            owner.must(*share.split())
            wait_texts(owner, "not allowed")
            wait_state(owner, reader, "up to date")

            (entry,) = owner.must("journal", "read", "stock", "--json").objects
            owner.must("journal", "erase", "stock", entry["id"], "--yes")
            gaps = wait_gap(owner, reader, "erased_here"), wait_gap(reader, owner, "erased_there")
            for gap in gaps:
                assert gap["hint"].count("akshi-node") == 1
                assert last_command(gap) == ["journal", "acknowledge", "stock"]
            assert warns(owner, reader)
            assert not warns(reader, owner)
