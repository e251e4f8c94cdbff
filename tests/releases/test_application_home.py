"""A release's consumer, erasure, feed positions, batch and package still work."""

import json
from types import SimpleNamespace

import pytest

from akshi_mesh.features.agents.packages.format import read_package
from tests.releases import application_home
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import FIXTURES, Node, oldest_and_newest, unpack_home, wait_for
from tests.releases.record import dialling

pytestmark = pytest.mark.slow("processes")

RECORDED = [path.parent.name for path in FIXTURES.glob(f"*/{application_home.FACTS}")]
RELEASES = oldest_and_newest(RECORDED, others=pytest.mark.job("night"))


@pytest.fixture(scope="module", params=RELEASES)
def upgraded(request, tmp_path_factory):
    """Both nodes on this release, with what the server reported before the laptop returned."""
    work = tmp_path_factory.mktemp("application")
    recorded = json.loads((FIXTURES / request.param / application_home.FACTS).read_text())
    unpack_home(request.param, work, application_home.ARCHIVE, below="server")
    server = Node(work / "server", since_ms=recorded["ended_ms"])
    laptop = Node(work / "laptop", since_ms=recorded["ended_ms"])
    with server.running(*LISTEN):
        server.did = server.command("whoami")
        found = application_home.report(server, work / "files")
        with laptop.running("--listen", "off", *dialling(server)):
            wait_for(lambda: "unsynced" in server.texts("readings"))
            yield SimpleNamespace(
                server=server, laptop=laptop, recorded=recorded, found=found, work=work
            )


def test_finished_batch_gives_its_recorded_results_and_repeats_no_input(upgraded):
    assert upgraded.found["program"]["batch"] == upgraded.recorded["program"]["batch"]


@pytest.mark.parametrize("view", ["feed", "latest"])
def test_entries_keep_their_fields(upgraded, view):
    for old, new in zip(upgraded.recorded[view], upgraded.found[view], strict=True):
        assert old.items() <= new.items()


def test_stored_feed_position_continues_with_the_next_entry(upgraded):
    position = upgraded.recorded["feed"][0]["position"]
    entries = application_home.feed(upgraded.server, "--after", position)
    assert [entry["text"] for entry in entries] == ["east", "unsynced"]


def test_consumer_handles_only_the_new_entry(upgraded):
    wait_for(lambda: "unsynced" in upgraded.server.ask("self/monitor", "Which tags?"))
    assert upgraded.server.ask("self/monitor", "Which tags?") == "north east mistake unsynced"


def test_erased_entry_stays_erased(upgraded):
    for node in (upgraded.server, upgraded.laptop):
        assert node.texts("readings") == ["north", "east", "unsynced"]


def test_package_keeps_its_memory_request(upgraded):
    package = read_package((upgraded.work / "files/big.akshi").read_bytes())
    assert package.manifest.limits.memory_mb == 128
