"""When a consumer starts its tasks, and what it tells the owner."""

import json
import math
import random
from collections import Counter
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.consumers.port import ConsumerAdapter
from akshi_mesh.features.consumers.sizing import BatchSizer, Supply
from akshi_mesh.features.journal.retention import JournalTrimmer
from akshi_mesh.features.journal.service import TABLES
from akshi_mesh.features.schedule.config import ScheduleConfig
from akshi_mesh.features.schedule.hooks import _copy_progress
from akshi_mesh.features.schedule.restore import pass_over_due_tasks
from akshi_mesh.features.schedule.runs import NewRun
from sandbox.call_report import MONEY, CallReport
from sandbox.errors import ActFailed, Fault, FaultCode
from sandbox.hostcall import TEXT_BYTES_MAX
from sync.journal import consumers
from sync.journal.content import FILES_MARK, EntryFile, text_with_files
from sync.journal.entry import Entry
from sync.journal.view import JournalView
from sync.keep import Keep
from sync.tasks.events import TaskLimits
from sync.tasks.messages import Failed
from tests.akshi_mesh.features.schedule.runs import end_run
from tests.akshi_mesh.features.schedule.world import DIGEST, NODE, Node

CONSUMER = ScheduleConfig(on_journal="notes", entries=True)


class Base(Node):
    def __init__(self, entries=0):
        super().__init__(monitor=CONSUMER)
        self.ids = self.append(["x"] * entries)

    def append(self, texts, author=NODE, mark=""):
        with self.mesh.transaction():
            ids = self.mesh.journals.append_batch(
                "notes",
                author.public_key,
                tag="",
                texts=texts,
                originator="me" + mark,
                now=self.now(),
            )
            self.mesh.journals.flush(self.now())
        return ids

    def started(self):
        """Return the number of entries of the task that runs after a poll."""
        self.wait_s = self.service.consumers.poll()
        return consumers.count_of(self.mesh.journals.consumers.get("monitor:notes").batch)

    def end(self, *, fails=False, **effects):
        assert self.started()
        (task_id,) = self.open_tasks()
        with self.mesh.transaction():
            self.mesh.journals.consumers.note_effect(task_id, **effects)
            self.database.execute("UPDATE tasks_received SET finished_ms = 1")
            if not fails:
                self.mesh.journals.commit_staged(task_id)
        end_run(self, task_id, Failed("gave-up", "private words") if fails else "done")
        return self.started()

    def warning(self):
        return "\n".join(self.service.warnings())


def test_idle_consumer_sets_no_timer_and_does_not_pause():
    node = Base(3)
    assert (node.end(), node.wait_s) == (0, math.inf)
    node.append(["x"])
    assert node.started() == 1


@pytest.mark.parametrize(("is_full", "appends"), [(False, False), (True, True), (True, False)])
def test_entries_of_agents_wait_except_after_a_full_batch(monkeypatch, is_full, appends):
    monkeypatch.setattr(consumers, "BYTES_MAX", 1 if is_full else 1_000)
    node = Base()
    node.configured.author_of = lambda _: b"another agent"
    journals = node.mesh.journals
    node.append(["x"], DIGEST)
    with node.mesh.transaction():
        journals.introduce(DIGEST.public_key, node=NODE.public_key, attestation=b"")
    node.started()
    if appends:
        with node.mesh.transaction():
            entry = {"number": 0, "tag": "", "text": "", "originator": "", "now": node.now()}
            journals.stage("other", DIGEST.public_key, task_id=node.open_tasks()[0], **entry)
    node.append(["x"], DIGEST)
    assert node.end() == (is_full and not appends)
    node.passes(10)
    assert node.started() == 1


class BaseWithQuota(Base):
    """Delivers its tasks to itself, so that they count toward its quota."""

    def __init__(self, tasks_max):
        super().__init__()
        tasks = self.mesh.tasks
        tasks._limits = tasks.receiver._limits = TaskLimits(received_rows_max=tasks_max)
        self.mesh.link_up(self.mesh.me)

    def started(self):
        count = super().started()
        while sent := self.mesh._output.sent:
            self.mesh.message(*sent.pop(0))
        return count


