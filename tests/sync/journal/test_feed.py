"""The feed and the tag index agree with a small model, whatever happens to the journal."""

import random
from collections import Counter
from copy import deepcopy
from dataclasses import dataclass

import pytest

from sync import tag_index
from sync.errors import JournalError, UnknownPosition
from sync.journal.check import repair_journals
from sync.journal.entry import Entry, ForkProof, LogName, time_at
from sync.journal.feed import JournalFeed
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Batch
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.journal.view import JournalView
from sync.merkle import Frontier, leaf_hash
from sync.storage import migrations
from sync.tag_index import TagIndex
from tests.databases import empty_database
from tests.sync.journal.fork_proofs import LOG, NETWORK, OTHER, author_of, branch, signed

SIZE = 40
NOW_MS = 1_000
TAGS = ("", "north", "north/2", "north\0", "süd")
SHOWN = (
    "SELECT log, seq FROM journal_entries JOIN journal_logs l ON l.id = log"
    " WHERE seq < visible ORDER BY log, seq"
)


@dataclass
class Arrived:
    place: tuple[int, int]  # the log's row ID, and the entry's index
    run: bytes
    state: str = "shown"  # or "hidden" or "removed"


@dataclass
class Reader:
    position: str = ""
    number: int = 0
    run: bytes = b""


