"""Reminders, runs and watchers that deliver into a conversation, under a controlled clock."""

import json
import tomllib
from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.assistant.reminders import port
from akshi_mesh.context.hooks import RemovedDevice
from akshi_mesh.errors import UsageError
from akshi_mesh.features.schedule.config import ScheduleConfig
from akshi_mesh.features.schedule.editor import ScheduleEditor
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.times import Cron
from akshi_mesh.features.task.posts.exchange import PostContent, PostExchange
from identity.trust import CapRight, Scope
from sandbox.errors import ActFailed
from sandbox.rules.labels import CLEAN, Label
from sandbox.rules.origins import UNTYPED
from sync.tasks.conversations import StoredMessage, sent_conversation
from sync.tasks.device_context import DeviceContext
from sync.tasks.messages import Failed
from sync.tasks.store import TaskStore
from tests.akshi_mesh.features.schedule.owner import (
    CHAT,
    HOURLY,
    TASK,
    add,
    add_by_command,
    agents_port,
    posts,
    request,
    texts,
)
from tests.akshi_mesh.features.schedule.runs import end_run, start_run
from tests.akshi_mesh.features.schedule.world import NODE, START_MS, Node, options
from tests.sync.engine_node import BOB as LAPTOP

WEB = Label.from_outside("https://shop.example")


# --- reminders ------------------------------------------------------------------------------------


def test_reminder_is_posted_at_its_time_with_its_label_and_no_task(node):
    add(node, label=WEB)
    node.passes(59)
    node.poll()
    assert texts(node) == []
    node.passes(1)
    node.poll()
    assert texts(node) == ["Reminder: Call the dentist"]
    assert node.posts.labels.of_task(posts(node)[0].id).label == WEB
    assert node.tasks() == node.service.all() == []


@pytest.mark.parametrize("write", range(1, 25))
def test_reminder_is_posted_once_whichever_write_is_killed(node, write):
    add(node)
    node.passes(60)
    node.killed_while_looking(write)
    node.passes(5)
    node.poll()
    assert texts(node) == ["Reminder: Call the dentist"]


def test_reminder_says_that_it_is_late_after_a_day_of_sleep(node):
    add(node, rule=HOURLY, timezone="Asia/Tokyo")
    node.passes(86_400)
    node.poll()
    (text,) = texts(node)
    assert "late: it was due on Friday 2027-01-15 18:00 JST" in text


def test_reminder_waits_while_the_disk_is_full(node):
    add(node)
    node.passes(60)
    node.database.is_full = True
    node.poll()
    node.database.is_full = False
    node.poll()
    assert len(texts(node)) == 1


@pytest.mark.parametrize("kind", ["remind", "run"])
def test_schedule_is_paused_while_its_agent_is_missing(node, kind):
    add(node, kind)
    node.removed_agents.add("assistant")
    node.passes(60)
    node.poll()
    assert (texts(node), node.tasks()) == ([], [])
    assert node.service.all()[0].why == "paused: its agent was removed"
    node.removed_agents.clear()
    node.service.change({})
    node.poll()
    assert len(texts(node) + node.tasks()) == 1


def test_peer_cannot_suppress_a_reminder_by_posting_its_id_first(node):
    twin = Node()
    twin.devices.add(LAPTOP.public_key)
    for each in (twin, node):
        add(each)
        each.passes(60)
    twin.poll()
    (predicted,) = posts(twin)
    peer = b"p" * 32
    with node.database.transaction():
        known = StoredMessage(b"t" * 32, "task", 0, "{}")
        node.mesh.tasks.views.conversations.add(sent_conversation(peer, "echo", "c", None), [known])
    exchange = PostExchange(node.posts, send=pytest.fail, is_own_device=lambda _peer: False)
    flags = {"is_private": False, "is_read": True, "is_covered": True}
    exchange._take_post(peer, predicted.id, PostContent("echo", "c", "Hi", "result", 0, **flags))
    node.poll()
    assert texts(node) == ["Hi", "Reminder: Call the dentist"]


def test_generated_name_avoids_the_names_that_the_owner_chose():
    node = Node(**{"assistant/r3": ScheduleConfig(every=HOURLY)})
    add_by_command(node, at="in 1h", remind=True, name="r5")
    for _ in range(6):
        add_by_command(node, at="in 1h", remind=True)
    assert len({info.name for info in node.service.all()}) == 8