def test_steady_stream_leaves_room_for_the_owners_tasks():
    node = BaseWithQuota(20)
    for _ in range(25):
        node.passes(0.25)
        node.append(["x"])
        if node.started():
            node.end()
    with node.mesh.transaction():
        task_id = node.runs.start(NewRun(schedule="echo", text="hi", creator=node.mesh.me), rule="")
    node.started()
    assert node.mesh.tasks.views.get(task_id, "received")
    assert 0 < node.wait_s < 2
    node.passes(node.wait_s)
    assert node.started() == 3


def test_backlog_is_not_slowed_to_save_the_task_quota(monkeypatch):
    monkeypatch.setattr(consumers, "BYTES_MAX", 1)
    node = BaseWithQuota(4)
    node.append(["x"] * 3)
    assert [node.end(), node.end()] == [1, 1]


def test_failed_entry_is_announced_once_and_retried_with_growing_pauses():
    node = Base(2)
    assert node.end(fails=True) == 1
    pauses = []
    for _ in range(11):
        assert node.end(fails=True) == 0
        failed_s = node.mono_s
        while not node.started():
            node.passes(node.wait_s)
        pauses.append(node.mono_s - failed_s)
    assert (pauses[:2], pauses[-1]) == ([5, 10], 3_600)
    (notification,) = node.announced
    for text in (notification, node.warning(), node.service.all()[0].problem):
        assert f"entry {node.ids[0]} by laptop in journal notes (backlog 2)" in text
    assert [info.backlog for info in node.service.consumers_of("notes")] == [2]
    assert node.service.consumers_of("other") == []
    assert "private words" in node.warning()
    assert "private words" not in notification
    assert (node.end(), node.warning()) == (1, "")


def test_paid_entry_is_retried_three_times_and_once_more_for_new_code():
    node = Base(1)
    node.service.consumers.code_of = lambda _: "old"
    while node.started():
        node.end(fails=True, has_spent=True)
        node.passes(3_600)
    assert len(node.tasks()) == 4
    node.service.consumers.code_of = lambda _: "new"
    assert node.end(fails=True, has_spent=True) == 0


async def test_batch_that_changed_something_is_narrowed_only_on_command():
    node = Base(4)
    node.end(fails=True, changes=1)
    node.restart()
    assert (node.started(), node.wait_s) == (0, math.inf)
    assert f"from entry {node.ids[0]} by laptop to entry {node.ids[3]}" in node.warning()
    with pytest.raises(Denied, match="nothing was skipped"):
        await node.service.run_now("monitor", skips=True)
    assert "may repeat" in (await node.service.run_now("monitor", skips=False)).note
    assert [node.end(fails=True, changes=1) for _ in range(2)] == [1, 0]
    assert node.ids[0] in (await node.service.run_now("monitor", skips=True)).note
    assert node.end(fails=True, changes=1) == 0, "the consent ended with that failure"


def test_canceled_task_advances_nothing():
    node = Base(2)
    node.started()
    node.end_tasks()
    assert node.started() == 0
    assert "canceled" in node.warning()
    node.passes(node.wait_s)
    assert [node.started(), node.end(), node.end()] == [1, 1, 0]


def test_held_task_is_reported():
    node = Base(1)
    node.started()
    node.held[node.open_tasks()[0]] = "the node was stopped"
    node.started()
    assert node.announced == [node.warning()]
    assert "task resume" in node.warning()


async def test_restored_consumer_waits_for_the_owner():
    node = Base()
    node.started()
    node.append(["x"])
    assert pass_over_due_tasks(node.database, node.wall_ms) == [node.warning()]
    assert node.started() == 0
    await node.service.run_now("monitor", skips=False)
    assert (node.started(), node.warning()) == (1, "")


