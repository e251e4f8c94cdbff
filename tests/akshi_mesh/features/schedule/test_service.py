"""Each due time starts one task, despite restarts, crashes, wrong clocks and long tasks."""

from types import SimpleNamespace

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
from trio.testing import MockClock

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.commands.schedule import commands
from akshi_mesh.features.schedule.clock import DuePlan
from akshi_mesh.features.schedule.config import ScheduleConfig
from akshi_mesh.features.schedule.configured import JOURNAL_PAUSE_S
from akshi_mesh.features.schedule.service import ERROR_PAUSE_S
from akshi_mesh.features.schedule.times import Cron, Interval
from sync.clock import EARLIEST_MS, Moment
from sync.errors import StoreFull
from tests.akshi_mesh.features.schedule.world import DIGEST, START_MS, Node

pytestmark = pytest.mark.slow("long")

HOUR_S = 3_600
DAY_S = 24 * HOUR_S
HOURLY = ScheduleConfig(every=Interval.parse("1h"))
ON_THE_HOUR = ScheduleConfig(cron=Cron.parse("0 * * * *"))
ON_NOTES = ScheduleConfig(on_journal="notes")
WRITES = st.integers(1, 20)


class AnyScheduleOfTimes(RuleBasedStateMachine):
    """The oracle counts the polls that found a new full hour."""

    def __init__(self) -> None:
        super().__init__()
        self.node = Node(digest=ON_THE_HOUR)  # START_MS is on the hour
        self.node.poll()
        self.looked_at_hour = 0
        self.tasks = 0

    @property
    def hour(self) -> int:
        return (self.node.wall_ms - START_MS) // (HOUR_S * 1_000)

    @rule(seconds=st.one_of(st.integers(1, 2 * HOUR_S), st.integers(1, 3 * DAY_S)))
    def time_passes(self, seconds: int) -> None:
        self.node.passes(seconds)

    @rule(killed_at=st.none() | WRITES)
    def poll(self, killed_at: int | None) -> None:
        """Whatever was stored before a crash, the next poll results in exactly one task."""
        if self.hour > self.looked_at_hour and not self.node.open_tasks():
            self.tasks += 1
        self.looked_at_hour = self.hour
        if killed_at is not None:
            self.node.killed_while_looking(killed_at)
        self.node.poll()

    @rule()
    def restart(self) -> None:
        self.node.restart()

    @rule()
    def tasks_end(self) -> None:
        self.node.end_tasks()

    @invariant()
    def each_hour_is_done_once(self) -> None:
        assert len(self.node.tasks()) == self.tasks
        assert len(self.node.open_tasks()) <= 1


class AnyScheduleOfEntries(RuleBasedStateMachine):
    """Each entry by another writer is reported once, and the agent's own entries never are."""

    def __init__(self) -> None:
        super().__init__()
        self.node = Node(digest=ON_NOTES)
        self.node.write("notes")  # before the schedule, so it is not new
        self.node.poll()
        self.entries = 0

    @rule(count=st.integers(1, 3))
    def others_write(self, count: int) -> None:
        for _ in range(count):
            self.node.write("notes")
        self.entries += count

    @rule()
    def the_agent_writes(self) -> None:
        self.node.write("notes", DIGEST)

    @rule()
    def somebody_writes_elsewhere(self) -> None:
        self.node.write("other")

    @rule(seconds=st.integers(1, 30))
    def poll(self, seconds: int) -> None:
        self.node.passes(seconds)
        self.node.poll()

    @rule(write=WRITES)
    def is_killed(self, write: int) -> None:
        self.node.killed_while_looking(write)

    @rule()
    def tasks_end(self) -> None:
        self.node.end_tasks()

    @invariant()
    def no_entry_is_named_twice(self) -> None:
        assert self.node.named_entries() <= self.entries
        assert len(self.node.open_tasks()) <= 1

    def teardown(self) -> None:
        self.node.end_tasks()
        self.node.passes(JOURNAL_PAUSE_S)
        self.node.poll()
        assert self.node.named_entries() == self.entries


for machine in (AnyScheduleOfTimes, AnyScheduleOfEntries):
    machine.TestCase.settings = settings(stateful_step_count=20)
