"""A release's records, files, set-aside entry and tier 2 agents still work."""

import json
from types import SimpleNamespace

import pytest

from tests.promises.journal_erasing import files_with
from tests.releases import records_home
from tests.releases.copies_home import LISTEN, dialing
from tests.releases.nodes import (
    FIXTURES,
    Node,
    has_all_of,
    oldest_and_newest,
    unpack_home,
    wait_for,
)
from tests.releases.records_home import get, stored, update
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("processes")

RECORDED = [path.parent.name for path in FIXTURES.glob(f"*/{records_home.FACTS}")]
RELEASES = oldest_and_newest(RECORDED, others=pytest.mark.job("night"))


@pytest.fixture(scope="module", params=RELEASES)
def upgraded(request, tmp_path_factory):
    """Both nodes on this release, with the records that each had when it started."""
    work = tmp_path_factory.mktemp("records")
    recorded = json.loads((FIXTURES / request.param / records_home.FACTS).read_text())
    unpack_home(request.param, work, records_home.ARCHIVE, below="office")
    office = Node(work / "office", since_ms=recorded["ended_ms"])
    van = Node(work / "van", since_ms=recorded["ended_ms"])
    config = office.home / "runtime.toml"
    config.write_text(config.read_text().replace(recorded["folder"], str(work)))
    # This drops the van's index of records, so today's code merges the release's patches itself.
    van.command("fsck", "--compact")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PIP_NO_INDEX", "1")
        with van.running(*LISTEN):
            found = {"van": stored(van)}
            with office.running(*dialing(van)):
                found["office"] = stored(office)
                yield SimpleNamespace(office=office, van=van, recorded=recorded, found=found)


@pytest.mark.parametrize("node", ["office", "van"])
def test_records_keep_their_values_versions_conflicts_and_patches(upgraded, node):
    recorded = upgraded.recorded[node]
    assert [record["id"] for record in recorded["records"] if record["conflicts"]] == ["boiler"]
    assert has_all_of(upgraded.found[node], recorded)


def test_signatures_of_patches_and_erasures_verify(upgraded):
    for node in (upgraded.office, upgraded.van):
        assert node.post("journal_verify")["ok"]
        assert node.post("fsck")["ok"]


def test_earlier_versions_show_what_they_showed(upgraded):
    for record in upgraded.recorded["earlier"]:
        assert has_all_of(get(upgraded.office, "boiler", version=record["version"]), record)


def test_conflict_is_resolved_with_the_recorded_version_but_not_an_earlier_one(upgraded):
    office = upgraded.office
    (boiler,) = [record for record in upgraded.recorded["office"]["records"] if record["conflicts"]]
    with pytest.raises(AssertionError, match='"stale"'):
        update(
            office, "boiler", {"status": "paid"}, version=upgraded.recorded["earlier"][1]["version"]
        )
    update(office, "boiler", {"status": "paid"}, version=boiler["version"])
    wait_for(lambda: get(upgraded.van, "boiler")["value"]["status"] == "paid")
    for node in (office, upgraded.van):
        record = get(node, "boiler")
        assert (record["value"], record["conflicts"]) == (boiler["value"] | {"status": "paid"}, {})


def test_erasure_that_the_release_signed_reaches_the_author_and_retires_the_id(upgraded):
    assert records_home.ERASED_NAME in str(upgraded.found["van"])
    wait_for(lambda: records_home.ERASED_NAME not in str(stored(upgraded.van)))
    assert files_with(upgraded.office, records_home.ERASED_NAME) == set()
    for node in (upgraded.office, upgraded.van):
        assert get(node, "leaver") is None
        with pytest.raises(AssertionError, match='"erased"'):
            update(node, "leaver", {"name": "again"}, force=True)


def test_unfetched_file_is_fetched_when_it_is_opened(upgraded, tmp_path):
    office = upgraded.office
    assert files_with(office, records_home.PHOTO.decode()) == set()
    office.command("records", "save", "orders", "roof", "photo", "--output", tmp_path / "roof.jpg")
    assert (tmp_path / "roof.jpg").read_bytes() == records_home.PHOTO


def test_entry_that_was_set_aside_is_listed_and_handled_once_after_a_retry(upgraded):
    office = upgraded.office
    wait_for(lambda: not office.post("schedule_aside", agent="monitor")[0]["is_retrying"])
    assert has_all_of(office.post("schedule_aside", agent="monitor"), upgraded.recorded["aside"])
    assert office.ask("self/monitor", "accept") == "1 3"
    office.command("schedule", "retry", "monitor", "--all")
    wait_for(lambda: not office.post("schedule_aside", agent="monitor"))
    assert office.ask("self/monitor", "Which?") == "1 3 fault"


@needs_jail
def test_tier_2_agents_run_without_an_index_and_read_the_mount_and_entries(upgraded):
    """The archive has no environments, so the node must build them again."""
    assert records_home.tier_2_answers(upgraded.office) == upgraded.recorded["tier 2"]