def test_progress_survives_edits_of_the_configuration_but_not_a_purge():
    node = Base(3)
    node.end()
    node.service.change({})
    node.append(["x"])
    assert "schedule remove monitor:notes" in node.warning()
    node.service.change({"monitor/renamed": replace(CONSUMER, text="Go", from_now=True)})
    assert node.started() == 1
    node.service.change({})
    assert (node.service.clear("monitor"), node.warning()) == (1, "")


def test_status_names_a_consumer_that_delays_retention():
    node = Base(1)
    node.started()
    with node.mesh.transaction():
        node.mesh.journals.retention.trim("notes", Keep(size_bytes=1), now_ms=node.wall_ms)
    assert "until consumer monitor catches up" in node.warning()


def test_pages_fit_a_host_call_whatever_the_texts():
    dice = random.Random(1)
    texts = [dice.choice('\x00\x01"é') * dice.choice((0, 9, 9, 2_000)) for _ in range(1_200)]
    node = Base()
    node.append(texts)
    node.started()
    received = []
    start = 0
    while start is not None:
        page = ConsumerAdapter(node.mesh.journals).page(*node.open_tasks(), "notes", start)
        assert len(page.encode()) <= TEXT_BYTES_MAX
        body = json.loads(json.loads(page)["body"])
        start = body["next"]
        received += body["text"]
    assert received == texts


def test_page_is_refused_for_another_task_or_journal_and_for_removed_entries():
    node = Base(2)
    node.started()
    (task_id,) = node.open_tasks()
    journals = node.mesh.journals
    for wrong in ((bytes(32), "notes"), (task_id, "monitor")):
        with pytest.raises(ActFailed, match="not started by a consumer"):
            ConsumerAdapter(journals).page(*wrong, 0)
    with node.mesh.transaction():
        journals.retention.drop("notes", {journals.consumers.of_task(task_id).batch[0].log: 1})
    with pytest.raises(ActFailed, match="were removed"):
        ConsumerAdapter(journals).page(task_id, "notes", 0)
    assert [node.end(fails=True), node.end()] == [1, 0]


NO_MONEY = Fault(FaultCode.BUDGET_EXCEEDED, "budget_exceeded: nothing is left")
OFFLINE = Fault(FaultCode.UNAVAILABLE, "connection refused")


class Sorter(Base):
    """Sets entries aside, and has one supply, of which a test's agent uses what it says."""

    def __init__(self, texts, supply=None, capacity=0, period_s=60):
        super().__init__()
        self.schedules["monitor"] = replace(CONSUMER, on_failure="set-aside")
        self.append(list(texts))
        self.supply = supply
        self.left = self.capacity = capacity
        self.used = 0
        self.sizes = []
        if supply:
            outcomes = self.service.consumers.outcomes
            outcomes.supplies_of = lambda _: {supply: Supply(self.left, capacity, period_s)}

    @property
    def info(self):
        return self.service.all()[0]

    def report(self):
        assert self.started()
        adapter = ConsumerAdapter(self.mesh.journals, self.service.consumers.outcomes)
        return adapter.report_of(*self.open_tasks())

    def fail(self, fault=None, *, is_local=False, error="guest-error", reads=True, **effects):
        report = self.report()
        if fault:
            report.note_fault(0, fault, is_local=is_local)
        self.mesh.journals.consumers.note_error(*self.open_tasks(), error)
        if reads:
            self.mesh.journals.consumers.received.update(self.open_tasks())
        return self.end(fails=True, **effects)

    def drain(self, cost_of):
        """Run tasks that pay for their batch and fail at a "!", and refill when none starts."""
        store = self.mesh.journals.consumers
        while self.started() or self.info.backlog:
            if not self.started():
                assert self.info.waits_for == ("budget" if self.supply == MONEY else "rate")
                self.left = self.capacity
            report = self.report()
            batch = store.get("monitor:notes").batch
            texts = [Entry.parse(data).text for part in batch for data in store.read(part)]
            self.sizes.append(len(texts))
            cost = cost_of(len(texts))
            paid = report.used[self.supply] = min(cost, self.left)
            self.left -= paid
            self.used += paid
            if paid < cost or "!" in texts:
                self.fail(NO_MONEY if paid < cost else None, has_spent=bool(paid))
            else:
                self.end()


