"""Local time in a tier 1 Python agent is what CPython computes on the node's machine."""

import io
import subprocess
import sys
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from sandbox.agents.machine_zone import machine_zone
from tests.promises import world
from tests.sandbox.runtimes.python_world import Host

AGENT = """\
import logging, time
from datetime import UTC, date, datetime

class Moment(datetime):
    pass

def converted():
    found = [time.tzname, time.timezone, time.altzone, time.daylight, repr(Moment.fromtimestamp(0))]
    # Winter, summer, and both passes through the hour that Berlin repeats.
    for at in (1_800_028_800, 1_815_000_000.5, 1_792_888_200, 1_792_891_800):
        local, parts = datetime.fromtimestamp(at), time.localtime(at)
        record = logging.makeLogRecord({"created": at, "msecs": 0})
        found += [
            repr(local), local.timestamp(), repr(local.astimezone()), local.astimezone(UTC),
            datetime.fromtimestamp(at, UTC).astimezone(), date.fromtimestamp(at),
            parts, parts.tm_gmtoff, time.mktime(parts), time.ctime(at),
            time.strftime("%H %Z %z %%z", parts), logging.Formatter().formatTime(record),
        ]
    return "\\n".join(map(str, found))

def answer(task):
    if task.text == "now":
        return f"{datetime.now()} {date.today()} {datetime.today():%H} {time.strftime('%d %Z')}"
    return converted()
"""


@pytest.mark.slow("processes")
async def test_guest_has_the_local_time_of_its_node(python, monkeypatch):
    worker = await python.worker(AGENT)
    for zone in ("Asia/Tokyo", "Europe/Berlin", "UTC"):
        monkeypatch.setenv("TZ", zone)
        program = [sys.executable, "-c", f"{AGENT}\nprint(converted(), end='')"]
        expected = subprocess.run(program, capture_output=True, text=True, check=True).stdout
        assert await python.run(worker, host=Host(zone=machine_zone())) == expected
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    host = Host(now_ms=1_800_028_800_000, zone=machine_zone())  # 16:00 UTC on the 15th
    assert await python.run(worker, "now", host) == "2027-01-16 01:00:00 2027-01-16 01 16 JST"
    worker.close()


@pytest.mark.slow("processes")
def test_node_in_tokyo_tells_its_zone_unless_the_agent_has_utc(monkeypatch):
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    with world.directory() as directory:
        source = directory / "clock.py"
        source.write_text(AGENT)
        agent = '[[agents]]\nname = "{}"\nsource = "' + str(source) + '"\n'
        config = agent.format("local") + agent.format("fixed") + "utc = true\n"
        node = world.node(directory, "n", config)
        with world.running(node):
            for name, zone in (("local", "JST"), ("fixed", "UTC")):
                assert zone in node.must("task", "send", f"self/{name}", "now").out


@pytest.mark.parametrize("setting", ["Asia/Tokyo", ":Asia/Tokyo", "JST-9"])
def test_machine_zone_follows_tz(setting, monkeypatch):
    monkeypatch.setenv("TZ", setting)
    zone = ZoneInfo.from_file(io.BytesIO(machine_zone()))
    assert datetime(2027, 1, 1, tzinfo=zone).utcoffset() == timedelta(hours=9)


@pytest.mark.parametrize("setting", ["", "No/Where", __file__])
def test_invalid_tz_means_utc(setting, monkeypatch):
    monkeypatch.setenv("TZ", setting)
    assert machine_zone() == b""