async def test_generated_name_in_the_file_avoids_a_stored_schedules_name(node, tmp_path):
    path = tmp_path / "runtime.toml"
    path.write_text('[[agents]]\nname = "assistant"\nbuiltin = "assistant"\n')
    add(node, name="1")

    async def reload():
        (table,) = tomllib.loads(path.read_text())["agents"][0]["schedules"]
        node.service.change({f"assistant/{table['name']}": ScheduleConfig(every=HOURLY)})

    node.service.editor = ScheduleEditor(path, reload)
    assert (await node.service.add("assistant", options(every="1h"), device=None)).name == "2"


def test_lost_device_loses_its_schedules_and_runs(node):
    add(node, "run", HOURLY)
    add(node, text="Mine", rule=Once(START_MS + 86_400_000), creator=NODE.public_key)
    start_run(node)
    node.stored.device_removed(RemovedDevice(LAPTOP.public_key, "laptop", is_lost=True))
    assert [info.text for info in node.service.all()] == ["Mine"]
    assert node.open_tasks() == []


def test_run_of_a_lost_device_ends_without_a_cleanup(node):
    def deliver():
        sent = node.mesh._output.sent
        while sent:
            node.mesh.message(*sent.pop(0))

    add(node, "run", HOURLY)
    task_id = start_run(node)
    store = TaskStore(node.database)
    node.mesh.tasks.cleanups.can_clean_up.fill(lambda _agent: True)
    node.mesh.tasks.receiver.devices.is_own.fill(lambda _peer: True)
    node.mesh.link_up(NODE.public_key)
    deliver()
    assert store.received.get(task_id).finished_ms is None
    with node.mesh.transaction():
        store.running.note_act(task_id)
    node.stored.device_removed(RemovedDevice(LAPTOP.public_key, "laptop", is_lost=True))
    deliver()
    assert store.received.get(task_id).finished_ms is not None


def test_retired_devices_reminder_still_arrives(node):
    add(node)
    node.devices.clear()
    node.stored.device_removed(RemovedDevice(LAPTOP.public_key, "laptop", is_lost=False))
    node.passes(60)
    node.poll()
    assert len(texts(node)) == 1


def test_schedule_is_paused_while_its_creator_is_not_an_own_device(node):
    add(node)
    node.devices.clear()
    node.passes(60)
    node.poll()
    assert texts(node) == []
    assert "paused" in node.service.all()[0].why
    node.devices.add(LAPTOP.public_key)
    node.stored.resume_paused()
    node.poll()
    assert len(texts(node)) == 1


@pytest.mark.parametrize("kind", ["remind", "run"])
def test_schedule_of_a_device_that_is_no_longer_trusted_cannot_be_run_by_hand(node, kind):
    schedule = add(node, kind)
    node.devices.clear()
    with pytest.raises(Denied):
        node.service.start_now(schedule.id)
    assert (texts(node), node.tasks()) == ([], [])


# --- runs -----------------------------------------------------------------------------------------


def test_agents_run_is_untyped_clean_and_limited_to_its_creators_rights(node):
    scope = Scope.of([CapRight.parse("inference")])
    add(node, "run", HOURLY, is_by_agent=True, scope=scope)
    task_id = start_run(node)
    assert [part["metadata"] for part in json.loads(node.texts[task_id])] == [UNTYPED]
    assert node.posts.labels.of_task(task_id) is None
    assert node.orders[task_id].scope == scope
    context = DeviceContext.parse(node.orders[task_id].context_id)
    assert context.device == LAPTOP.public_key
    assert context != CHAT


@pytest.mark.parametrize("write", range(1, 25, 2))
def test_result_is_posted_once_whichever_write_is_killed(node, write):
    add(node, "run")
    task_id = start_run(node, 60)
    poll, node.poll = node.poll, lambda: None
    end_run(node, task_id, "Two items", WEB)
    node.poll = poll
    node.killed_while_looking(write)
    node.poll()
    assert texts(node) == ["Two items"]
    assert node.posts.labels.of_task(posts(node)[0].id).label == WEB


