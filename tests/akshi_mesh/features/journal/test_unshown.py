"""Reads report the entries that only a peer shows, and never advise trusting a former writer."""

from functools import partial
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.api.encoding import plain
from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.client.notices import NoticeLog
from akshi_mesh.features.journal.search import JournalSearch
from akshi_mesh.features.journal.service import JournalService
from akshi_mesh.features.journal.unshown import running_notices, stopped_notices
from identity.keys import Did
from identity.trust import Right
from sync.embeddings import HashingEmbedder
from sync.search import SearchIndex
from tests.akshi_mesh.features.journal.logged import logged_notices
from tests.akshi_mesh.features.journal.trio_of_nodes import Trio
from tests.akshi_mesh.features.records.desk import Desk
from tests.databases import empty_database
from tests.sync.journal.tallying import QUIET_S, erase, permit, visit
from tests.sync.journal_mesh import NETWORK

WRITES = "journal:notes"


class Sites(Trio):
    """The top and the laptop each share `notes` with the depot."""

    def __init__(self, directory):
        super().__init__(directory)
        self.top, self.depot, self.laptop = self.nodes
        self.names = {self.top.id: "top", self.depot.id: "depot", self.laptop.id: "laptop"}
        for node in (self.top, self.laptop):
            self.give(self.depot, node, WRITES)
            self.give(node, self.depot, WRITES)

    def edit(self, count):
        for number in range(count):
            self.write(self.laptop, f"edit {number}")
        visit(self, self.laptop, self.depot)

    def compare(self):
        self.connect(self.top, self.depot)
        self.settle(QUIET_S)

    def admit_then_remove_laptop(self):
        self.give(self.top, self.laptop, WRITES)
        self.edit(2)
        visit(self, self.top, self.depot)
        store = self.trust[self.top].store
        self.change(self.top, store.without_right(self.laptop.id, Right.parse(WRITES)))

    def notices(self):
        """Return the top's notices, which must be the same if it is stopped."""
        top = self.top
        notices = running_notices(top.engine, "notes", self.names.get)
        stopped = stopped_notices(top.database, lambda: self.trust[top], "notes", self.names.get)
        assert stopped == notices
        return [notice["text"] for notice in notices]

    def service(self):
        top = self.top
        return JournalService(
            top.database,
            JournalSearch(top.database, SearchIndex.at(None, HashingEmbedder())),
            [],
            network=NETWORK,
            clock=lambda: self.now,
            name_of=self.names.get,
            mesh=SimpleNamespace(journals=top.engine, me=top.id),
            trust=self.trust[top],
            read_notices=partial(running_notices, top.engine, name_of=self.names.get),
        )

    def hints(self):
        return [note["hint"] for note in self.service().shared_notes("notes", is_empty=False)]

    def acknowledge(self):
        self.service().acknowledge_notes("notes")
        with self.top.database.transaction():
            self.top.engine.tallies.acknowledge("notes")


@pytest.fixture
def sites(tmp_path):
    return Sites(tmp_path)


def lack(entries):
    return [f"depot shows {entries} by laptop in 'notes' that this node does not"]


def test_notice_has_the_true_count_and_survives_a_restart_without_a_link(sites):
    sites.edit(3)
    sites.compare()
    assert len(sites.depot.texts(sites.now)) - len(sites.top.texts(sites.now)) == 3
    assert sites.notices() == lack("3 entries")
    assert running_notices(sites.depot.engine, "notes", sites.names.get) == []
    sites.cut_all()
    sites.top.start(sites.now)
    assert sites.notices() == lack("3 entries")


def test_notice_ends_when_another_peer_supplies_the_entries(sites):
    sites.edit(3)
    sites.compare()
    sites.cut_all()
    sites.give(sites.top, sites.laptop, WRITES)
    sites.give(sites.laptop, sites.top, WRITES)
    visit(sites, sites.top, sites.laptop)
    assert sites.notices() == []


def test_notice_ends_with_the_share(sites):
    sites.edit(3)
    sites.compare()
    store = sites.trust[sites.top].store
    sites.change(sites.top, store.without_right(sites.depot.id, Right.parse(WRITES)))
    assert sites.notices() == []


def test_local_erasure_has_a_notice(sites):
    sites.give(sites.top, sites.laptop, WRITES)
    sites.edit(2)
    sites.compare()
    erase(sites, sites.top, "edit 0")
    sites.settle(QUIET_S)
    assert sites.notices() == lack("1 entry")