TestAnyScheduleOfTimes = AnyScheduleOfTimes.TestCase
TestAnyScheduleOfEntries = AnyScheduleOfEntries.TestCase


@given(
    st.sampled_from([HOURLY, ON_THE_HOUR]),
    st.lists(
        st.tuples(
            st.integers(-800 * DAY_S, 800 * DAY_S),
            st.sampled_from(range(10, 100, 10)),
            st.booleans(),
        ),
        max_size=6,
    ),
)
def test_clock_steps_neither_flood_nor_stop_a_schedule(
    schedule: ScheduleConfig, steps: list[tuple[int, int, bool]]
) -> None:
    """Each step can cause one early task. Two hours after the last, the schedule is normal."""
    node = Node(digest=schedule)

    def calm(minutes: int) -> None:
        for _ in range(0, minutes, 10):
            node.poll()
            node.end_tasks()
            node.passes(600)

    for step_s, calm_min, restarts in steps:
        node.wall_ms = max(node.wall_ms + step_s * 1_000, EARLIEST_MS)
        if restarts:
            node.restart()
        calm(calm_min)
    assert len(node.tasks()) <= sum(minutes for _, minutes, _ in steps) / 60 + 2 * len(steps)
    calm(3 * 60)
    before = len(node.tasks())
    calm(5 * 60)
    assert len(node.tasks()) == before + 5


def test_clock_years_ahead_for_a_minute_starts_nothing() -> None:
    node = Node(digest=ON_THE_HOUR)
    node.poll()
    node.wall_ms += 700 * DAY_S * 1_000
    node.passes(60)
    node.poll()
    node.wall_ms -= 700 * DAY_S * 1_000
    node.poll()
    assert node.tasks() == []


def test_missed_times_start_one_task() -> None:
    node = Node(digest=ON_THE_HOUR)
    node.poll()
    node.passes(7 * DAY_S + 60)
    node.restart()
    node.poll()
    assert len(node.tasks()) == 1
    (info,) = node.service.all()
    assert info.next_ms == START_MS + (7 * DAY_S + HOUR_S) * 1_000


def test_full_disk_delays_a_task() -> None:
    node = Node(digest=ON_THE_HOUR)
    node.poll()
    node.passes(HOUR_S)
    node.database.is_full = True
    assert node.service.poll() == ERROR_PAUSE_S
    node.database.is_full = False
    assert node.tasks() == []
    node.poll()
    assert len(node.tasks()) == 1


