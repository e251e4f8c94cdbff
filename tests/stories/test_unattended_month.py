"""The field stations run for a simulated month, with no command from their owner.

The base pays a mock model for each reading. Its budget runs out on storm days, and it is switched
off on weekends. East also sends garbage, and south sometimes boots with an old date.
"""

import json
import os
import random
import signal
import time
from contextlib import contextmanager

import pytest

from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.schedule import operations as schedules
from testnet.clock import ShiftedClock
from testnet.processes import NodeProcess, mesh_journal
from tests.http_server import LoopbackServer, QuietHandler
from tests.obedient_model import obedient_model
from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("night")

HOUR_S = 3_600
DAY_S = 24 * HOUR_S
DAYS = 32  # from a Monday to a Thursday
STORM_DAYS = {1, 10, 15, 22}
OLD_DATES_S = {8: 30 * DAY_S, 19: 50 * 365 * DAY_S}  # how far south is behind, on these days
PROMPTS_PER_DAY = 20
PRICES = 'price_in = "0USD"\nprice_out = "1000USD"\n'  # the model's ten tokens cost one cent
RETENTION = mesh_journal("readings") + 'keep = "7d"\n'
MONITOR = """import json

import akshi


def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS readings (station, level_m)")
    if task.text == "report":
        return json.dumps(akshi.database.query("SELECT * FROM readings").rows)
    floods = []
    for entry in task.entries:
        reading = (entry.tag, float(entry.text))
        if akshi.inference.prompt(entry.text, max_tokens=10).text == "flood":
            floods.append(reading)
        akshi.database.execute("INSERT INTO readings VALUES (?, ?)", *reading)
    if floods:
        akshi.http.fetch("ALARM_URL", method="POST", body=json.dumps(floods))
    return "stored"
"""


@contextmanager
def alarm_service():
    """Yield the service's URL, and the list of alarms that it receives."""
    alarms = []

    class Handler(QuietHandler):
        def do_POST(self):
            alarms.extend(self.read_json())
            self.send_response_only(204)
            self.end_headers()

    with LoopbackServer(Handler) as server:
        yield server.url, alarms


