"""A journal from thousands of runs syncs with release 0.8, and the owner hears of its limit."""

from contextlib import closing

import pytest

from akshi_mesh.storage.tables import TABLES
from bench.old_journals import Replica
from identity.files import load_node_key
from sync.storage.database import Database
from tests.releases import record
from tests.releases.copies_home import LISTEN, append
from tests.releases.nodes import wait_for

pytestmark = pytest.mark.slow("processes")

RUNS = 3_276  # one less than the number that causes the warning


def entries(node):
    return sum(journal["entries"] for journal in node.post("journal_list"))


def is_warned(node):
    return any("4,096 runs" in text and "base" in text for text in node.post("status")["warnings"])


def test_status_names_the_peer_that_will_refuse_more_runs(tmp_path):
    station = record.new_node(tmp_path / "station")
    base = record.new_node(tmp_path / "base", "68c61b45")
    with closing(Database.open(str(station.home / "node.db"), schemas=TABLES)) as database:
        replica = Replica(load_node_key(station.home), database)
        for hour in range(RUNS):
            # Only a few logs are shared at first, because release 0.8 fetches them slowly.
            replica.write_in_new_run(hour, journal="notes" if hour < 50 else "archive")
    station.command("trust", "add", base.did, "--name", "base", "--allow", "journal:notes")
    base.command("trust", "add", station.did, "--allow", "journal:notes")
    with station.running(*LISTEN):
        with base.running(*record.dialling(station)):
            append(base, "notes", "from the base")
            wait_for(lambda: (entries(station), entries(base)) == (RUNS + 1, 51))
        station.command("journal", "share", "archive", "--with", "base")
        assert not is_warned(station)
        append(station, "notes", "from a new run")
        assert is_warned(station)