def test_watcher_sees_its_last_report_with_that_label_and_posts_only_news(node):
    add(node, "watch", HOURLY)
    end_run(node, start_run(node), "It costs 40", WEB)
    for answer in ("NOTHING_TO_REPORT", "Nothing to report.", "It costs 40", "It costs 25"):
        task_id = start_run(node)
        briefing = json.loads(node.texts[task_id])[-1]
        assert briefing["text"].endswith("> It costs 40")
        assert briefing["metadata"] == UNTYPED
        assert node.posts.labels.of_task(task_id).label == WEB
        end_run(node, task_id, answer)
    assert texts(node) == ["It costs 40", "It costs 25"]


@pytest.mark.parametrize(
    ("text", "answers", "are_silent"),
    [
        ("Anything new?", ["**First check:** a tram", "First check: a bus"], [True, False]),
        ("Anything new?", ["NOTHING_TO_REPORT", "First check: a strike"], [False]),
        ("Is the new phone below 130?", ["It costs 120"], [False]),
        ("Is it below 130?", ["It costs 120"], [False]),
    ],
)
def test_only_the_baseline_of_a_watcher_for_news_is_silent(node, text, answers, are_silent):
    add(node, "watch", HOURLY, text=text, is_by_agent=True, typed_urls="")
    for number, answer in enumerate(answers):
        task_id = start_run(node)
        briefing = json.loads(node.texts[task_id])[-1]["text"]
        assert ("first check" in briefing) == (number == 0 and "new" in text)
        end_run(node, task_id, answer)
    assert [post.is_silent for post in posts(node)] == are_silent


def test_repeated_failure_is_posted_once_a_day_and_so_is_recovery(node):
    add(node, "watch", HOURLY)
    for _ in range(24):
        end_run(node, start_run(node), Failed("error", "no ink"))
    end_run(node, start_run(node), "NOTHING_TO_REPORT")
    assert [post.reason for post in posts(node)] == ["failure", "failure", "scheduled"]
    assert "no ink" in texts(node)[0]


def test_configured_schedule_delivers_and_gives_its_run_a_zone_and_a_wait():
    cron = Cron.parse("0 7 * * *")
    config = ScheduleConfig(cron=cron, timezone="Asia/Tokyo", conversation="a")
    node = Node(digest=config)
    node.poll()
    task_id = start_run(node, 14 * 3_600)
    assert node.runs.terms_of(task_id) == ("Asia/Tokyo", node.wall_ms + 30 * 60_000, "")
    end_run(node, task_id, "Good morning")
    assert [(post.context_id, post.text) for post in posts(node)] == [("a", "Good morning")]
    assert node.runs.terms_of(task_id) is None


def test_schedule_that_opts_out_neither_waits_nor_posts():
    node = Node(digest=ScheduleConfig(every=HOURLY, wait_for_model=False))
    node.poll()
    task_id = start_run(node)
    assert node.runs.terms_of(task_id).wait_until_ms == 0
    end_run(node, task_id, "Done")
    assert posts(node) == []


@pytest.mark.parametrize(
    ("given", "why"),
    [
        ({"at": "9:00", "every": "1h"}, "exactly one"),
        ({"at": "9:00", "watch": True}, "must repeat"),
        ({"on_journal": "notes", "remind": True}, "cannot be combined"),
        ({"at": "9:00", "conversation": ""}, "--conversation"),
    ],
)
def test_add_refuses_options_that_contradict_each_other(given, why):
    with pytest.raises(UsageError, match=why):
        options(**given)


# --- agents ---------------------------------------------------------------------------------------


def test_confirmation_has_the_resolved_time_and_zone(node):
    confirmation = agents_port(node).add(TASK, request("in 20 minutes"), CLEAN)
    assert "Friday 2027-01-15 17:20 JST" in confirmation


def test_listing_has_the_labels_of_reminders_but_not_of_approved_runs(node):
    schedules = agents_port(node)
    schedules.add(TASK, request("every 1h", "run"), Label.unknown("files:/notes"))
    schedules.add(TASK, request("in 1h"), WEB)
    assert schedules.label_of_listing(TASK) == WEB


