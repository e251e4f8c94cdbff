"""A consumer's progress covers each entry once, whatever happens to the logs."""

import random
from collections import Counter

import pytest

from sync.clock import DAY_MS, Moment
from sync.journal.check import repair_journals
from sync.journal.consumers import BYTES_MAX, RANGES_MAX, Consumer, count_of
from sync.journal.entry import ENTRY_BYTES_MAX, Entry, EntryPlace, LogName, Previous
from sync.keep import Keep
from tests.sync.journal_mesh import NETWORK, Mesh


class Base:
    """A node with a consumer, whose agent fails on the text "bad", and two other nodes."""

    def __init__(self):
        self.mesh = Mesh(3)
        self.node, self.north, self.south = self.mesh.nodes
        self.handled = []
        self.written = []

    @property
    def consumers(self):
        return self.node.engine.consumers

    @property
    def backlog(self):
        return self.consumers.handled.backlog("c")

    def add(self, author=b"agent", **options):
        with self.node.database.transaction():
            self.consumers.add(Consumer("c", "notes", author), **options)
        return self

    def link(self, one, two):
        self.mesh.connect(one, two)
        self.mesh.settle(30)

    def write(self, node, count=0, texts=()):
        texts = texts or [str(len(self.written) + number) for number in range(count)]
        self.mesh.settle(1)
        now = self.mesh.now
        with node.database.transaction():
            node.engine.append_batch("notes", node.id, tag="", texts=texts, originator="", now=now)
            self.mesh.perform(node, node.engine.flush(now))
        self.mesh.settle()
        self.written += texts
        return texts

    def trim(self, node, keep=None):
        keep = keep or Keep(age_ms=500)
        with node.database.transaction():
            while node.engine.retention.trim("notes", keep, now_ms=self.mesh.now.wall_ms):
                pass

    def step(self, *, fails=False, **options):
        """Run one task, and return the number of its entries."""
        consumers = self.consumers
        task_id = self.node.random.randbytes(32)
        with self.node.database.transaction():
            ranges = consumers.next_batch(consumers.get("c"), **options).ranges
            if not ranges:
                return 0
            consumers.begin(consumers.get("c"), task_id, ranges)
            texts = [Entry.parse(data).text for part in ranges for data in consumers.read(part)]
            assert len(texts) == count_of(ranges)
            if fails or "bad" in texts:
                consumers.fail(consumers.get("c"))
            else:
                self.node.engine.commit_staged(task_id)
                self.handled += texts
        return len(texts)

    def drain(self):
        while self.step() and not self.consumers.get("c").halt:
            pass
        return self.handled


@pytest.mark.parametrize("seed", range(6))
def test_each_entry_is_handled_once_under_failures_restarts_and_retention(seed):
    dice = random.Random(seed)
    base = Base().add()
    for _ in range(50):
        node = dice.choice(base.mesh.nodes)
        match dice.randrange(6):
            case 0 | 1:
                base.write(node, dice.randint(1, 20))
            case 2:
                base.link(base.node, dice.choice((base.north, base.south)))
            case 3:
                base.mesh.cut_all()
                node.start(base.mesh.now)
            case _:
                base.step(fails=dice.random() < 0.3, entries_max=dice.randint(1, 30))
                base.trim(base.node, dice.choice((None, Keep(size_bytes=1))))
        assert base.backlog == len(set(base.node.texts(base.mesh.now)) - set(base.handled))
    base.mesh.cut_all()
    for station in (base.north, base.south):
        base.link(base.node, station)
    assert Counter(base.drain()) == Counter(base.written)
    base.trim(base.node)
    assert base.node.texts(base.mesh.now) == []


def test_entries_that_fill_a_hole_are_handled():
    base = Base().add()
    base.link(base.north, base.south)
    old = base.write(base.north, 300)
    new = base.write(base.north, 5)
    base.trim(base.north)
    base.link(base.node, base.north)
    assert base.drain() == new
    base.link(base.node, base.south)
    assert base.backlog == len(old)
    assert base.drain() == new + old


@pytest.mark.parametrize("loss", ["repair", "refetch"])
def test_entries_that_arrive_again_are_not_handled_again(loss):
    base = Base().add()
    base.write(base.north, 5)
    base.link(base.node, base.north)
    base.drain()
    base.mesh.cut_all()
    store = base.node.engine.store
    with store.database.transaction():
        if loss == "repair":
            store.database.execute("DELETE FROM journal_entries WHERE seq = 2")
            repair_journals(store.database, network=NETWORK)
        else:
            base.trim(base.node)
            store.want_again(store.log(base.node.view.logs("notes")[0].log))
    assert base.node.texts(base.mesh.now) == (["4"] if loss == "repair" else [])
    base.node.start(base.mesh.now)
    base.write(base.north, 1)
    base.link(base.node, base.north)
    assert base.drain() == base.written == base.node.texts(base.mesh.now)


