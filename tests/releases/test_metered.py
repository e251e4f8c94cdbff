"""A metered node keeps its links to this release and to the previous one, and they are quiet."""

import time
from contextlib import ExitStack

import pytest

from akshi_mesh.transport.link import SILENT_S
from tests.releases import record
from tests.releases.copies_home import LISTEN, append
from tests.releases.nodes import PREVIOUS, wait_for

pytestmark = pytest.mark.slow("night")


def make_metered(node):
    config = node.home / "runtime.toml"
    config.write_text(config.read_text().replace("[mesh]", "[mesh]\nmetered = true"))


def test_idle_links_of_a_metered_node_stay_up_and_deliver(tmp_path):
    station, new = (record.new_node(tmp_path / name) for name in ("station", "new"))
    old = record.new_node(tmp_path / "old", PREVIOUS)

    def peers(key):
        return {peer["name"]: peer[key] for peer in station.post("peers")}

    with ExitStack() as stack:
        for node in (station, new, old):
            stack.enter_context(node.running(*LISTEN))
        for node in (new, old):
            rights = ("--allow", "journal:readings", "--allow", "a2a:echo")
            line = station.command("invite", "--name", node.home.name, *rights)
            node.command("join", "--name", "station", typed=line)
            node.command("trust", "add", "station", "--tag", "field")
        make_metered(station)
        station.command("reload")
        append(station, "readings", "first")
        wait_for(lambda: set(peers("condition").values()) == {"up_to_date"})
        time.sleep(SILENT_S)
        before = peers("bytes_out")
        since_ms = peers("since_ms")
        time.sleep(SILENT_S + 10)
        assert peers("bytes_out") == before
        assert peers("since_ms") == pytest.approx(since_ms, abs=5_000)
        assert set(peers("condition").values()) == {"up_to_date"}
        for node in (new, old):
            assert node.ask("@field/echo", "hello") == "hello"


def test_new_entry_ends_the_backoff_of_a_metered_node(tmp_path):
    station, base = (record.new_node(tmp_path / name) for name in ("station", "base"))
    make_metered(station)

    def next_try_s():
        return station.post("peers")[0]["next_try_s"] or 0

    with station.running("--listen", "off"), base.running(*LISTEN):
        rights = ("--allow", "journal:readings")
        station.command(
            "trust", "add", base.did, "--address", base.post("status")["listen"], *rights
        )
        while next_try_s() < 45:
            time.sleep(1)
        backoff_ends_at = time.monotonic() + next_try_s()
        base.command("trust", "add", station.did, *rights)
        append(station, "readings", "first")
        wait_for(lambda: station.post("peers")[0]["condition"] == "up_to_date")
        assert base.texts("readings") == ["first"]
        assert time.monotonic() < backoff_ends_at
