"""A tree from plain invitations, on real nodes: a theft or a cleanup is one command."""

import datetime
import shutil
import time

import pytest

from akshi_mesh.client import connect
from akshi_mesh.features.records import operations as records
from tests.promises import world
from tests.promises.journal_erasing import files_with, new_secret
from tests.promises.world import Node, wait_until

pytestmark = pytest.mark.slow("processes")


def invite(parent: Node, child: Node, *options: str) -> None:
    rights = ("--allow", "journal:stock", "--read-only", "prices")
    made = parent.must("invite", "--name", child.name, *rights)
    joined = child.join(made.out.strip(), "--name", parent.name, *options)
    assert f"'prices' and 'stock' follow {parent.name}" in joined.err, joined
    assert joined.err.count("follow") == joined.err.count("journal read") == 1, joined
    assert ("--keep-erased" in joined.err) == (not options), joined


def stock(node: Node) -> dict:
    listed = node.type("records", "list", "stock", "--json").objects
    return {record["id"]: record["value"].get("qty") for record in listed}


def wait_stock(expected: dict, *nodes: Node) -> None:
    for node in nodes:
        wait_until(lambda node=node: stock(node) == expected, f"{expected} on {node.name}")


def count(node: Node, item: str, qty: int, photo=None) -> None:
    files = ["--file", f"photo={photo}"] if photo else []
    node.must("records", "update", "stock", item, f"qty:={qty}", *files)


def photo_of(node: Node, item: str) -> str | None:
    path = node.home.parent / "saved"
    path.unlink(missing_ok=True)
    saved = node.type("records", "save", "stock", item, "photo", "--output", str(path))
    return None if saved.code else path.read_text()


def new_photo(path):
    path.write_text(new_secret())
    return path


def this_moment() -> str:
    """Return a local time that is after every earlier arrival, and before every later one."""
    time.sleep(0.01)
    moment = datetime.datetime.now().astimezone().isoformat()
    time.sleep(0.01)
    return moment


def test_one_command_at_the_top_undoes_a_laptop_whose_depot_is_offline():
    with world.directory() as path:
        hq, north, south, n1 = nodes = [
            world.node(path, name) for name in ("hq", "north", "south", "n1")
        ]
        with world.running(*nodes):
            for parent, child in ((hq, north), (hq, south), (north, n1)):
                invite(parent, child)
            count(n1, "rope", 40)
            wait_stock({"rope": 40}, hq, south)
            stolen_at = this_moment()
            n1.must("records", "update", "stock", "rope", "qty:=0", "--by", "thief")
            wait_stock({"rope": 0}, hq, south)
            address = north.address
            north.process.stop()
            count(n1, "gold", 1)

            remove = ("trust", "remove", "north/n1", "--undo-after", stolen_at)
            preview = hq.type(*remove)
            assert preview.code != 0
            assert "stock: 1 entry" in preview.err
            assert stock(hq) == {"rope": 0}
            report = hq.must(*remove, "--yes", "--json").objects[0]
            assert "north" in report["waiting"]
            wait_stock({"rope": 40}, hq, south)

            north.start(listen=address)
            wait_stock({"rope": 40}, north)
            count(north, "tents", 7)
            wait_stock({"rope": 40, "tents": 7}, hq, north, south)
            assert "tents" not in stock(n1)
            last = hq.must("records", "history", "stock", "rope").out.splitlines()[-1]
            assert "north/n1 (thief)" in last
            assert "(undone by " in last
            assert last.endswith("qty=0")
            token = hq.must("client", "add", "app", "--allow=journal:stock", "--json").objects[0]
            with connect(home=hq.home, token=token["token"]) as client:
                undone = client.call(records.history, "stock", "rope")["undone"]
                assert len(client.records("stock").history("rope")) == 1
                hidden = client.records("stock").history("rope", undone=True)[-1]
            assert [(line["outcome"], "values" in line) for line in undone] == [("undone", False)]
            assert (hidden.outcome, hidden.values, hidden.by) == ("undone", {}, "thief")
            with connect(home=hq.home) as owner:
                kept, cut = owner.records("stock").history("rope", undone=True)
            assert (kept.outcome, cut.decider, cut.values) == (None, "self", {"qty": 0})

            made = hq.must("invite", "--allow", "journal:stock")
            assert "new key" in n1.type("join", made.out.strip()).err


