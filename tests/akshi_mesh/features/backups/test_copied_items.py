"""Reading the facts and schedules of a copy that is old, damaged or forged."""

import random
from contextlib import closing, suppress
from dataclasses import replace

import pytest

from akshi_mesh.commands.backups.copied_items import ROW_BYTES_MAX, read_items
from akshi_mesh.errors import UsageError
from akshi_mesh.features.memory.operations import CopiedFact
from akshi_mesh.features.schedule import rows
from akshi_mesh.features.schedule.adding import parse_copied
from akshi_mesh.features.schedule.operations import CopiedSchedule
from akshi_mesh.features.schedule.times import parse_repeating
from akshi_mesh.process.home import Home
from identity.errors import NewerFormat
from sandbox.errors import MalformedInput
from sync.storage.database import MEMORY, Database
from sync.tasks.device_context import DeviceContext

KEY = bytes(range(32))
FACTS = "CREATE TABLE memory_facts (agent, principal, text, at_ms, is_private)"
JOB = CopiedSchedule(
    name="a",
    kind="run",
    rule="every 1h",
    timezone="",
    text="read https://a.example",
    conversation="",
    creator=KEY,
    is_by_agent=True,
    is_silent=False,
    label="[[], []]",
    scope=None,
    due_ms=1,
    typed_urls=None,
    has_baseline=None,
)


def copy_with(path, *statements):
    copy = Home(path)
    Database.open(str(copy.database_path), schemas=statements).close()
    return copy


def parse(**changes):
    return parse_copied(replace(JOB, **changes), "assistant", KEY, DeviceContext(KEY, "a"))


def test_older_table_is_read_and_malformed_rows_are_counted(tmp_path):
    values = (
        "('a', 'p', 'good', 1, 1), ('a', 'p', x'00', 1, 1), ('a; b', 'p', 'name', 1, 1),"
        f" ('a', 'p', hex(zeroblob({ROW_BYTES_MAX})), 1, 1)"
    )
    found = read_items(copy_with(tmp_path, FACTS, f"INSERT INTO memory_facts VALUES {values}"))
    assert found.items == [("a", CopiedFact("p", "good", 1, is_private=True))]
    assert found.malformed == 3


def test_view_is_not_evaluated(tmp_path):
    view = "CREATE VIEW memory_facts (agent, principal, text, at_ms, is_private) AS SELECT "
    assert not read_items(copy_with(tmp_path, f"{view} 'a', 'p', 'text', 1, 1")).items


def test_damaged_files_yield_items_or_a_usage_error(tmp_path):
    draw = random.Random(1)
    copy = copy_with(tmp_path, FACTS, "INSERT INTO memory_facts VALUES ('a', 'p', 't', 1, 1)")
    whole = copy.database_path.read_bytes()
    configs = (b"\xff", b"agents = 1", b"agents = [1, {schedules = 2}]", b"a = " + b"[" * 5_000)
    for _ in range(100):
        damaged = bytearray(whole[: draw.choice((len(whole), draw.randrange(len(whole))))])
        damaged[(at := draw.randrange(draw.choice((100, len(whole))))) : at + 1] = draw.randbytes(1)
        copy.database_path.write_bytes(damaged)
        copy.config_path.write_bytes(draw.choice(configs))
        with suppress(UsageError, NewerFormat):
            read_items(copy)


def test_job_keeps_only_the_urls_that_its_text_shows():
    urls = "https://a.example https://hidden.example"
    assert parse(typed_urls=urls).typed_urls == "https://a.example"


def test_job_drops_a_url_that_is_only_the_start_of_one_in_its_text():
    job = parse(text="read https://a.example.org.", typed_urls="https://a.example")
    assert job.typed_urls == ""


@pytest.mark.parametrize("label", [None, "", "[]", '["", ""]', "[[1], []]", "[" * 5_000])
def test_malformed_label_becomes_unknown(label):
    assert parse(label=label).label is None


@pytest.mark.parametrize(
    "rule", ["cron 0 7 * * monday", "cron @DAILY", "every 1h until 2030-01-01T09:00+00:00"]
)
def test_rule_that_no_node_stores_is_refused(rule):
    with pytest.raises(MalformedInput):
        parse(rule=rule)


def test_any_schedule_is_refused_or_can_be_stored_and_computed():
    draw = random.Random(1)
    starts = ("once", "every 1h", "every 0h", "cron 0 7 * * *", "cron x", "cron 0 0 31 2 *", "")
    starts += tuple(f"every {n}{unit}" for n in (0, 2, 10**30) for unit in ("d", "mo", "x"))
    times = ("2027-01-01T09:00", "0001-01-01T00:00", "9999-12-31T23:59", "2027-01-01T09:00Z", "x")
    accepted = 0
    with closing(Database.open(MEMORY, schemas=rows.SCHEMA[:1])) as database:
        for number in range(2_000):
            rule = draw.choice(starts)
            for word in draw.sample(("from", "until"), draw.randrange(3)):
                rule += f" {word} {draw.choice(times)}"
            try:
                schedule = parse(
                    name=f"n{number}",
                    kind=draw.choice(("remind", "run")),
                    rule=rule,
                    due_ms=draw.choice((None, 0, 1_800_000_000_000, -1, 2**62)),
                    timezone=draw.choice(("", "Asia/Tokyo", "../../etc/passwd")),
                    scope=draw.choice((None, None, draw.randbytes(4))),
                )
            except MalformedInput:
                continue
            (stored,) = rows.select(database, "number = ?", rows.insert(database, schedule))
            stored.after(1_800_000_000_000)
            assert bool(stored.held) == (stored.kind == "run")
            accepted += 1
    assert accepted > 20


def test_paused_one_time_reminder_gets_its_due_time_when_it_resumes():
    assert parse(kind="remind", rule="once", due_ms=None).due_ms is None


@pytest.mark.parametrize("interval", ["0h", "2x"])
def test_invalid_interval_is_refused_even_if_its_start_is_out_of_range(interval):
    with pytest.raises(MalformedInput):
        parse_repeating(f"every {interval} from 0001-01-01T00:00")