@pytest.mark.parametrize("seed", range(6))
def test_four_fifths_of_a_budget_are_useful_despite_varying_prices_and_bad_entries(seed):
    dice = random.Random(seed)
    texts = dice.choices("x!", (100, (0, 5, 30)[seed % 3]), k=120)
    node = Sorter(texts, MONEY, (300, 5_000)[seed % 2], 86_400)
    node.drain(lambda count: sum(dice.randint(7, 13) for _ in range(count)))
    assert node.info.set_aside == texts.count("!")
    assert 10 * len(texts) >= 0.8 * node.used


@pytest.mark.parametrize(("supply", "capacity"), [(MONEY, 30), (MONEY, 1), ("mcp", 20), ("mcp", 1)])
def test_batches_grow_quickly_if_their_cost_does_not(supply, capacity):
    node = Sorter("x" * 1_000, supply, capacity)
    node.drain(lambda _count: 1)
    assert node.sizes[0] == 1
    assert node.used <= 10


@pytest.mark.parametrize(
    ("capacity", "fixed", "each"), [(20, 0, 1), (1, 0, 1), (20, 5, 1), (7, 0, 3)]
)
def test_no_batch_exceeds_a_rate(capacity, fixed, each):
    node = Sorter("x" * 50, "http_fetch", capacity)
    node.drain(lambda count: fixed + each * count)
    assert (sum(node.sizes), node.announced) == (50, [])


@pytest.mark.parametrize(
    "failure",
    [
        *({"fault": Fault(code, "")} for code in FaultCode),
        {"fault": OFFLINE, "is_local": True},
        {"changes": 1},
        {"error": "agent-stopped"},
        {"error": "worker-fault"},
        {"reads": False},
    ],
)
def test_entry_is_not_set_aside_unless_it_is_at_fault(failure):
    node = Sorter("x")
    assert (node.fail(**failure), node.info.set_aside, node.info.backlog) == (0, 0, 1)


def test_entry_is_not_set_aside_by_a_task_whose_calls_are_not_all_known():
    node = Sorter("x")
    node.started()
    node.restart()
    node.fail()
    node.passes(60)
    node.report().unanswered.add(1)
    node.fail(error="timeout")
    assert node.info.set_aside == 0
    node.passes(60)
    node.fail()
    assert node.info.set_aside == 1


@pytest.mark.parametrize("fault", [OFFLINE, Fault(FaultCode.APPROVAL_TIMEOUT, "")])
def test_outage_is_retried_whole_and_then_probed_with_one_entry(fault):
    node = Sorter("x" * 8)
    sizes = []
    for _ in range(5):
        assert node.fail(fault) == 0
        node.passes(3_600)
        sizes.append(node.started())
    assert sizes == [8, 8, 8, 1, 1]
    assert ["waits for an outage" in sentence for sentence in node.announced] == [True]
    assert ([node.end() for _ in range(3)], node.warning()) == ([4, 3, 0], "")


@pytest.mark.parametrize("fault", [OFFLINE, NO_MONEY, Fault(FaultCode.APPROVAL_DENIED, "")])
def test_batch_that_changed_something_waits_for_the_owner_whatever_the_cause(fault):
    node = Sorter("xx")
    node.fail(fault, changes=1)
    node.restart()
    node.service.consumers.code_of = lambda _: "new"
    assert (node.started(), node.wait_s) == (0, math.inf)


def test_denial_survives_a_restart_and_covers_only_its_call():
    node = Sorter("xx")
    for number in (1, 0):
        assert node.report().may_ask(number, request=b"%d" % number, target=b"url")
    node.fail(Fault(FaultCode.APPROVAL_DENIED, ""))
    node.restart()
    assert node.report().may_ask(1, request=b"1", target=b"url")
    assert not node.report().may_ask(0, request=b"0", target=b"url")