def test_each_depot_gets_everything_back_from_a_stolen_top(monkeypatch):
    with world.directory() as path:
        hq, north, south, n1 = nodes = [
            world.node(path, name) for name in ("hq", "north", "south", "n1")
        ]
        photos = {node.name: new_photo(path / f"{node.name}.jpg") for node in nodes}
        everything = {node.name: 1 for node in nodes}

        def has_photos(site: Node) -> bool:
            return all(photo_of(site, name) == file.read_text() for name, file in photos.items())

        with world.running(*nodes):
            for parent, child in ((hq, north), (hq, south), (north, n1)):
                invite(parent, child)
            for node in nodes:
                count(node, node.name, 1, photos[node.name])
            for site in nodes:
                wait_until(lambda site=site: has_photos(site), f"the photos on {site.name}")
            stolen_at = this_moment()
            for item in everything:
                hq.must("records", "erase", "stock", item, "--yes")
            wait_stock({}, *nodes)
            assert photo_of(north, "north") is None
            assert "that hq has erased" in north.must("status").err
            hq.process.stop()

            # The hidden copies and their files pass a check, and come back from a backup.
            (path / "passphrase").write_text("correct horse battery staple")
            (path / "passphrase").chmod(0o600)
            with monkeypatch.context() as patch:
                patch.setenv("AKSHI_PASSPHRASE_FILE", str(path / "passphrase"))
                south.must("backup", str(path / "south.backup"))
                south.process.stop()
                south.must("fsck")
                shutil.rmtree(south.home)
                south.must("restore", str(path / "south.backup"), "--keep-access")
            south.start()

            for depot in north, south:
                depot.must("trust", "remove", "hq", "--undo-after", stolen_at, "--yes")
            wait_stock(everything, north, south, n1)
            for site in north, south, n1:
                wait_until(lambda site=site: has_photos(site), f"the photos on {site.name}")
            count(n1, "n1", 2)
            wait_stock(everything | {"n1": 2}, north)


@pytest.mark.parametrize(
    "options", [(), pytest.param(("--allow-erase",), marks=pytest.mark.slow("extended"))]
)
def test_on_a_new_link_nothing_remains_after_the_bins_time(options):
    with world.directory() as path:
        hq, north, n1 = nodes = [world.node(path, name) for name in ("hq", "north", "n1")]
        photo = new_photo(path / "photo.jpg")
        secret = photo.read_text()
        with world.running(*nodes):
            invite(hq, north, *options)
            invite(north, n1, *options)
            for node in nodes:
                with (node.home / "runtime.toml").open("a") as config:
                    config.write('[[journals]]\nname = "stock"\nundo = "2s"\n')
                node.must("reload")
            n1.must("records", "update", "stock", "L-17", f"who={secret}", f"--file=photo={photo}")
            wait_until(lambda: photo_of(hq, "L-17") == secret, "the photo at the top")
            hq.must("records", "erase", "stock", "L-17", "--yes")
            for node in nodes:
                wait_until(lambda node=node: not files_with(node, secret), f"none on {node.name}")


