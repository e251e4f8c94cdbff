"""Each time on a page names its zone, and a schedule is shown in its own."""

import re
import time
from dataclasses import replace
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from akshi_mesh.features.node import operations as node
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.features.schedule.operations import ScheduleInfo
from akshi_mesh.gateways.dashboard.times import clock, due, owner_zone
from tests.akshi_mesh.gateways.dashboard.pages.world import AGENT, PEER, TASK, hostile_node
from tests.akshi_mesh.gateways.dashboard.serving import FakeApi, serving

JANUARY_MS = int(datetime(2099, 1, 15, 9, tzinfo=UTC).timestamp() * 1_000)


@pytest.fixture(autouse=True)
def machine_in_new_york():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "America/New_York")
        time.tzset()
        yield
    time.tzset()


def test_clock_has_the_time_of_day_and_the_zone_in_any_year():
    assert clock(JANUARY_MS, None) == "15 Jan 2099 04:00 EST"
    assert clock(JANUARY_MS, ZoneInfo("Asia/Dubai")) == "15 Jan 2099 13:00 UTC+04"
    assert re.fullmatch(r"(.* )?\d\d:\d\d UTC", clock(int(time.time() * 1_000), UTC))


def test_time_after_the_year_9999_is_still_shown():
    assert clock(2**53, UTC) == due(2**53, "Asia/Tokyo") == "287396-10-12T08:59:00Z"


@pytest.mark.parametrize(
    ("settings", "zone"),
    [
        (["", "local", "Europe/Berlin", "Europe/Berlin"], ZoneInfo("Europe/Berlin")),
        (["Europe/Berlin", "Asia/Tokyo"], None),
        (["Lost/Zone"], None),
        ([], None),
    ],
)
def test_pages_use_the_zone_that_the_agents_agree_on(settings, zone):
    assert owner_zone({"agents": [{"timezone": name} for name in settings]}) == zone


async def test_every_time_on_a_page_is_in_the_assistants_zone_and_names_it():
    api = hostile_node()
    api.changed[node.status] |= {"agents": [AGENT | {"timezone": "Asia/Tokyo"}]}
    async with serving(api) as browser:
        await browser.log_in()
        for path in ("/peers", f"/peers/{PEER}", "/agents/clerk", "/tasks", f"/tasks/{TASK}"):
            text = re.sub(r"<[^>]*>", " ", (await browser.ask(path)).text)
            assert set(re.findall(r"\d\d:\d\d(?::\d\d)? ?(\w*)", text)) == {"JST"}, path
            assert "times in Asia/Tokyo" in text


async def test_schedule_is_shown_in_its_own_zone():
    once = ScheduleInfo("clerk", "once", "Call", JANUARY_MS, None, "", "", "")
    weekly = replace(once, rule="cron 0 10 * * thu (Europe/Berlin)", timezone="Europe/Berlin")
    async with serving(FakeApi({schedules.list_: [once, weekly]})) as browser:
        await browser.log_in()
        text = re.sub(r"<[^>]*>", "", (await browser.ask("/schedules")).text)
    assert "once, on Thu 15 Jan 2099, 04:00 (America/New_York)" in text
    assert "every Thursday at 10:00, next on Thu 15 Jan 2099, 10:00 (Europe/Berlin)" in text


async def test_failed_schedule_shows_only_last_line_of_traceback():
    why = 'Traceback (most recent call last):\n  File "a.py", line 1\nValueError: no luck'
    failed = ScheduleInfo("clerk", "once", "Call", None, JANUARY_MS, TASK, "TASK_STATE_FAILED", why)
    async with serving(FakeApi({schedules.list_: [failed]})) as browser:
        await browser.log_in()
        page = (await browser.ask("/schedules")).text
    assert "ValueError: no luck" in page
    assert "Traceback" not in page
