"""The sealed copies, generation, shares, holes and journal trigger of a release still work."""

import json
import subprocess

import pytest

from tests.releases import copies_home
from tests.releases.copies_home import (
    AFTER_HOLE,
    BEFORE_HOLE,
    DIARY,
    IN_HOLE,
    LISTEN,
    append,
    dialing,
    triggered_task,
)
from tests.releases.nodes import FIXTURES, TIMEOUT_S, Node, oldest_and_newest, wait_for

pytestmark = pytest.mark.slow("processes")

RECORDED = sorted(path.parent.name for path in FIXTURES.glob(f"*/{copies_home.FACTS}"))
RELEASES = oldest_and_newest(RECORDED, others=pytest.mark.job("night"))


@pytest.fixture(params=RELEASES)
def homes(request, tmp_path):
    return copies_home.unpack(request.param, tmp_path)


def restored_diary(homes, folder):
    node = Node(homes.drive.with_name("restored"), since_ms=homes.facts["ended_ms"])
    node.command("restore", folder, "--keep-access", "--yes", typed=homes.facts["recovery_code"])
    with node.running("--listen", "off"):
        assert node.post("whoami") == homes.facts["server"]
        assert node.ask("self/echo", "ping") == "ping"
        return node.texts("diary")


def held_copy(homes):
    rows = map(json.loads, homes.laptop.command("backup", "--list", "--json").splitlines())
    return max(rows, key=lambda row: row["at_ms"])["path"]


# The layout of copies differs between releases, so CI restores those of all releases.
@pytest.mark.parametrize("homes", RECORDED, indirect=True)
def test_copy_in_a_folder_restores_with_its_difference(homes):
    assert restored_diary(homes, homes.drive) == DIARY


@pytest.mark.parametrize("homes", RECORDED, indirect=True)
def test_copy_on_a_holder_restores_with_its_difference(homes):
    code = homes.facts["recovery_code"]
    homes.laptop.command("restore", "--from", "server", "--check", typed=code)
    assert restored_diary(homes, held_copy(homes)) == DIARY


def test_upgraded_generation_keeps_making_copies(homes):
    with homes.laptop.running(*LISTEN) as laptop:
        (held,) = laptop.post("backups_held")
        assert held.items() >= homes.facts["backups_held"][0].items()
        with homes.server.running(*dialing(laptop)) as server:
            assert laptop.ask("server/echo", "ping") == "ping"
            append(server, "diary", "after the upgrade")
            deliveries = server.post("backups_copy")["deliveries"]
    assert [delivery["has_copy"] for delivery in deliveries] == [True, True]
    assert restored_diary(homes, held_copy(homes)) == [*DIARY, "after the upgrade"]


def test_stored_generation_makes_the_replaced_machine_stand_down(homes):
    with homes.laptop.running(*LISTEN) as laptop:
        argv = homes.replaced.argv("run", *dialing(laptop))
        done = subprocess.run(argv, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 3
    assert "--take-over" in done.stderr


def test_read_only_share_still_sends_entries_and_refuses_the_readers(homes):
    with homes.server.running(*LISTEN) as server, homes.guest.running(*dialing(server)) as guest:
        append(guest, "news", "second rumor")
        append(server, "news", "second headline")
        wait_for(lambda: "second headline" in guest.texts("news"))
        wait_for(lambda: "may only read" in server.run("journal", "read", "news").stderr)
        assert server.texts("news") == ["headline", "second headline"]


def test_hole_is_filled_by_a_peer_and_removed_entries_stay_removed(homes):
    laptop = homes.laptop
    guest = homes.guest
    for node, peer in ((laptop, guest), (guest, laptop)):
        node.command("trust", "add", peer.command("whoami"), "--allow", "journal:readings")
    with guest.running(*LISTEN):
        assert guest.texts("readings") == BEFORE_HOLE + AFTER_HOLE
        with laptop.running(*dialing(guest), *LISTEN), homes.server.running(*dialing(laptop)):
            append(laptop, "readings", "reading 7")
            everything = [*BEFORE_HOLE, *IN_HOLE, *AFTER_HOLE, "reading 7"]
            wait_for(lambda: sorted(guest.texts("readings")) == everything)
            wait_for(lambda: "reading 7" in homes.server.texts("readings"))
            assert homes.server.texts("readings") == [*AFTER_HOLE, "reading 7"]


def test_entries_that_the_release_removed_are_refetched(homes):
    laptop = homes.laptop
    with laptop.running(*LISTEN), homes.server.running(*dialing(laptop)) as server:
        wait_for(lambda: "journal refetch readings" in server.command("peers"))
        server.command("journal", "refetch", "readings")
        wait_for(lambda: sorted(server.texts("readings")) == [*BEFORE_HOLE, *IN_HOLE, *AFTER_HOLE])


def test_journal_trigger_counts_only_entries_since_its_last_task(homes):
    with homes.server.running("--listen", "off") as server:
        assert triggered_task(server) == homes.facts["triggered_task"]
        append(server, "inbox", "after the upgrade")
        wait_for(lambda: triggered_task(server) != homes.facts["triggered_task"])
        assert "1 new entry in journal inbox" in server.answer(triggered_task(server))
