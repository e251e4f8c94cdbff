"""Queries on a real node: across a restart, while it is stopped, and after an erasure."""

from contextlib import closing

import pytest

from akshi_mesh.client import connect
from sync.storage.database import Database
from tests.releases import record
from tests.releases.copies_home import LISTEN

pytestmark = pytest.mark.slow("processes")


def index_rows(node):
    (path,) = node.home.rglob("node.db")
    with closing(Database.read_only(str(path))) as database:
        return repr(database.rows("SELECT * FROM journal_record_keys")).lower()


def test_cursor_survives_a_restart_and_erasure_reaches_the_indexes(tmp_path):
    node = record.new_node(tmp_path / "office")
    names = {"1": "Zoé Qxz", "2": "zoe Adams", "3": "Bob"}

    def find(**options):
        conditions = [["name", "prefix", "ZOE"], ["tags", "has", "open"]]
        query = {"conditions": conditions, "order_by": "name", "limit": 1} | options
        page = node.post("records_find", journal="orders", **query)
        return [found["id"] for found in page["records"]], page["after"]

    with node.running(*LISTEN), connect(home=node.home) as client:
        orders = client.records("orders")
        orders.update_many({key: {"name": name, "tags": ["open"]} for key, name in names.items()})
        ids, after = find()
        assert ids == ["2"]
        orders.update("4", {"name": "Zoe Abel", "tags": ["open"]})
        assert find()[0] == ["4"]  # on the connection that the first query left open
    stopped = node.command("records", "find", "orders", "name prefix zoe q", "--json")
    assert "Qxz" in stopped
    assert "Adams" not in stopped
    with node.running(*LISTEN), connect(home=node.home) as client:
        assert find(after=after) == (["1"], None)
        assert index_rows(node).count("zoe qxz") == 2
        client.records("orders").erase("1")
        assert "qxz" not in index_rows(node)
        assert "zoe adams" in index_rows(node)
        assert find(after=after) == ([], None)