def test_entries_of_a_reader_cause_no_notice(sites):
    sites.give(sites.top, sites.laptop, "reader:notes")
    sites.edit(3)
    sites.compare()
    assert sites.top.engine.tallies.in_journal("notes")
    assert sites.notices() == []


def test_stopped_node_of_an_older_release_has_no_notices():
    assert stopped_notices(empty_database(()), None, "notes", str) == []


async def test_notice_supersedes_the_note_on_the_same_author(sites):
    sites.edit(1)
    sites.compare()
    service = sites.service()
    page = {"notes": service.shared_notes("notes", is_empty=False)}
    assert "is not trusted here" in page["notes"][0]["text"]
    texts = [
        note["text"] for note in notes_to_show(page | {"notices": service.read_notices("notes")})
    ]
    assert texts[0] == lack("1 entry")[0]
    assert not any("is not trusted here" in text for text in texts)


def test_stranger_may_be_trusted_or_relayed(sites):
    sites.edit(1)
    sites.compare()
    trust, accept = sites.hints()
    assert trust.startswith(f"akshi-node trust add {Did(sites.laptop.id)}")
    assert accept.endswith("--all-writers")


def test_removed_writer_is_mentioned_only_while_entries_are_missing(sites):
    sites.admit_then_remove_laptop()
    sites.compare()
    assert sites.hints() == []
    sites.edit(3)
    sites.settle(QUIET_S)
    assert sites.hints() == ["akshi-node status"]
    permit(sites, sites.top, sites.depot, sites.laptop, 3)
    sites.settle(QUIET_S)
    assert sites.top.texts(sites.now) == sites.depot.texts(sites.now)
    assert sites.hints() == sites.notices() == []


def test_blocked_node_without_a_log_is_not_suggested_for_trust(sites):
    sites.top.policy.is_barred_device = lambda key: key == sites.laptop.id
    sites.edit(1)
    sites.compare()
    assert sites.hints() == ["akshi-node status"]


def test_all_writers_is_not_suggested_where_it_would_undo_a_removal(sites):
    sites.admit_then_remove_laptop()
    stranger = sites.add_node()
    sites.give(sites.depot, stranger, WRITES)
    sites.give(stranger, sites.depot, WRITES)
    sites.write(stranger, "hello")
    visit(sites, stranger, sites.depot)
    sites.compare()
    assert sites.hints() == [f"akshi-node trust add {Did(stranger.id)} --allow journal:notes"]


def test_acknowledge_ends_notices_and_notes(sites):
    sites.edit(1)
    sites.compare()
    assert sites.hints()
    sites.acknowledge()
    sites.edit(1)
    sites.settle(QUIET_S)
    assert sites.hints() == sites.notices() == []


@pytest.mark.parametrize("is_former", [False, True])
def test_other_writers_ends_the_notes_on_strangers_at_once(sites, is_former):
    if is_former:
        sites.admit_then_remove_laptop()
    sites.edit(1)
    sites.compare()
    with sites.top.database.transaction():
        sites.top.store.differences.set_own_writers_only("notes", is_set=True)
    assert bool(sites.hints()) is bool(sites.notices()) is is_former


def notice(subject, count=1):
    return {"text": f"{count} by {subject}", "hint": "", "subject": subject}


async def test_watch_has_the_current_notices_in_each_batch_and_reports_their_end():
    desk = Desk()
    current = [notice("ann")]
    desk.journals.read_notices = lambda _journal: list(current)
    batches = await desk.watch()
    with trio.fail_after(60):
        assert plain(await anext(batches))["notices"] == [notice("ann")]
        current[0] = notice("ann", 2)
        await desk.update("17", {"n": 1})
        assert plain(await anext(batches))["notices"] == [notice("ann", 2)]
        current.clear()
        assert plain(await anext(batches))["notices"] == []
    await batches.aclose()


def test_client_logs_a_notice_again_only_after_it_has_ended():
    log = NoticeLog()
    with logged_notices() as messages:
        for notices in ([notice("ann")], [notice("ann", 2), notice("bob")], [], [notice("ann", 3)]):
            log.update("read", "notes", notices)
            log.update("write", "notes", [])
    assert messages == ["1 by ann", "1 by bob", "3 by ann"]
