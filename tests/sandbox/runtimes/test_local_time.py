"""Local time in a tier 1 Python agent is what CPython computes on the node's machine."""

import io
import json
import random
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


@pytest.mark.slow("extended")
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


SECONDS = """\
import time
from datetime import UTC, date, datetime
from zoneinfo import ZoneInfo

def answer(task):
    at = int(task.text)
    local = datetime.fromtimestamp(at + 0.75)
    found = [
        local.strftime("%s"), f"{local:%s}", local.strftime(format="%-s"),
        local.astimezone().strftime("%s"), local.astimezone(UTC).strftime("%s"),
        local.astimezone(ZoneInfo("America/Lima")).strftime("%s"),
        time.strftime("%s", time.localtime(at)), time.strftime("%s", time.gmtime(at)),
        time.strftime("%s", tuple(time.localtime(at))),
    ]
    return " ".join([*set(found), local.strftime("%%s"), local.date().strftime("%s")])
"""


@pytest.mark.slow("processes")
async def test_percent_s_is_the_unix_time_of_the_value(python, monkeypatch):
    monkeypatch.setenv("TZ", "Europe/Berlin")
    worker = await python.worker(SECONDS)
    for at in (1_800_028_800, 1_815_000_000, 1_792_888_200, 1_792_891_800):
        local = datetime.fromtimestamp(at, ZoneInfo("Europe/Berlin"))
        midnight = local.replace(hour=0, minute=0, second=0).timestamp()
        found = await python.run(worker, str(at), Host(zone=machine_zone()))
        assert found == f"{at} %s {midnight:.0f}"
    worker.close()


SQL = """\
import json, sqlite3, sqlite3.dbapi2

class Own(sqlite3.Connection):
    pass

def results(calls):
    databases = [
        sqlite3.connect(":memory:"), sqlite3.dbapi2.connect(":memory:"),
        sqlite3.Connection(":memory:"), sqlite3.connect(":memory:", factory=Own),
    ]
    found = [isinstance(database, sqlite3.Connection) for database in databases]
    for number, (name, *arguments) in enumerate(calls):
        query = f"SELECT {name}({','.join('?' * len(arguments))})"
        found.append([name, arguments, *databases[number % 4].execute(query, arguments).fetchone()])
    return found

def answer(task):
    if task.text != "now":
        return json.dumps(results(json.loads(task.text)))
    database = sqlite3.connect(":memory:")
    database.executescript(
        "CREATE TABLE t (a, b DEFAULT (datetime('now', 'localtime')));"
        "CREATE INDEX i ON t (date(a, '+1 day'));"
        "INSERT INTO t (a) VALUES (datetime('now', 'utc'))"
    )
    return " ".join(database.execute("SELECT * FROM t").fetchone())
"""


def sql_calls(count):
    """Generate calls of SQLite's date functions, with the hours that Berlin skips and repeats."""
    dice = random.Random(0)
    values = [
        *(["2027-01-15 16:00:00.125"], ["2027-07-01"], ["2027-03-28 02:30"], ["2027-10-31 02:30"]),
        *(["2027-10-31T00:30Z"], ["2027-10-31 03:30:00+02:00"], ["12:00"], ["never"], [None]),
        *([1_815_000_000.5, "unixepoch"], [1_800_028_800, "auto"], [2_461_421.25]),
    ]
    modifiers = ["localtime", "LocalTime", "utc", "utc", "+6 months", "start of day", "subsec"]
    names = [["date"], ["time"], ["datetime"], ["julianday"], ["unixepoch"], ["strftime", "%s %f"]]
    return [
        [*dice.choice(names), *dice.choice(values), *dice.choices(modifiers, k=dice.randrange(4))]
        for _ in range(count)
    ] + [["date", "2027-07-01", *more] for more in ([None], [1], ["soon", "localtime"])]


@pytest.mark.slow("processes")
async def test_sqlite_converts_local_time_as_on_the_node(python, monkeypatch):
    worker = await python.worker(SQL)
    calls = json.dumps(sql_calls(400))
    for zone in ("UTC", "Europe/Berlin", "Asia/Tokyo"):
        monkeypatch.setenv("TZ", zone)
        program = [sys.executable, "-c", f"{SQL}\nprint(json.dumps(results(json.loads(input()))))"]
        expected = subprocess.run(program, input=calls, capture_output=True, text=True, check=True)
        found = await python.run(worker, calls, Host(zone=machine_zone()))
        assert json.loads(found) == json.loads(expected.stdout)
    host = Host(now_ms=1_800_028_800_000, zone=machine_zone())
    assert await python.run(worker, "now", host) == "2027-01-15 16:00:00 2027-01-16 01:00:00"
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
