"""A district closes on real nodes, and the other one ends up with what a plain model has."""

import json

import pytest

from akshi_mesh.client import connect
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until

pytestmark = pytest.mark.slow("extended")

JOURNALS = ("patients", "doses")


def invite(parent, child):
    rights = [word for journal in JOURNALS for word in ("--allow", f"journal:{journal}")]
    made = parent.must("invite", "--name", child.name, *rights)
    child.join(made.out.strip(), "--name", parent.name)


def shown(node):
    with connect(home=node.home) as client:
        return {
            (journal, record.id): record.value["nid"]
            for journal in JOURNALS
            for record in client.records(journal).list()
        }


def write(node, journal, values, upstream=None):
    with connect(home=node.home) as client:
        writes = client.records(journal).update_many({key: {"nid": values[key]} for key in values})
        assert not upstream or client.wait_synced(writes[-1], peer=upstream, wait_s=WAIT_S)
    return {(journal, key): value for key, value in values.items()}


@pytest.mark.filterwarnings("ignore::RuntimeWarning")  # reads have notes while entries arrive
def test_one_command_on_each_side_hands_over_all_writers_and_their_rulings():
    with world.directory() as path:
        names = ("north", "south", "n1", "n2", "s1")
        north, south, n1, n2, s1 = nodes = [world.node(path, name) for name in names]
        with world.running(*nodes):
            invite(north, n1)
            invite(north, n2)
            model = write(north, "patients", {"own": 0, "own-erased": 1})
            for journal in JOURNALS:
                model |= write(n2, journal, {f"p{n}": n for n in range(300)}, "north")
            photo = path / "photo"
            photo.write_bytes(bytes(range(256)) * 4_000)
            n2.must("records", "update", "patients", "p1", "--file", f"photo={photo}")
            model |= write(n2, "patients", {"late": 7}, "north")
            wait_until(lambda: shown(n1) == model, "all records on n1")
            write(n1, "patients", {"p2": -1} | {f"fake{n}": n for n in range(120)}, "north")
            north.must("trust", "remove", "n1", "--undo-after", "1h", "--yes")
            n1.process.stop()
            for erased in ("p3", "own-erased"):
                north.must("records", "erase", "patients", erased, "--yes")
                del model["patients", erased]

            made = south.must("invite", "--name", "north", "--equal")
            north.join(made.out.strip(), "--name", "south")
            shared = north.must("journal", "share", "patients", "--with", "south")
            assert "journal hand-over patients --to south --output undone.jsonl" in shared.err
            saved = path / "undone.jsonl"
            hand_over = ("journal", "hand-over", *JOURNALS, "--to", "south", "--output", str(saved))
            early = north.type(*hand_over, "--wait", "0")
            assert (early.code, early.out) == (4, "")
            assert "akshi-node journal accept patients doses" in early.err
            wait_until(lambda: "doses" in south.must("journal", "list").out, "the offers")
            south.must("journal", "accept", *JOURNALS)
            assert "south has every entry and file" in north.must(*hand_over).out
            for node in (north, south):
                status = node.must("status").out
                assert not any(word in status for word in ("to fix", "theft", "thief", "stolen"))

            # The claim must hold without any further help from the old district.
            n2.process.stop()
            assert "may have unsent entries: n2" in north.must(*hand_over).err
            north.process.stop()
            assert shown(south) == model
            copy = path / "copy"
            south.must("records", "save", "patients", "p1", "photo", "--output", str(copy))
            assert copy.read_bytes() == photo.read_bytes()
            assert south.must("records", "history", "patients", "p1").out.count("north/n2") == 2
            assert south.type("records", "update", "patients", "p3", "nid:=3").code != 0
            lines = [json.loads(line) for line in saved.read_text().splitlines()]
            outcomes = {(line["id"], line["outcome"]) for line in lines}
            assert len(lines) == 123
            assert outcomes == {("p3", "erased"), ("own-erased", "erased"), ("p2", "undone")} | {
                (f"fake{n}", "undone") for n in range(120)
            }
            assert all(("values" in line) == (line["outcome"] == "undone") for line in lines)

            south.must("trust", "remove", "north")
            invite(south, s1)
            south.must("records", "erase", "patients", "p4", "--yes")
            del model["patients", "p4"]
            wait_until(lambda: shown(s1) == model, "all records on the new top's laptop")
            status = south.must("status").out
            assert not any(word in status for word in ("to fix", "theft", "thief", "stolen"))