def test_without_consent_the_author_keeps_a_hidden_copy_until_its_owner_erases_it():
    with world.directory() as path:
        hq, north = nodes = [world.node(path, name) for name in ("hq", "north")]
        secret = new_secret()

        def states() -> dict:
            report = hq.must("records", "erase", "stock", "L-17", "--yes", "--json").objects[0]
            found = {peer["name"]: peer["state"] for peer in report["keeping"]}
            return found | dict.fromkeys(report["confirmed"], "confirmed")

        with world.running(*nodes):
            invite(hq, north, "--keep-erased")
            north.must("records", "update", "stock", "L-17", f"who={secret}")
            wait_stock({"L-17": None}, hq)
            wait_until(lambda: states() == {"north": "hidden"}, "the report")
            wait_stock({}, north)
            assert (
                "owner runs the same" in hq.must("records", "erase", "stock", "L-17", "--yes").out
            )
            history = north.must("records", "history", "stock", "L-17").out
            assert "(erased by hq)" in history
            assert secret not in history
            assert files_with(north, secret)

            north.must("records", "erase", "stock", "L-17", "--yes")
            wait_until(lambda: not files_with(north, secret), "the end of the hidden copy")
            wait_until(lambda: states() == {"north": "confirmed"}, "the confirmation")

            photo = new_photo(path / "photo.jpg")
            count(north, "L-18", 1, photo)
            wait_stock({"L-18": 1}, hq)
            hq.must("records", "erase", "stock", "L-18", "--yes")
            wait_stock({}, north)
            status = north.must("status").out
            assert "of 'stock' (of 'L-18')" in status, status
            (fix,) = (line for line in status.splitlines() if line.startswith("to fix hq"))
            assert "journal erase stock --hidden" in fix
            assert "trust add hq --allow destroyer:stock" in fix
            assert north.type("journal", "erase", "stock", "--hidden").code != 0
            assert files_with(north, photo.read_text())
            north.must("journal", "erase", "stock", "--hidden", "--yes")
            wait_until(lambda: not files_with(north, photo.read_text()), "the end of the photo")
            assert "hidden copies" not in north.must("status").out
            north.must("trust", "add", "hq", "--allow", "destroyer:stock")
            north.must("trust", "remove", "hq", "--right", "destroyer:stock")


@pytest.mark.slow("extended")
def test_a_cut_off_branch_says_so_until_the_printed_command_is_run():
    with world.directory() as path:
        hq, north, n1 = nodes = [world.node(path, name) for name in ("hq", "north", "n1")]

        def says_so(node: Node) -> bool:
            return "branch is cut off" in node.must("records", "list", "stock").err

        with world.running(*nodes):
            invite(hq, north)
            invite(north, n1)
            count(n1, "rope", 1)
            wait_stock({"rope": 1}, hq)
            hq.must("journal", "unshare", "stock", "--with", "north")
            wait_until(lambda: says_so(n1), "the notice on the laptop")
            assert "branch is cut off" in n1.must("status").out
            status = north.must("status").out
            assert "hq no longer shares 'stock'" in status
            assert "has not accepted" not in status
            n1.process.stop()
            assert "branch is cut off" in n1.must("journal", "read", "stock").err
            n1.start()
            hq.must(*status.split("to rejoin the tree")[1].split("akshi-node ")[1].split()[:5])
            wait_until(lambda: not (says_so(north) or says_so(n1)), "the end of the notices")


def test_the_report_says_when_a_depot_destroys_its_copy_of_an_entry_from_above():
    with world.directory() as path:
        hq, north = nodes = [world.node(path, name) for name in ("hq", "north")]
        with world.running(*nodes):
            invite(hq, north)
            count(hq, "L-17", 1)
            wait_stock({"L-17": 1}, north)
            erase = ("records", "erase", "stock", "L-17", "--yes")
            times = ("within 14 d of", "within 13 d 23 h of")
            wait_until(lambda: any(map(hq.must(*erase).out.__contains__, times)), "the time")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("north --undo-after yesterday", "2027-01-04T20:30 or 3h"),
        ("north --undo-after 2999-01-01", "2027-01-04T20:30 or 3h"),
        ("north --undo-after 3h --right journal:stock", "whole node"),
        ("north/n1", "needs --undo-after"),
    ],
)
def test_bad_removal_is_a_usage_error(tmp_path, words, said):
    done = world.typed(tmp_path, "trust", "remove", *words.split())
    assert (done.code, said in done.err) == (2, True)
