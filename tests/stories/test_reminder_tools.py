"""The schedule tools of a new assistant, on a real node."""

import re
from functools import partial

import pytest

from akshi_mesh.features.approvals import operations as approvals
from tests.akshi_mesh.assistant.channels.bursts import assistant_node
from tests.http_server import FolderHandler, LoopbackServer
from tests.promises import world
from tests.promises.world import wait_until
from tests.releases.assistant_home import call

pytestmark = pytest.mark.slow("extended")


@pytest.fixture(scope="module")
def home():
    with world.directory() as directory, assistant_node(directory) as started:
        yield started


def results_of(home, *calls):
    node, prompts = home
    node.must("task", "send", "self/assistant", "\n".join(calls))
    return [message["content"] for message in prompts[-1] if message["role"] == "tool"]


def approve(node, *calls):
    """Send a task, approve its request, and return the request as the owner saw it."""
    task_id = node.must("task", "send", "self/assistant", "\n".join(calls), "--no-wait").out.strip()
    wait_until(lambda: node.process.client.call(approvals.list_), "the request")
    (request,) = node.process.client.call(approvals.list_)
    shown = node.must("approvals", "show", request["id"]).out
    node.must("approvals", "approve", request["id"], "--yes")
    node.must("task", "watch", task_id)
    return shown


def test_new_zone_applies_to_the_same_task_and_only_stored_text_is_marked(home):
    zone, added = results_of(
        home,
        call("set_time_zone", zone="Tokyo"),
        call("set_reminder", text="Call the dentist", when="3 May 2031 at 9am"),
    )
    assert zone.startswith("Time zone set to Asia/Tokyo")
    assert added == "Reminder set: Saturday 2031-05-03 09:00 JST."
    assert 'timezone = "Asia/Tokyo"' in (home[0].home / "runtime.toml").read_text()
    unclear, moved, canceled = results_of(
        home,
        call("set_reminder", text="Tea", when="friday at 9"),
        call("move_reminder", word="dentist", when="10"),
        call("cancel_reminder", word="dentist"),
    )
    assert unclear.startswith("Not called: 'friday at 9' is ambiguous; write 9:00 or 21:00. ")
    assert moved == "Reminder moved: Saturday 2031-05-03 10:00 JST."
    assert canceled.startswith("Reminder canceled:\n<outside ")


def test_watcher_is_approved_moved_with_approval_and_pauses_itself(home):
    node, _ = home
    task = "Price?\n" + call("stop_watching")
    watch = call("watch", task=task, how_often="6 hours")
    assert "every 6 hours" in approve(node, watch)
    assert "Price?" in approve(node, call("move_reminder", word="price", when="every day at 7am"))
    (watcher,) = (
        line for line in node.must("schedule", "list").out.splitlines() if "Price" in line
    )
    assert "cron 0 7 * * *" in watcher
    node.must("schedule", "run", watcher.split()[0])
    wait_until(lambda: "paused itself" in node.must("schedule", "list").out, "the pause")


def test_schedule_add_takes_repeating_times_in_words(home):
    add = ("schedule", "add", "assistant", "Plan", "--timezone", "Europe/Berlin", "--every")
    assert "every Tuesday at 19:00" in home[0].must(*add, "Tuesday at 7pm").err
    assert "every other Tuesday at 10:30" in home[0].must(*add, "other Tuesday at 10:30").err


def test_tools_read_times_and_ends_as_people_say_them(home):
    night, weekday, ending, unmoved, listed, _ = results_of(
        home,
        call("set_reminder", text="Tea", when="tomorrow at 3:30"),
        call("set_reminder", text="Bins", when="next Monday at quarter to eight pm"),
        call("set_reminder", text="Pills", when="every day at 8:00 until 15.03.2031"),
        call("move_reminder", word="pills", when="8:00"),
        call("list_reminders"),
        call("cancel_reminder", word="bins"),
    )
    assert night.startswith("Not called: 'tomorrow at 3:30' is ambiguous; write 03:30 or 15:30")
    assert re.match(r"Reminder set: Monday \S+ 19:45", weekday)
    assert all("until Saturday 15 March 2031" in text for text in (ending, unmoved, listed))
    assert unmoved.startswith("Nothing changed")
    assert "until 2031-03-15T23:59" in home[0].must("schedule", "list").out


def test_tools_cancel_duplicates_and_say_that_the_zone_is_the_same(home):
    zone = call("set_time_zone", zone="Europe/Lisbon")  # another test needs Tokyo to be new
    add = call("set_reminder", text="Water the fern", when="3 May 2031")
    cancel = call("cancel_reminder", word="fern")
    _, same_zone, _, _, first, second = results_of(home, zone, zone, add, add, cancel, cancel)
    assert same_zone.startswith("Nothing changed")
    assert first.startswith("One of 2 identical ones changed")
    assert second.startswith("Reminder canceled")


@pytest.mark.parametrize(
    ("word", "arguments", "has_baseline"),
    [
        ("Neuigkeiten", {}, True),
        ("Beitrag", {"condition": "ein neuer erscheint", "news_only": True}, True),
        ("news", {"condition": "a strike is announced"}, False),
    ],
)
def test_watch_tool_states_whether_the_first_result_is_a_baseline(
    home, word, arguments, has_baseline
):
    node, prompts = home
    approve(node, call("watch", task=word, how_often="6 hours", **arguments))
    (watcher,) = (line for line in node.must("schedule", "list").out.splitlines() if word in line)
    node.must("task", "watch", node.must("schedule", "run", watcher.split()[0]).out.strip())
    assert ("This is the first check" in str(prompts[-1])) == has_baseline


def test_watcher_of_one_page_prompts_once_and_only_if_the_page_has_changed(home, tmp_path):
    node, prompts = home

    def prompts_for(text):
        (tmp_path / "fare.txt").write_text(text)
        prompts.clear()
        node.must("task", "watch", node.must("schedule", "run", watcher.split()[0]).out.strip())
        return [prompt[-1]["content"] for prompt in prompts]

    handler = partial(FolderHandler, directory=tmp_path)
    with LoopbackServer(handler) as server:
        site = server.url
        node.must("agents", "allow", "assistant", f"http_fetch:private GET {site}")
        node.must("agents", "labels", "assistant", "--public", site)
        task = "Fare?\nsay NOTHING_TO_REPORT"
        watch = call("watch", task=task, how_often="6 hours", page=f"{site}/fare.txt")
        assert "fare.txt" in approve(node, watch)
        (watcher,) = (
            line for line in node.must("schedule", "list").out.splitlines() if "Fare?" in line
        )
        (first,) = prompts_for("189 EUR")
        assert "from=read_page>\n189 EUR" in first
        assert prompts_for("189 EUR") == []
        (changed,) = prompts_for("149 EUR")
        assert "149 EUR" in changed