class FieldStations:
    """The four nodes, and a record of what the stations wrote."""

    def __init__(self, directory, model):
        self.base = world.node(
            directory, "base", RETENTION + model.route + PRICES, process=NodeProcess
        )
        self.stations = {
            name: world.node(directory, name, RETENTION, process=NodeProcess)
            for name in ("north", "east", "south")
        }
        self.nodes = [self.base, *self.stations.values()]
        self.clocks = {node.name: ShiftedClock(node.process) for node in self.nodes}
        self.good = []
        self.bad_ids = []
        self.in_transit = set()
        self.during_prompt = None
        self.prompts_today = 0
        self.interruptions = 0
        self.random = random.Random(1)
        model.reply_to = self.classify
        model.handle_error = lambda *_: None  # the base ends before it has read some answers
        self.pass_time(DAY_S - time.time() % DAY_S + 6 * HOUR_S)  # each day starts at 06:00 UTC

    def classify(self, messages):
        self.prompts_today += 1
        if self.during_prompt:
            self.during_prompt()
        return {"content": "flood" if float(messages[-1]["content"]) >= 4 else "normal"}

    def pass_time(self, seconds):
        for clock in self.clocks.values():
            clock.shift(seconds)

    def install(self, alarm_url):
        """Run the only commands of the month that change anything."""
        base = self.base
        terms = ("--allow", "journal:readings", "--until", "60d")
        for name, station in self.stations.items():
            base.must("trust", "add", station.did, "--name", name, *terms)
            station.must("trust", "add", base.did, "--name=base", "--address", base.address, *terms)
        source = base.home.parent / "agent" / "monitor.py"
        source.parent.mkdir()
        source.write_text(MONITOR.replace("ALARM_URL", alarm_url))
        caps = ("database", "inference", "journal:readings", f"http_fetch:private POST {alarm_url}")
        budget = f"--budget={PROMPTS_PER_DAY / 100}USD"
        base.must("agents", "add", str(source), "--labels", budget, *(f"--cap={c}" for c in caps))
        base.must("agents", "labels", "monitor", "--allow", f"POST {alarm_url}")
        consumer = ("--on-journal", "readings", "--entries", "--on-failure", "set-aside")
        base.must("schedule", "add", "monitor", *consumer)

    def append(self, station, text):
        entry = self.stations[station].process.client.append("readings", text, tag=station)
        self.in_transit.add(entry["id"])
        return entry["id"]

    def measure(self, station):
        level_m = self.random.uniform(0, 5)
        self.good.append([station, level_m])
        self.append(station, str(level_m))

    def write_a_day(self, day):
        for _ in range(10 if day in STORM_DAYS else 2):
            for station in self.stations:
                self.measure(station)
            if self.random.random() < 0.4:
                self.bad_ids.append(self.append("east", "sensor fault"))

    def consumer(self):
        return self.base.process.client.call(schedules.list_)[0]

    def entries(self):
        return self.base.process.client.call(journals.read, "readings", limit=1_000)["entries"]

    def has_all_entries(self):
        self.in_transit -= {entry["id"] for entry in self.entries()}
        return not self.in_transit

    def is_done_for_today(self):
        consumer = self.consumer()
        # Yesterday's wait is reported until today's first task has committed.
        has_spent = self.prompts_today >= PROMPTS_PER_DAY - 1
        return consumer.backlog == 0 or (consumer.waits_for == "budget" and has_spent)

    def switch_off(self, signal_number):
        """End the base, in the middle of a prompt if the budget allows one."""
        process = self.base.process

        def end_base():
            os.kill(self.base.pid, signal_number)
            wait_until(lambda: process.has_ended, "end of the base")

        if self.prompts_today < PROMPTS_PER_DAY - 2:
            self.interruptions += 1
            self.during_prompt = end_base
            self.measure("north")
            wait_until(lambda: process.has_ended, "end of the base")
            self.during_prompt = None
        else:
            end_base()

    def live_a_day(self, day):
        """Let 24 hours pass, and return whether the base's budget ran out."""
        weekday = day % 7
        if weekday == 0 and day:
            self.base.start(listen=self.base.address)
        if day in OLD_DATES_S:
            self.stations["south"].process.kill()
            self.clocks["south"].set_error(-OLD_DATES_S[day])
            self.stations["south"].start()
        self.write_a_day(day)
        if day - 1 in OLD_DATES_S:
            self.clocks["south"].set_error(0)
        is_exhausted = False
        if weekday < 5:
            wait_until(self.has_all_entries, f"readings of day {day}")
            wait_until(self.is_done_for_today, f"end of day {day}")
            is_exhausted = self.consumer().backlog > 0
        if weekday == 4:
            self.switch_off(signal.SIGKILL if day % 2 else signal.SIGTERM)
        self.prompts_today = 0
        self.pass_time(DAY_S)
        return is_exhausted


def test_each_good_reading_is_handled_once_and_each_bad_one_is_listed():
    with world.directory() as directory, obedient_model() as model, alarm_service() as service:
        alarm_url, alarms = service
        mesh = FieldStations(directory, model)
        with world.running(*mesh.nodes):
            mesh.install(alarm_url)
            exhausted_days = [day for day in range(DAYS) if mesh.live_a_day(day)]
            stored = json.loads(mesh.base.ask("self/monitor", "report")["text"])
            listed = mesh.base.must("schedule", "aside", "monitor", "--limit=999", "--json").objects
            wait_until(lambda: len(mesh.entries()) < len(stored) / 2, "removal of old entries")
    print(f"{len(stored)} readings for {len(model.requests)} prompts; {len(listed)} set aside")
    print(f"{len(alarms)} alarms; no budget on days {exhausted_days}")
    assert sorted(stored) == sorted(mesh.good)
    assert sorted(alarms) == sorted(reading for reading in mesh.good if reading[1] >= 4)
    assert sorted(entry["id"] for entry in listed) == sorted(mesh.bad_ids)
    assert STORM_DAYS.issubset(exhausted_days)
    assert mesh.interruptions >= 2
    assert len(stored) >= 0.8 * len(model.requests)
