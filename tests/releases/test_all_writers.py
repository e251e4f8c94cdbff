"""Each station needs one invitation from the base, and one of them runs the previous release."""

from contextlib import ExitStack

import pytest

from tests.releases import record
from tests.releases.copies_home import LISTEN, append
from tests.releases.nodes import PREVIOUS, wait_for

pytestmark = pytest.mark.slow("processes")


def test_stations_that_trust_only_the_base_see_each_other(tmp_path):
    base, north, south = (record.new_node(tmp_path / name) for name in ("base", "north", "south"))
    old = record.new_node(tmp_path / "old", PREVIOUS)

    def join(station, *options):
        name = station.home.name
        line = base.command("invite", "--name", name, "--allow", "journal:readings", "--equal")
        station.command("join", "--name", "base", *options, typed=line)
        append(station, "readings", station.home.name)

    def wait_for_entries(node, *texts):
        wait_for(lambda: sorted(node.texts("readings")) == sorted(texts))

    with ExitStack() as stack:
        for node in (base, north, south, old):
            stack.enter_context(node.running(*LISTEN))
        join(north, "--all-writers")
        join(old)
        append(base, "readings", "base")
        wait_for_entries(north, "base", "north", "old")
        wait_for_entries(old, "base", "old")

        assert "still arrive" not in base.command("journal", "unshare", "readings", "--with", "old")
        join(south)
        wait_for_entries(south, "base", "south")
        south.command("journal", "accept", "readings", "--all-writers")
        for node in (north, south):
            wait_for_entries(node, "base", "north", "old", "south")

        north.command("trust", "add", south.did, "--name", "south", "--allow", "journal:readings")
        said = north.command("journal", "unshare", "readings", "--with", "south")
        assert "still arrive through base" in said
        north.command("journal", "unshare", "readings", "--with", "base")
        south.command("trust", "remove", "base", "--right", "writers:readings")
        assert "writers:" not in north.command("trust", "list") + south.command("trust", "list")