class World:
    """A store with three logs, of which the first two have one author, and a model of its feed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.database = empty_database(JOURNALS_SCHEMA)
        self.feed = JournalFeed(self.database, "notes")
        self.model: list[Arrived] = []
        self.outcomes = Counter[str]()
        self.restart()
        second = LogName("notes", LOG.author, b"2" * 16)
        third = LogName("notes", author_of(2).public_key, bytes(16))
        self.hands = {LOG: author_of(), second: author_of(), third: author_of(2)}
        self.entries = {name: [self._entry() for _ in range(SIZE)] for name in self.hands}
        self.leaves = {name: [*map(leaf_hash, data)] for name, data in self.entries.items()}
        for name in self.hands:
            self.store.create(name, None, None)
        self.back_up()
        self.index = TagIndex()

    def _entry(self) -> bytes:
        """Return an entry whose time is out of order, often tied, and sometimes in the future."""
        time = time_at(self.random.choice([1, 2, 3, 4, 10**9]))
        return Entry(time, self.random.randbytes(16), "", self.random.choice(TAGS), "x").encode()

    def _log(self):
        return self.store.log(self.random.choice(list(self.hands)).id)

    def _edge(self, log, size):
        return Frontier().extended(self.leaves[log.name][:size])

    def batch(self, log, start, stop):
        data = self.entries[log.name][start:stop]
        leaves = self.leaves[log.name][:stop]
        batch = Batch([*map(Entry.time_of, data)], data, leaves[start:], self._edge(log, stop))
        return batch, signed(leaves, log=log.name, hand=self.hands[log.name])

    def extend(self):
        log = self._log()
        start = log.size + self.random.choice([0, 0, 0, 4])
        stop = start + self.random.randint(1, 4)
        if stop <= SIZE and log.frozen_at is None:
            if start > log.size:
                log = self.store.skip(log, self._edge(log, start))
            self.store.extend(log, *self.batch(log, start, stop))

    def fill(self):
        log = self._log()
        holes = [hole for hole in self.store.holes.of(log) if hole.start >= log.removed]
        if holes and log.frozen_at is None:
            hole = self.random.choice(holes)
            start, stop = sorted(self.random.sample(range(hole.start, hole.end + 1), 2))
            self.store.fill(log, hole, self._edge(log, start), *self.batch(log, start, stop))

    def trim(self):
        log = self._log()
        self.store.remove(log, self.random.randint(0, log.size), 6)

    def refetch(self):
        self.store.want_again(self._log())

    def fork(self):
        log = self.store.log(LOG.id)
        index = max(0, log.size - self.random.randint(1, 3))
        ours = self.leaves[LOG]
        branches = branch(ours, index), branch(ours[:index] + OTHER[index:], index)
        proof = ForkProof.of_leaves(self._edge(log, index), *branches, network=NETWORK)
        if self.store.forks.lacks(log, proof):
            self.store.freeze(log, proof)

    def accept_fork(self):
        self.store.forks.accept(LOG.author)

    def repair(self):
        log = self._log()
        sql = "UPDATE journal_entries SET time = time + 1 WHERE log = ? AND seq = ?"
        if log.frozen_at is None:
            self.database.execute(sql, (log.row, log.size - 1))
            repair_journals(self.database, network=NETWORK)

    def restart(self):
        self.store = JournalStore(self.database, network=NETWORK)
        self.store.arrivals.run = self.random.randbytes(16)

    def back_up(self):
        self.backup = self.database.image(), deepcopy(self.model)

    def restore(self):
        self.database.restore(self.backup[0])
        self.model = deepcopy(self.backup[1])
        self.index = TagIndex()  # a restored home has no cache
        self.restart()

    def step(self):
        """Do something at random, and derive the model's changes from the stored entries alone."""
        common = [self.extend] * 8 + [self.fill, self.trim] * 3 + [self.back_up, self.restart]
        rare = [self.refetch, self.fork, self.accept_fork, self.repair, self.restore]
        self.random.choice(common + rare)()
        stored = set(self.database.rows("SELECT log, seq FROM journal_entries"))
        shown = self.database.rows(SHOWN)
        for arrived in self.model:
            if arrived.place not in stored:
                arrived.state = "removed"
            elif arrived.place not in shown and arrived.state == "shown":
                arrived.state = "hidden"
        known = {arrived.place for arrived in self.model if arrived.state == "shown"}
        run = self.store.arrivals.run
        self.model += [Arrived(place, run) for place in shown if place not in known]

    def read(self, reader: Reader) -> Reader:
        """Check the reader's next page. Return a new reader if its history is gone."""
        runs = [b"", *(arrived.run for arrived in self.model)]
        if runs[reader.number : reader.number + 1] != [reader.run]:
            with pytest.raises(UnknownPosition):
                self.feed.position(reader.position)
            self.outcomes["refused"] += 1
            return Reader()
        limit = self.random.choice([1, 3, 100])
        bytes_max = self.random.choice([100, 10_000])
        page = self.feed.read(self.feed.position(reader.position), limit=limit, bytes_max=bytes_max)
        number = page.after.number
        passed = self.model[reader.number : number]
        places = [(arrival.log, arrival.seq) for arrival in page.arrivals]
        assert places == [arrived.place for arrived in passed if arrived.state == "shown"]
        assert places == [self.model[found.position.number - 1].place for found in page.arrivals]
        assert len(places) <= limit
        assert page.has_more == (number < len(self.model))
        assert passed or not page.has_more
        states = Counter(arrived.state for arrived in passed)
        assert page.removed == states["removed"] or not reader.number
        self.outcomes += states
        return Reader(str(page.after), number, runs[number])

    def latest(self, index: TagIndex, tag: str = "*"):
        found = []
        after = ""
        while after is not None:
            page = index.latest(
                self.database, "notes", tag=tag, after=after, limit=2, now_ms=NOW_MS
            )
            found += page.entries
            after = page.after
        return found

    def whole_feed(self):
        return self.feed.read(self.feed.position(""), limit=1_000, bytes_max=1 << 20)


def aged(seed: int) -> World:
    world = World(seed)
    for _ in range(40):
        world.step()
    return world


def test_feed_matches_model():
    outcomes = Counter[str]()
    for seed in range(20):
        world = World(seed)
        readers = [Reader() for _ in range(3)]
        for _ in range(80):
            world.step()
            for number, eagerness in enumerate([1, 0.3, 0.05]):
                if world.random.random() < eagerness:
                    readers[number] = world.read(readers[number])
            recorded = world.database.value("SELECT total(stop - start) FROM journal_arrivals")
            assert recorded == sum(arrived.state != "removed" for arrived in world.model)
        outcomes += world.outcomes
    assert outcomes.keys() == {"shown", "hidden", "removed", "refused"}