def test_task_that_was_rolled_back_is_not_a_recent_task(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise StoreFull(node.database.path, "disk full")

    node = Node(digest=ON_THE_HOUR)
    node.poll()
    node.passes(HOUR_S)
    monkeypatch.setattr(node.configured, "_mark_seen", fail)
    assert node.service.poll() == ERROR_PAUSE_S
    assert list(node.configured.recent_tasks("digest")) == node.tasks() == []


def test_changed_or_removed_rule_restarts_from_now() -> None:
    node = Node(digest=ON_THE_HOUR)
    node.poll()
    node.passes(DAY_S)
    node.schedules = {"digest": HOURLY}
    node.restart()
    node.poll()
    assert node.tasks() == []
    node.schedules = {}
    node.restart()
    node.passes(DAY_S)
    node.schedules = {"digest": HOURLY}
    node.restart()
    node.poll()
    assert node.tasks() == []


def test_journal_task_names_the_number_of_entries() -> None:
    node = Node(digest=ScheduleConfig(on_journal="notes", text="Read them."))
    node.poll()
    for _ in range(30):
        node.write("notes")
    node.poll()
    (task,) = node.tasks()
    assert "Read them.\\n\\n30 new entries in journal notes" in node.texts[task]


def test_journal_tasks_have_a_pause_between_them() -> None:
    node = Node(digest=ON_NOTES)
    node.poll()
    for _ in range(100):
        node.write("notes")
        node.poll()
        node.end_tasks()
        node.passes(0.1)
    assert len(node.tasks()) <= 2
    assert node.named_entries() < 100


def test_journal_is_not_read_during_the_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    """A peer can have 16,384 logs in a journal, and add five entries per second."""
    node = Node(digest=ON_NOTES)
    node.poll()
    node.write("notes")
    node.poll()
    monkeypatch.setattr(node.configured, "_view", None)
    for _ in range(9):
        node.write("notes")
        node.poll()
        node.passes(JOURNAL_PAUSE_S / 10)


def test_many_logs_do_not_trigger_repeated_journal_scans(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = Node(digest=ON_NOTES)
    node.poll()
    looks = 0

    def log_count(_: str) -> int:
        nonlocal looks
        looks += 1
        return 60_000

    view = SimpleNamespace(log_count=log_count)
    monkeypatch.setattr(node.configured, "_view", view)
    for _ in range(50):  # ten seconds
        node.poll()
        node.passes(0.2)
    assert looks == 1


async def test_run_starts_tasks_when_they_are_due(autojump_clock: MockClock) -> None:
    node = Node(digest=HOURLY, reader=ON_NOTES)
    began_s = trio.current_time()

    def now() -> Moment:
        passed_s = trio.current_time() - began_s
        return Moment(passed_s, START_MS + round(passed_s * 1_000))

    node.now = now
    node.restart()
    async with trio.open_nursery() as nursery:
        await nursery.start(node.service.run)
        for hour in range(1, 25):
            await trio.sleep_until(began_s + hour * HOUR_S - 1)
            assert len(node.tasks()) == hour - 1
            await trio.sleep(2)
            assert len(node.tasks()) == hour
            node.end_tasks()
        node.write("notes")
        node.router.grew("notes")
        await trio.sleep(1)
        assert node.named_entries() == 1
        nursery.cancel_scope.cancel()


def test_start_now_starts_one_task() -> None:
    node = Node(digest=ON_THE_HOUR)
    info = node.service.start_now("digest")
    assert info.state == "TASK_STATE_SUBMITTED"
    assert [info.task] == [task.hex() for task in node.tasks()]
    assert info.next_ms == START_MS + HOUR_S * 1_000
    with pytest.raises(Denied, match="has not finished"):
        node.service.start_now("digest")
    with pytest.raises(NotFound, match="agent 'clerk' has no schedule"):
        node.service.start_now("clerk")
    with pytest.raises(NotFound, match="no schedule is named 'r9'"):
        node.service.start_now("r9")


def test_schedule_waits_for_a_held_task(capsys: pytest.CaptureFixture[str]) -> None:
    """A task that crashed the node is not followed by another from the same schedule."""
    node = Node(digest=ON_THE_HOUR)
    node.poll()
    node.passes(HOUR_S)
    node.poll()
    (task,) = node.tasks()
    node.held[task] = "the node crashed"
    node.passes(5 * HOUR_S)
    node.restart()
    node.poll()
    assert node.tasks() == [task]
    (info,) = node.service.all()
    assert info.why == "the node crashed"
    commands._print_schedules([info])
    shown = capsys.readouterr()
    assert "submitted: the node crashed" in shown.out
    assert f" task resume {task.hex()[:8]}\n" in shown.err


def test_brief_clock_jump_does_not_shift_schedule_after_restart() -> None:
    node = Node(digest=HOURLY, reader=ON_NOTES)
    node.poll()
    node.wall_ms += 400 * DAY_S * 1_000
    node.configured._set_plan(
        "reader", DuePlan(node.wall_ms)
    )  # as if it had started with this clock
    node.service.start_now("digest")  # a task stores the time
    node.wall_ms = START_MS
    node.restart()
    node.poll()
    assert node.service.all()[0].next_ms == START_MS + HOUR_S * 1_000


def test_an_agents_schedules_run_independently_in_their_time_zones() -> None:
    zones = {"digest/tokyo": "Asia/Tokyo", "digest/oslo": "Europe/Oslo"}
    cron = Cron.parse("0 7 * * *")
    node = Node(**{name: ScheduleConfig(cron=cron, timezone=zone) for name, zone in zones.items()})
    node.poll()  # at 08:00 UTC
    for hours, started in ((13, 0), (1, 1), (7, 1), (1, 2)):
        node.passes(hours * 3_600)
        node.restart()
        node.poll()
        assert len(node.tasks()) == started
    with pytest.raises(NotFound, match="choose from: digest/tokyo, digest/oslo"):
        node.service.start_now("digest")