def test_consumer_stops_when_it_can_set_no_more_aside(monkeypatch):
    monkeypatch.setattr(consumers, "SET_ASIDE_MAX", 2)
    node = Sorter("!!!")
    while node.fail():
        pass
    assert (node.info.set_aside, node.info.backlog) == (2, 1)
    assert "no space for more" in node.warning()
    assert ["set aside" in sentence for sentence in node.announced] == [True, False]


def test_recovered_progress_includes_the_entries_that_were_set_aside():
    old, new = Sorter("!"), Sorter("!")  # the same seed gives both the same log
    old.fail()
    new.service.consumers.reloaded()
    with new.mesh.transaction():
        logs = {new.database.value("SELECT key FROM journal_logs")}
        _copy_progress(old.database, new.database, logs)
    assert (new.info.set_aside, new.info.backlog) == (1, 0)


def test_small_batches_share_one_pause_for_the_entries_of_agents():
    node = Base()
    node.schedules["monitor"] = replace(CONSUMER, batch=1)
    node.configured.author_of = lambda _: b"another agent"
    node.append(["x"] * 3, DIGEST)
    with node.mesh.transaction():
        node.mesh.journals.introduce(DIGEST.public_key, node=NODE.public_key, attestation=b"")
    node.started()
    node.append(["x"], DIGEST)
    assert [node.end() for _ in range(3)] == [1, 1, 0]


def test_budget_that_renews_while_the_refused_task_ends_is_noticed():
    node = Sorter("x", MONEY, 30)
    node.left = 0
    node.started()
    node.left = 30
    assert node.fail(NO_MONEY) == 1


def test_batches_grow_again_after_a_rare_payment():
    node = Sorter("x" * 300, MONEY, 100)
    node.drain(lambda _count: int(len(node.sizes) == 2))
    assert len(node.sizes) < 30


@pytest.mark.parametrize("share", [0.02, 0.3])
def test_no_batch_exceeds_a_rate_if_only_some_entries_make_a_call(share):
    dice = random.Random(1)
    sizer = BatchSizer()
    left = 20
    for _ in range(300):
        plan = sizer.plan({"mcp": Supply(left, 20, 60)}, backlog=100_000)
        calls = sum(dice.random() < share for _ in range(plan.size))
        assert calls <= left
        left += math.ceil(plan.wait_s / 3) - calls
        if plan.size:
            sizer.committed(CallReport(used=Counter(mcp=calls)), plan.size, is_full=True)
    assert sizer.streak > 300 / share


@pytest.mark.parametrize("removed", ["schedule", "journal"])
async def test_removal_deletes_the_copies_in_steps(nursery, removed):
    node = Sorter("!")
    node.fail()
    table = node.mesh.journals.consumers.aside
    (row,) = table.rows("monitor:notes")
    data, _ = table.copy_of("monitor:notes", row.place)
    with node.mesh.transaction():
        for seq in range(300):
            table.add("monitor:notes", row.place._replace(seq=seq), data, code="", why="")
    if removed == "schedule":
        node.service.editor = AsyncMock()
        nursery.start_soon(node.service.remove, "monitor")
    else:
        unused = dict.fromkeys(("journals", "settled_ms", "is_shared", "is_read_only", "on_expiry"))
        for statement in TABLES:
            node.database.execute(statement)
        trimmer = JournalTrimmer(node.mesh, JournalView(node.database), on_drop=(), **unused)
        nursery.start_soon(trimmer.drop, "notes")
    counts = set()
    while nursery.child_tasks:
        await trio.lowlevel.checkpoint()
        counts.add(node.database.value("SELECT count(*) FROM consumer_copies"))
    assert 0 in counts
    assert counts - {0, 300}


def test_purge_works_before_the_first_start_after_an_upgrade():
    node = Base()
    node.started()
    for table in ("aside", "copies", "denials", "sizing"):
        node.database.execute(f"DROP TABLE consumer_{table}")
    assert node.service.clear("monitor") == 1