@pytest.mark.parametrize("seed", range(8))
def test_latest_is_the_newest_of_the_last_entries_of_unordered_logs(seed, monkeypatch):
    monkeypatch.setattr(tag_index, "ADDED_MAX", 3)
    monkeypatch.setattr(tag_index, "TAGS_MAX", 2)
    world = World(seed)
    for _ in range(25):
        for _ in range(3):
            world.step()
        merged = JournalView(world.database).read("notes", limit=1_000, now_ms=NOW_MS)
        merged = [seen for seen in merged if not seen.is_in_future]
        in_log_order = sorted(merged, key=lambda seen: seen.cursor.seq)
        ends = {(seen.cursor.log, seen.entry.tag): seen for seen in in_log_order}
        merged = [seen for seen in merged if seen in ends.values()]
        last = dict(sorted({seen.entry.tag: seen for seen in merged}.items()))
        assert world.latest(world.index) == list(last.values())
        assert world.latest(world.index, "n*2") == [last[tag] for tag in last if tag == "north/2"]


def test_tag_index_file_is_rebuilt_if_corrupt_and_forgets_removed_tags(tmp_path):
    (tmp_path / tag_index.FILE_NAME).write_bytes(b"corrupt" * 1_000)
    world = World(0)
    log = world.store.log(LOG.id)
    log = world.store.extend(log, *world.batch(log, 0, SIZE))
    index = TagIndex(tmp_path)
    assert len(world.latest(index)) == len(TAGS)
    assert any(b"north" in file.read_bytes() for file in tmp_path.iterdir())
    world.store.remove(log, SIZE, SIZE)
    assert index.erase(world.database)
    assert not any(b"north" in file.read_bytes() for file in tmp_path.iterdir())


def test_tag_index_of_another_database_is_rebuilt():
    first, second = aged(1), aged(2)
    assert first.latest(first.index) != second.latest(first.index) == second.latest(second.index)


def test_consecutive_batches_of_one_log_share_a_row():
    world = World(0)
    log = world.store.log(LOG.id)
    for start in range(10):
        log = world.store.extend(log, *world.batch(log, start, start + 1))
    assert world.database.rows("SELECT start, stop FROM journal_arrivals") == [(0, 10)]


@pytest.mark.parametrize("seed", range(8))
def test_migration_puts_each_visible_entry_into_feed_once(seed):
    world = aged(seed)
    for table in ("arrivals", "feed_runs", "withdrawals"):
        world.database.execute(f"DROP TABLE journal_{table}")
    with pytest.raises(JournalError, match="upgrade"):
        world.latest(TagIndex())
    migrations._journal_feed(world.database)
    world.extend()
    page = world.whole_feed()
    assert sorted((found.log, found.seq) for found in page.arrivals) == world.database.rows(SHOWN)
    assert (page.removed, page.after.number) == (0, len(page.arrivals))


def test_any_other_text_is_refused_as_position_or_cursor():
    world = aged(1)
    valid = str(world.feed.head())
    index = TagIndex()
    for _ in range(300):
        at = world.random.randrange(len(valid) + 1)
        text = valid[:at] + world.random.choice(["-", "٣", " ", "\n", "9" * 20, "g"]) + valid[at:]
        with pytest.raises(UnknownPosition):
            world.feed.position(text)
        with pytest.raises(JournalError, match="invalid cursor"):
            index.latest(world.database, "notes", tag="*", after=f"tag-{text}", limit=1, now_ms=0)


def test_tag_of_agrees_with_full_parse():
    choose = random.Random(0).choice
    for _ in range(500):
        originator, tag = (choose("aü€") * choose([0, 1, 12, 23, 24, 85, 86, 128]) for _ in "ot")
        time = choose([0, 27, (1 << 32) - 1, 1 << 32, 1 << 60])
        entry = Entry(time, bytes(16), originator, tag, "x", choose([None, bytes(32)]))
        assert Entry.tag_of(entry.encode()) == tag