def test_only_the_owner_may_use_schedules_and_no_run_may(node):
    with pytest.raises(ActFailed, match="owner"):
        agents_port(node, is_owner=False).check(TASK)
    add(node, "run")
    with pytest.raises(ActFailed, match="scheduled run"):
        agents_port(node).check(SimpleNamespace(id=start_run(node)))


def test_agent_cannot_cancel_another_agents_schedule(node):
    schedule = add(node)
    for name in (schedule.name, schedule.id):
        with pytest.raises(ActFailed, match="no schedule"):
            agents_port(node).cancel(SimpleNamespace(agent="other"), name)


@pytest.mark.parametrize(
    "when",
    [
        "every 1m",
        "cron * * * * *",
        "cron 0,1 7 * * *",
        "cron 0,59 0,2,4,6,8,10,12,14,16,18,19 * * *",
        "cron 0,59 0,23 1,10,15,20,25,31 7,8 *",
    ],
)
def test_agents_schedule_cannot_repeat_too_often(node, when):
    node.passes(3 * 3_600)  # 20:00 in Tokyo, so most of the short gaps come late
    with pytest.raises(ActFailed, match="every 5 minutes"):
        agents_port(node).check(TASK, request(when))


@pytest.mark.parametrize(
    "when", ["every 5m", "cron */5 * * * *", "cron 0,59 0,23 * * mon", "cron @yearly"]
)
def test_agents_schedule_may_repeat_every_five_minutes(node, when):
    agents_port(node).add(TASK, request(when), CLEAN)
    assert node.stored.count() == 1


def test_stored_rule_below_the_minimum_still_runs(node):
    add(node, rule=Cron.parse("0,59 8,9 * * *"), timezone="UTC", is_by_agent=True)
    node.restart()
    for seconds in (59 * 60, 60):
        node.passes(seconds)
        node.poll()
    assert len(texts(node)) == 2


@pytest.mark.parametrize(
    ("when", "count"), [("in 1h", port.ADDED_PER_HOUR_MAX), ("every 1h", port.REPEATING_MAX)]
)
def test_agents_schedules_are_bounded(node, when, count):
    schedules = agents_port(node)
    for _ in range(count):
        schedules.add(TASK, request(when), CLEAN)
    with pytest.raises(ActFailed, match="an agent may"):
        schedules.check(TASK, request(when))


@pytest.mark.parametrize(
    ("when", "kind", "noun", "time"),
    [
        ("2031-05-03 11:00", "remind", "Reminder", "Saturday 2031-05-03 11:00 JST"),
        (
            "cron 0 7 29 2 *",
            "run",
            "Scheduled task",
            "every leap year on 29 February at 7:00, next on Tuesday 2028-02-29 07:00 JST",
        ),
    ],
)
def test_added_and_canceled_schedule_is_confirmed_with_time_and_zone(when, kind, noun, time):
    confirmed = []
    schedules = agents_port(Node(), confirm=lambda _task, *texts: confirmed.append(texts))
    schedules.add(TASK, request(when, kind), CLEAN)
    schedules.cancel(TASK, "r1")
    time += " (Asia/Tokyo)"
    assert confirmed == [
        (f"{noun} r1 set, {time}:", "Call the dentist"),
        (f"{noun} r1 canceled, {time.partition(', next on')[0]}:", "Call the dentist"),
    ]


def test_next_reminders_leave_out_tasks_and_held_ones(node):
    for minutes in (5, 3, 4):
        add(node, rule=Once(START_MS + minutes * 60_000), text=f"in {minutes}")
    add(node, kind="run")
    add(node, held="restore")
    node.stored.hold(add(node, rule=HOURLY), "")
    assert [item.text for item in node.stored.next_reminders(2)] == ["in 3", "in 4"]


def test_open_run_of_a_removed_schedule_tells_a_new_one_of_its_name_nothing(node):
    add(node, "watch", rule=HOURLY)
    old_run = start_run(node)
    (old,) = node.service.stored.all()
    node.service.stored.remove(old)
    assert old.id not in str(node.database.rows("SELECT * FROM schedule_runs"))
    new = node.service.stored.add(replace(old, task=None))
    assert new.id == old.id
    end_run(node, old_run, "The price is 5.")
    end_run(node, start_run(node), "The price is 5.")
    assert texts(node) == ["The price is 5."] * 2