def test_own_entries_and_those_before_from_now_count_as_handled():
    base = Base()
    base.link(base.node, base.north)
    base.write(base.north, 3)
    base.add(author=base.node.id, from_now=True)
    base.write(base.node, 3)
    new = base.write(base.north, 2)
    base.trim(base.node, Keep(size_bytes=1))
    assert base.node.texts(base.mesh.now) == new == base.drain()


def test_retention_waits_for_the_slowest_consumer():
    base = Base().add()
    with base.node.database.transaction():
        base.consumers.add(Consumer("slow", "notes", b"another agent"))
    base.write(base.node, 5)
    base.step(entries_max=3)
    base.trim(base.node, Keep(size_bytes=1))
    assert base.node.texts(base.mesh.now) == base.written


@pytest.mark.parametrize("before", [0, 1, 17, 40])
def test_failure_is_narrowed_to_one_entry_which_can_be_skipped(before):
    base = Base().add()
    texts = [str(number) for number in range(40)]
    base.write(base.node, texts=[*texts[:before], "bad", *texts[before:]])
    assert base.drain() == texts[:before]
    with base.node.database.transaction():
        base.consumers.release(base.consumers.get("c"), skips=True)
    assert base.drain() == texts


def test_batch_is_limited_by_its_size():
    base = Base().add()
    base.write(base.node, texts=["x" * 16_000] * 140)
    assert abs(base.step() * 16_000 - BYTES_MAX) < ENTRY_BYTES_MAX


def test_batches_span_logs_in_order_and_finished_logs_are_forgotten():
    base = Base().add()
    for _ in range(RANGES_MAX + 2):
        base.node.start(base.mesh.now)
        base.write(base.node, 1)
    assert [base.step(), base.step()] == [RANGES_MAX, 2]
    assert base.handled == base.written
    assert base.consumers.handled.pending("c", with_agents=True, limit=1) == []


def test_entry_that_is_set_aside_holds_no_retention_back_and_is_retried_from_its_copy():
    base = Base().add()
    base.write(base.node, texts=["odd", "secret"])
    consumers = base.consumers
    with base.node.database.transaction():
        for _ in range(2):
            (part,) = consumers.next_batch(consumers.get("c"), entries_max=1).ranges
            consumers.begin(consumers.get("c"), bytes(32), [part])
            consumers.set_aside(consumers.get("c"), why="")
    base.mesh.settle(10)
    base.trim(base.node)
    assert not base.node.database.value("SELECT count(*) FROM journal_entries")
    with base.node.database.transaction():
        consumers.aside.retry_for("c", "new code")
        base.node.engine.erasures.erase_here("notes", [EntryPlace(part.log, part.start)])
    base.drain()
    assert base.handled == ["odd"]
    assert not base.node.database.value("SELECT count(*) FROM consumer_copies")


@pytest.mark.parametrize("ranges_max", [2, RANGES_MAX])
def test_logs_of_a_writer_keep_their_order_after_boots_with_an_old_date(monkeypatch, ranges_max):
    monkeypatch.setattr("sync.journal.consumers.RANGES_MAX", ranges_max)
    base = Base().add()
    days = [-3, -2, -1, -30, 0, -40]
    for day in days:
        now = Moment(0, base.mesh.now.wall_ms + day * DAY_MS)
        base.node.start(now)
        base.node.write(str(day), now)
    assert base.drain() == list(map(str, days))


def test_logs_that_name_each_other_are_handled():
    base = Base().add()
    node = base.node
    for number in (1, 2):
        node.start(base.mesh.now, run=bytes([number]) * 16)
        other = Previous(bytes([3 - number]) * 16, 1, bytes(32))
        node.store.create(LogName("notes", node.id, node.run), other, node.run)
        base.write(node, 1)
    assert sorted(base.drain()) == base.written


def test_repair_works_before_the_first_start_after_an_upgrade():
    base = Base()
    base.write(base.node, 3)
    database = base.node.database
    with database.transaction():
        for table in ("consumer_aside", "consumer_copies", "journal_marks"):
            database.execute(f"DROP TABLE {table}")
        database.execute("DELETE FROM journal_entries WHERE seq = 1")
        repair_journals(database, network=NETWORK)
    assert base.node.texts(base.mesh.now) == ["2"]
