"""A wrong clock loses no reminder and starts no task months early. Spec: docs/spec/schedules.md."""

import pytest

from akshi_mesh.features.schedule.config import ScheduleConfig
from akshi_mesh.features.schedule.times import Cron, Interval
from sandbox.rules.labels import CLEAN
from tests.akshi_mesh.features.schedule.owner import (
    LAPTOP,
    TASK,
    add_by_command,
    agents_port,
    request,
    texts,
)
from tests.akshi_mesh.features.schedule.world import START_MS, Node

MINUTE_S = 60
HOUR_S = 3_600
DAY_S = 86_400
IN_A_WEEK = "2027-01-22T08:00Z"
DAILY = {"cron": "0 7 * * *", "timezone": "UTC"}


def set_clock(node, by_s, *, restart=False):
    node.wall_ms += by_s * 1_000
    if restart:
        node.restart()
    node.poll()


def run_for(node, seconds):
    node.passes(seconds)
    node.poll()


def due_in_s(node):
    return [(info.next_ms - node.wall_ms) // 1_000 for info in node.service.all()]


def assert_arrives_after(node, seconds):
    before = len(texts(node))
    run_for(node, seconds - 1)
    assert len(texts(node)) == before
    run_for(node, 1)
    assert texts(node)[before:] == ["Reminder: Call the dentist"]


@pytest.fixture(params=[False, True], ids=["while running", "at a start"])
def restart(request):
    return request.param


# --- new schedules --------------------------------------------------------------------------------


@pytest.mark.parametrize("by_s", [14 * HOUR_S, -14 * HOUR_S, 400 * DAY_S, -300 * DAY_S])
@pytest.mark.parametrize("by_agent", [False, True])
def test_new_reminder_uses_the_clock_that_the_user_sees(node, by_s, by_agent, restart):
    node.poll()
    set_clock(node, by_s, restart=restart)
    if by_agent:
        agents_port(node).add(TASK, request("in 20m"), CLEAN)
    else:
        add_by_command(node, at="in 20m", remind=True)
    assert due_in_s(node) == [20 * MINUTE_S]
    assert_arrives_after(node, 20 * MINUTE_S)


@pytest.mark.parametrize("by_s", [14 * HOUR_S, -14 * HOUR_S])
def test_new_configured_schedule_uses_the_clock_that_the_user_sees(node, by_s):
    set_clock(node, by_s)
    node.service.change({"digest": ScheduleConfig(every=Interval.parse("20m"))})
    node.poll()
    assert due_in_s(node) == [20 * MINUTE_S]
    run_for(node, 20 * MINUTE_S)
    assert len(node.tasks()) == 1


@pytest.mark.parametrize("by_s", [14 * HOUR_S, 400 * DAY_S, -14 * HOUR_S, -300 * DAY_S])
@pytest.mark.parametrize("rule", [{"at": "in 2h"}, {"every": "2h"}])
def test_delay_that_was_set_under_a_wrong_clock_keeps_its_length(node, by_s, rule):
    set_clock(node, by_s)
    add_by_command(node, remind=True, **rule)
    run_for(node, 10 * MINUTE_S)
    set_clock(node, -by_s)
    assert_arrives_after(node, 110 * MINUTE_S)


# --- a clock that is briefly wrong ----------------------------------------------------------------


@pytest.mark.parametrize("by_s", [400 * DAY_S, -300 * DAY_S])
def test_briefly_wrong_clock_changes_nothing(by_s, restart):
    node = Node(digest=ScheduleConfig(cron=Cron.parse("0 7 * * *"), timezone="UTC"))
    for rule in ({"at": IN_A_WEEK}, {"at": "in 3 days"}, {"every": "2d"}, DAILY):
        add_by_command(node, remind=True, **rule)
    add_by_command(node, at=IN_A_WEEK)
    node.poll()
    before = node.service.all()
    set_clock(node, by_s, restart=restart)
    run_for(node, 30 * MINUTE_S)
    set_clock(node, -by_s, restart=restart)
    run_for(node, 2 * HOUR_S)
    assert (texts(node), node.tasks(), node.service.all()) == ([], [], before)


@pytest.mark.parametrize("behind_s", [90, 30 * MINUTE_S])
def test_clock_that_is_briefly_behind_does_not_repeat_a_task(behind_s, restart):
    node = Node(digest=ScheduleConfig(cron=Cron.parse("0 9 * * *"), timezone="UTC"))
    node.poll()
    run_for(node, HOUR_S)
    node.end_tasks()
    set_clock(node, -behind_s, restart=restart)
    run_for(node, 45 * MINUTE_S)
    set_clock(node, behind_s)
    assert len(node.tasks()) == 1


def test_task_is_on_time_after_an_old_date_is_corrected(node, restart):
    add_by_command(node, at="2027-01-15T08:30Z")
    node.poll()
    set_clock(node, -300 * DAY_S, restart=restart)
    run_for(node, MINUTE_S)
    set_clock(node, 300 * DAY_S)
    assert list(node.service.warnings()) == []
    run_for(node, 29 * MINUTE_S - 1)
    assert node.tasks() == []
    run_for(node, 1)
    assert len(node.tasks()) == 1


def test_drift_does_not_repeat_a_daily_reminder(node, restart):
    add_by_command(node, remind=True, **DAILY)
    run_for(node, 23 * HOUR_S)
    set_clock(node, -90, restart=restart)
    run_for(node, 5 * MINUTE_S)
    assert len(texts(node)) == 1


def test_daily_task_is_on_time_right_after_a_gap_is_undone(restart):
    node = Node()
    node.poll()
    set_clock(node, 400 * DAY_S, restart=True)
    node.schedules["digest"] = ScheduleConfig(cron=Cron.parse("30 8 * * *"), timezone="UTC")
    node.poll()
    set_clock(node, -400 * DAY_S, restart=restart)
    assert due_in_s(node) == [30 * MINUTE_S]


@pytest.mark.parametrize("by_s", [14 * HOUR_S, 400 * DAY_S, -14 * HOUR_S])
def test_reminder_arrives_on_time_while_the_clock_is_wrong(node, by_s):
    add_by_command(node, at="in 20m", remind=True)
    node.poll()
    set_clock(node, by_s)
    assert_arrives_after(node, 20 * MINUTE_S)


def test_second_start_within_the_hour_does_not_accept_the_clock(node):
    node.poll()
    node.passes(10 * MINUTE_S)  # the stored time is now older than the reminder
    add_by_command(node, at=IN_A_WEEK, remind=True)
    node.poll()
    set_clock(node, 400 * DAY_S, restart=True)
    set_clock(node, 10 * MINUTE_S, restart=True)
    assert texts(node) == []
    assert "400 days" in "".join(node.service.warnings())


# --- a clock that stays wrong ---------------------------------------------------------------------


@pytest.mark.parametrize("ahead_s", [10 * DAY_S, 400 * DAY_S])
def test_reminder_that_came_early_comes_again_at_its_real_time(node, ahead_s, restart):
    add_by_command(node, at=IN_A_WEEK, remind=True)
    node.poll()
    set_clock(node, ahead_s, restart=restart)
    run_for(node, 2 * HOUR_S)
    assert (len(texts(node)), node.service.all()) == (1, [])
    assert node.service.poll() <= 30  # or the correction would go unnoticed
    set_clock(node, -ahead_s, restart=restart)
    assert_arrives_after(node, 7 * DAY_S - 2 * HOUR_S)


def test_reminder_that_came_early_stays_canceled_and_yields_its_name(node):
    for name in ("canceled", "reused"):
        add_by_command(node, at=IN_A_WEEK, remind=True, name=name)
    node.poll()
    set_clock(node, 10 * DAY_S, restart=True)
    add_by_command(node, at="in 300 days", remind=True, name="reused")
    set_clock(node, -10 * DAY_S)
    node.stored.remove(node.stored.find("canceled"))
    set_clock(node, 0, restart=True)
    assert [info.name for info in node.service.all()] == ["reused-2", "reused"]


def test_delivered_reminder_does_not_return_after_a_clock_that_was_behind(node, restart):
    add_by_command(node, at=IN_A_WEEK, remind=True)
    run_for(node, 8 * DAY_S)
    set_clock(node, -5 * DAY_S, restart=restart)
    set_clock(node, 5 * DAY_S, restart=restart)
    run_for(node, 2 * HOUR_S)
    assert (len(texts(node)), node.service.all()) == (1, [])


def test_one_time_task_is_held_until_the_clock_is_right_again(node, restart):
    add_by_command(node, at="2028-02-18T08:00Z")  # a day before the wrong date
    node.poll()
    set_clock(node, 400 * DAY_S, restart=restart)
    run_for(node, 2 * HOUR_S)
    assert node.tasks() == []
    assert "schedule run assistant/r1" in "".join(node.service.warnings())
    assert len(node.announced) == 1
    set_clock(node, -400 * DAY_S, restart=restart)
    assert list(node.service.warnings()) == []
    run_for(node, 399 * DAY_S - 2 * HOUR_S - 1)
    assert node.tasks() == []
    run_for(node, 1)
    assert len(node.tasks()) == 1


def test_yearly_task_is_not_started_months_early(restart):
    node = Node(digest=ScheduleConfig(cron=Cron.parse("0 7 1 12 *"), timezone="UTC"))
    agents_port(node).add(TASK, request("cron 0 7 1 12 *", "run"), CLEAN)
    node.devices.add(LAPTOP.public_key)
    node.poll()
    before = node.service.all()
    set_clock(node, 400 * DAY_S, restart=restart)
    run_for(node, 2 * HOUR_S)
    assert (node.tasks(), len(node.announced)) == ([], 2)
    set_clock(node, -400 * DAY_S, restart=restart)
    assert node.service.all() == before


def test_long_interval_is_not_shortened_by_a_wrong_clock(restart):
    node = Node(digest=ScheduleConfig(every=Interval.parse("300d")))
    node.poll()
    set_clock(node, 400 * DAY_S, restart=restart)
    run_for(node, 2 * HOUR_S)
    set_clock(node, -400 * DAY_S, restart=restart)
    assert (node.tasks(), due_in_s(node)) == ([], [300 * DAY_S])


@pytest.mark.parametrize("wrong_s", [MINUTE_S, 3 * DAY_S])
def test_repeating_schedules_return_to_their_real_times(wrong_s, restart):
    node = Node(digest=ScheduleConfig(cron=Cron.parse("0 7 * * *"), timezone="UTC"))
    add_by_command(node, remind=True, **DAILY)
    node.poll()
    set_clock(node, 400 * DAY_S, restart=True)
    add_by_command(node, remind=True, **DAILY)
    run_for(node, wrong_s)
    set_clock(node, -400 * DAY_S, restart=restart)
    assert due_in_s(node) == [23 * HOUR_S - wrong_s % DAY_S] * 3


def test_repeating_schedule_that_release_0_6_left_in_the_future_returns(node):
    add_by_command(node, remind=True, **DAILY)
    with node.database.transaction():
        sql = "UPDATE stored_schedules SET planned_ms = 0, due_ms = ?"
        node.database.execute(sql, (START_MS + 400 * DAY_S * 1_000,))
    set_clock(node, 0, restart=True)
    assert due_in_s(node) == [23 * HOUR_S]


# --- a node that was really off -------------------------------------------------------------------


def test_everything_is_caught_up_at_once_after_weeks(node):
    add_by_command(node, at=IN_A_WEEK, remind=True)
    add_by_command(node, at=IN_A_WEEK)
    node.poll()
    set_clock(node, 28 * DAY_S, restart=True)
    assert (len(texts(node)), len(node.tasks())) == (1, 1)


def test_reminders_and_frequent_tasks_resume_an_hour_after_months(restart):
    node = Node(digest=ScheduleConfig(every=Interval.parse("1d")))
    add_by_command(node, at=IN_A_WEEK, remind=True)
    add_by_command(node, at="in 91 days")
    node.poll()
    set_clock(node, 90 * DAY_S, restart=True)
    node.passes(HOUR_S)
    set_clock(node, 0, restart=restart)
    (text,) = texts(node)
    assert "This is late" in text
    assert len(node.tasks()) == 1
    run_for(node, 23 * HOUR_S)
    assert len(node.tasks()) == 2


def test_owner_can_release_a_task_that_is_held(node):
    add_by_command(node, at=IN_A_WEEK)
    node.poll()
    set_clock(node, 90 * DAY_S, restart=True)
    run_for(node, HOUR_S)
    assert node.service.all()[0].why.startswith("held")
    node.service.start_now("r1")
    assert (len(node.tasks()), node.service.all()) == (1, [])


def test_delivered_reminder_is_deleted_after_a_month(node):
    add_by_command(node, at="in 20m", remind=True)
    for seconds, kept in ((HOUR_S, 1), (30 * DAY_S, 1), (2 * DAY_S, 0)):
        run_for(node, seconds)
        assert node.database.value("SELECT count(*) FROM delivered_reminders") == kept
