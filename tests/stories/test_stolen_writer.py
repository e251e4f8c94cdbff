"""A laptop among equals is stolen, and the owner follows only the printed commands."""

import re
import shlex

import pytest

from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow

HONEST = {"rope": 55, "tents": 7}


def invite(parent: Node, child: Node, *options: str) -> None:
    made = parent.must("invite", "--name", child.name, "--allow", "journal:stock", *options)
    child.join(made.out.strip(), "--name", parent.name, "--all-writers", "--equal")


def stock(node: Node) -> dict:
    records = node.type("records", "list", "stock", "--json").objects
    return {record["id"]: record["value"]["count"] for record in records}


def count(node: Node, item: str, number: int, photo=None) -> None:
    files = ["--file", f"photo={photo}"] if photo else []
    node.must("records", "update", "stock", item, f"count:={number}", *files)


def photo_of(node: Node, item: str, path) -> bytes | None:
    path.unlink(missing_ok=True)
    saved = node.type("records", "save", "stock", item, "photo", "--output", str(path))
    return None if saved.code else path.read_bytes()


def commands_in(text: str, start: str) -> list[list[str]]:
    found = re.findall(rf"akshi-node (?:--home \S+ )?({start}[^;\n]*)", text)
    return list(map(shlex.split, found))


def reject_thief(node: Node, listing: list[str]) -> None:
    """Run the printed listing, and erase what follows the last entry that the owner recognizes."""
    listed = node.must(*listing)
    last_honest = [line for line in listed.out.splitlines() if "'tents'" in line][-1].split()[0]
    erase = commands_in(listed.err, "trust remove")[0]
    node.must(*[last_honest if word == "ID" else word for word in erase], "--yes")


def follow_status(node: Node) -> bool:
    """Run the commands that `status` prints for this node. Return whether it had no gap."""
    status = node.must("status").out
    for command in commands_in(status, "journal (?:erase|refetch)"):
        node.type(*command, *(["--yes"] if "erase" in command else []))
    peers = [line for line in status.splitlines() if line.startswith("peer ")]
    return all(line.endswith("up to date") for line in peers)


@pytest.mark.parametrize("revoked_at", ["depot", "headquarters"])
def test_all_nodes_end_with_the_honest_edits_and_photos(revoked_at: str) -> None:
    with world.directory() as path:
        names = ("headquarters", "depot", "stolen", "kept")
        top, depot, stolen, kept = nodes = [world.node(path, name) for name in names]
        for name, content in (("honest.jpg", b"honest" * 999), ("thief.jpg", b"thief" * 999)):
            (path / name).write_bytes(content)
        with world.running(*nodes):
            invite(top, depot, "--all-writers")
            invite(depot, stolen)
            invite(depot, kept)
            count(stolen, "rope", 95)
            world.wait_until(lambda: stock(top) == {"rope": 95}, "the first edit at the top")

            address = top.address
            top.process.stop()
            count(stolen, "rope", 55)
            count(stolen, "tents", 7, path / "honest.jpg")
            count(stolen, "rope", 0, path / "thief.jpg")  # the thief
            count(stolen, "gold", 1)
            world.wait_until(lambda: photo_of(kept, "rope", path / "out"), "the thief's photo")
            world.wait_until(lambda: photo_of(depot, "tents", path / "out"), "the honest photo")
            world.wait_until(lambda: "gold" in stock(kept), "the thief's last edit")

            # The headquarters is offline, so it has neither the last honest edits nor the thief's.
            informed = depot if revoked_at == "depot" else top
            revocation = stolen.home / "security" / "revocation.cbor"
            revoked = informed.must("trust", "revoked", str(revocation))
            top.start(listen=address)
            world.wait_until(lambda: not depot.is_linked(stolen.did), "the end of the thief's link")
            count(stolen, "rope", -1)

            listings = commands_in(revoked.err, "journal read")
            if informed is top:
                world.wait_until(lambda: "lacks" in top.must("status").out, "the report")
                listings = commands_in(top.must("status").out, "journal read")
            reject_thief(depot, listings[0])
            sites = (top, depot, kept)
            world.wait_until(lambda: set(map(follow_status, sites)) == {True}, "end of the gaps")

            for node in sites:
                assert stock(node) == HONEST, node.name
                assert photo_of(node, "tents", path / "out") == b"honest" * 999
                assert photo_of(node, "rope", path / "out") is None
