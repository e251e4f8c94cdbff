"""An author's entries are listed as they arrived, whatever the author does to hide them."""

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.journal.authored import arrival_page
from akshi_mesh.features.journal.reader import JournalReader
from identity.keys import Did
from sync.clock import DAY_MS, Moment
from sync.journal.by_arrival import journals_written_by, places_by_arrival
from sync.journal.entry import Entry
from tests.sync.journal.forks import forked
from tests.sync.journal.staging import agent_of
from tests.sync.journal.tallying import visit
from tests.sync.journal_mesh import NETWORK, Mesh


def listed(mesh, node, author, *, after=None, limit=100):
    reader = JournalReader(
        node.database,
        network=NETWORK,
        scopes={},
        now_ms=mesh.now.wall_ms,
        name_of=lambda key: str(Did(key)),
    )
    return arrival_page(reader, "notes", author, after=after, limit=limit)


def texts(page):
    return [item["entry"]["text"] for item in page["entries"]]


def test_the_order_ignores_timestamps_and_includes_agents():
    mesh = Mesh(2)
    depot, laptop = mesh.nodes
    agent = agent_of(mesh, laptop).public_key
    mesh.write(depot, "another author")
    for text, author, days in (("first", None, 0), ("agent", agent, 0), ("future", None, 9)):
        laptop.write(text, Moment(mesh.now_s, mesh.now.wall_ms + days * DAY_MS), author=author)
        visit(mesh, depot, laptop)

    page = listed(mesh, depot, laptop.id)
    assert texts(page) == ["first", "agent", "future"]
    assert [item["is_in_future"] for item in page["entries"]] == [False, False, True]
    cursor = listed(mesh, depot, laptop.id, limit=2)["after"]
    assert texts(listed(mesh, depot, laptop.id, after=cursor)) == ["future"]
    assert journals_written_by(depot.database, laptop.id) == ["notes"]
    assert journals_written_by(depot.database, bytes(32)) == []


def test_a_copied_id_cannot_move_the_cut():
    mesh = Mesh(2)
    depot, laptop = mesh.nodes
    mesh.write(laptop, "honest")
    (honest,) = listed(mesh, laptop, laptop.id)["entries"]
    mesh.write(laptop, "stolen")
    with laptop.database.transaction():
        time = laptop.engine.clock.tick(mesh.now.wall_ms)
        copy = Entry(time, bytes.fromhex(honest["entry"]["id"]), "me", "t", "copy")
        laptop.store.pending.append("notes", laptop.id, copy)
        laptop.engine.may_have_unsealed = True
        laptop.engine.flush(mesh.now)
    visit(mesh, depot, laptop)

    with pytest.raises(BadRequest, match=honest["place"]):
        listed(mesh, depot, laptop.id, after=honest["entry"]["id"])
    assert texts(listed(mesh, depot, laptop.id, after=honest["place"])) == ["stolen", "copy"]


def test_entries_that_a_fork_hides_are_listed_once_and_can_be_erased():
    mesh = Mesh(3)
    one, two, author = forked(mesh, common=1, ones=2, twos=1)
    depot = mesh.nodes[2]
    visit(mesh, depot, one)
    visit(mesh, depot, two)
    assert depot.texts(mesh.now) == ["common 0"]

    page = listed(mesh, depot, author)
    assert texts(page) == ["common 0", "one 0", "one 1"]
    assert [item["is_hidden_by_fork"] for item in page["entries"]] == [False, True, True]
    hidden = list(places_by_arrival(depot.database, "notes", author))[1:]
    with depot.database.transaction():
        depot.store.forks.accept(author)
        depot.engine.erase_everywhere("notes", hidden, mesh.now)
    assert texts(listed(mesh, depot, author)) == ["common 0"]