@pytest.mark.parametrize("pays_first", [True, False])
def test_agent_may_try_without_money_unless_a_refusal_could_follow_its_post(pays_first):
    """An agent that catches the refusal must still be able to post its alarms."""
    node = Sorter("abc", MONEY, 100, 86_400)
    node.report().note_payment(reserved=10, spent=10)
    adapter = ConsumerAdapter(node.mesh.journals, node.service.consumers.outcomes)
    effects = [{"has_spent": True}, {"changes": 1}]
    with node.mesh.transaction():
        for effect in effects if pays_first else reversed(effects):
            adapter.note_effect(*node.open_tasks(), **effect)
    node.left = 0
    assert node.end() == (1 if pays_first else 0)


class Album(Sorter):
    """Has a missing file in its third entry, and one entry of another writer."""

    def __init__(self, opens_at):
        super().__init__("ab")
        self.configured.author_of = lambda _: b"another agent"
        self.append([text_with_files("", [EntryFile("a", "b", 1, "0" * 64)])], mark=FILES_MARK)
        self.append("cd")
        self.append("x", DIGEST)
        self.files = self.mesh.journals.store.files
        (self.file,) = self.files.select("sponsor IS NULL")
        self.opens_at = opens_at

    def handle(self):
        """Run tasks until none starts, and return the first letters of the handled entries."""
        store = self.mesh.journals.consumers
        handled = ""
        while self.started():
            batch = store.get("monitor:notes").batch
            texts = [Entry.parse(data).text[0] for part in batch for data in store.read(part)]
            if self.opens_at in texts and self.files.select("sponsor IS NULL"):
                self.report().missing_file = ("notes", str(self.file.place), 0)
                self.fail(OFFLINE, is_local=True)
            else:
                handled += "".join(texts)
                self.end()
        return handled


@pytest.mark.parametrize(
    ("opens_at", "first", "rest"), [("{", "abx", "{cd"), ("b", "ax", "b{cd"), ("", "ab{cdx", "")]
)
def test_missing_file_holds_back_only_the_writer_for_whom_it_is_opened(opens_at, first, rest):
    node = Album(opens_at)
    assert node.handle() == first
    assert (node.info.waits_for, node.warning()) == ("file" if rest else "", "")
    assert (node.wait_s < math.inf) == bool(rest)
    with node.mesh.transaction():
        node.files.set_sponsor(node.file.stored, b"")
    assert node.handle() == rest


async def test_owner_is_told_of_a_missing_file_after_a_day_and_can_skip_it(monkeypatch):
    node = Album("{")
    told = []
    monkeypatch.setattr(node.configured.runs, "announce", lambda _, text: told.append(text))
    node.handle()
    node.passes(86_000)
    assert (node.handle(), told) == ("", [])
    node.passes(400)
    assert node.handle() == node.handle() == ""
    assert told == [node.warning()]
    assert told[0].endswith("akshi-node schedule run monitor --skip")
    await node.service.consumers.run_now("monitor", skips=True)
    assert (node.handle(), node.warning()) == ("cd", "")


@pytest.mark.parametrize("fault", [OFFLINE, None])
@pytest.mark.parametrize("retries", [0, 1, 5])
def test_consumer_stops_after_its_paid_retries(fault, retries):
    node = Sorter("x" * 8 if fault else "x")
    node.schedules["monitor"] = replace(CONSUMER, paid_retries=retries)
    node.fail(fault)  # a free failure does not count
    for _ in range(1 + retries):
        node.passes(3_600)
        node.fail(fault, has_spent=True)
    node.passes(86_400)
    assert node.started() == 0
    assert "each try costs money" in node.warning()


def test_paid_outages_are_retried_by_default_and_a_success_resets_their_count():
    node = Sorter("x" * 8)
    for _ in range(6):
        node.fail(OFFLINE, has_spent=True)
        node.passes(3_600)
    node.schedules["monitor"] = replace(CONSUMER, paid_retries=1)
    for _ in range(2):
        assert node.end() > 1
        node.fail(OFFLINE, has_spent=True)
        node.passes(3_600)
    assert node.started() == 1
