"""`akshi_testing` exchanges JSON with an agent, and stores its data as a node would."""

import asyncio
import contextlib
import json
import random
import re
import sys
import threading
import time
from collections import UserDict
from datetime import date
from pathlib import Path

import pytest

from akshi_mesh.authoring import mock_storage
from sandbox.rules.sql import SqlLimits
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

TYPED = """
from __future__ import annotations
import dataclasses, datetime, akshi

@dataclasses.dataclass
class Query:
    day: datetime.date

@akshi.typed
async def answer(query: Query) -> list[datetime.date]:
    return [query.day + datetime.timedelta(1)]
"""


@pytest.fixture
def akshi(guest):  # noqa: F811
    return guest[0]


@pytest.fixture
def testing(guest):  # noqa: F811
    return guest[1]


def texts(entries):
    return [entry.text for entry in entries]


def fault_of(akshi, function, *arguments):
    with pytest.raises(akshi.Fault) as fault:
        function(*arguments)
    return fault.value.code


@pytest.mark.parametrize("name", ["days", "datetime"])
def test_request_converts_values_and_reports_bad_input(testing, tmp_path, name):
    path = tmp_path / f"{name}.py"
    path.write_text(TYPED)
    assert testing.request(str(path), {"day": date(2026, 2, 28)}) == ["2026-03-01"]
    with pytest.raises(testing.Failed, match=r"^day: ") as failure:
        testing.request(str(path), {"day": 3})
    assert failure.value.code == "invalid-input"
    assert testing.ask(str(path), '{"day": "2026-02-28"}') == ""


@pytest.mark.parametrize("data", [None, 0, "", [], {"a": [1.5]}, ["ø" * 300_000]], ids=type)
def test_request_returns_json_of_any_kind_and_size(akshi, testing, data):
    host = testing.host()
    assert testing.request(akshi.agent(lambda task: [{"data": task.data}]), data) == data
    assert host.calls == []


def test_request_refuses_a_result_that_is_not_json(akshi, testing):
    with pytest.raises(ValueError, match="JSON"):
        testing.request(akshi.agent(lambda task: "hello"), 1)


def test_directory_agents_each_get_their_own_modules(testing, tmp_path):
    before = list(sys.path)
    for main in ("agent", "main"):
        folder = tmp_path / main
        folder.mkdir()
        (folder / "own_part.py").write_text(f"NAME = {main!r}")
        (folder / f"{main}.py").write_text("import own_part\nanswer = lambda task: own_part.NAME")
        assert testing.ask(str(folder)) == main
    assert sys.path == before
    with pytest.raises(FileNotFoundError, match=r"agent\.py"):
        testing.ask(str(tmp_path))


def test_mock_agents_answer_only_their_own_targets(akshi, testing):
    def fail(name):
        raise getattr(akshi, name)("no")

    testing.host(agents={"acme/double": lambda number: number * 2, "acme/fail": fail})
    assert fault_of(akshi, akshi.a2a.request, "acme/fail", "BadInput") == "invalid-input"
    assert fault_of(akshi, akshi.a2a.request, "acme/fail", "GiveUp") == "guest-error"
    assert akshi.a2a.request("acme/double", 21) == 42
    assert fault_of(akshi, akshi.a2a.request, "acme/other", 1) == "not-allowed"


@pytest.mark.parametrize("granted", [{}, {"database": True}, {"journal": True}])
def test_host_refuses_what_was_not_asked_for(akshi, testing, granted):
    testing.host(database=True, journal=True)
    host = testing.host(**granted)
    assert fault_of(akshi, akshi.http.fetch, "http://example.com/") == "capability-denied"
    if "database" not in granted:
        assert fault_of(akshi, akshi.database.query, "SELECT 1") == "capability-denied"
    if "journal" not in granted:
        assert fault_of(akshi, akshi.journal.read) == "capability-denied"
        assert fault_of(akshi, akshi.journal.open("log").read) == "capability-denied"
        with pytest.raises(RuntimeError, match="journal=True"):
            host.append("log", "tag", "text")


def test_new_host_is_empty_and_its_handlers_win(akshi, testing):
    testing.host(database=True, journal=True)
    akshi.database.execute("CREATE TABLE t (a)")
    akshi.journal.append("tag", "old")
    testing.host({"journal.append": lambda *_: '{"id": "1"}'}, database=True, journal=True)
    assert akshi.journal.append("tag", "new") == "1"
    assert akshi.journal.read() == ([], None)
    assert fault_of(akshi, akshi.database.query, "SELECT * FROM t") == "invalid"


@pytest.mark.parametrize(
    ("function", "sql", "code"),
    [
        ("query", "SELECT random()", "not-allowed"),
        ("query", "CREATE TABLE t (a)", "not-allowed"),
        ("query", "SELECT 1; SELECT 2", "invalid"),
        ("query", "", "invalid"),
        ("execute", "COMMIT", "not-allowed"),
        ("execute", "PRAGMA user_version = 3", "not-allowed"),
    ],
)
def test_database_has_the_nodes_sql_rules(akshi, testing, function, sql, code):
    testing.host(database=True)
    assert fault_of(akshi, getattr(akshi.database, function), sql) == code


def test_endless_statement_is_stopped(akshi, testing, monkeypatch):
    monkeypatch.setattr(mock_storage, "_LIMITS", SqlLimits(cpu_s=0.2))
    testing.host(database=True)
    sql = "WITH RECURSIVE n(a) AS (SELECT 1 UNION ALL SELECT a FROM n) SELECT max(a) FROM n"
    assert fault_of(akshi, akshi.database.query, sql) == "budget-exceeded"


def test_concurrent_calls_share_the_transaction(akshi, testing):
    async def answer(task):
        insert = akshi.database.execute_async
        await asyncio.gather(*(insert("INSERT INTO t VALUES (?)", b"\xff") for _ in range(20)))
        return "done"

    testing.host(database=True)
    akshi.database.execute("CREATE TABLE t (a)")
    testing.ask(akshi.agent(answer))
    assert akshi.database.query("SELECT a FROM t").rows == [[b"\xff"]] * 20


def test_task_fails_if_sqlite_rolled_back_its_writes(akshi, testing):
    def answer(task):
        akshi.journal.append("tag", "text")
        with contextlib.suppress(akshi.Fault):
            akshi.database.execute("INSERT OR ROLLBACK INTO t VALUES (1), (1)")
        return "done"

    testing.host(database=True, journal=True)
    akshi.database.execute("CREATE TABLE t (a UNIQUE)")
    with pytest.raises(testing.Failed, match="changes were lost"):
        testing.ask(akshi.agent(answer))
    assert akshi.journal.read() == ([], None)
    assert akshi.database.execute("INSERT INTO t VALUES (1)").changes == 1


def test_each_entry_is_stored_once_however_tasks_fail(akshi, testing):
    failures = {"give up": akshi.GiveUp, "bad input": akshi.BadInput, "bug": KeyError}

    def answer(task):
        for entry in task.entries:
            akshi.database.execute("INSERT INTO t VALUES (?)", entry.text)
            akshi.journal.append("copy", entry.text)
            akshi.journal.open("log").append("copy", entry.text)  # never delivered to this agent
        if task.text:
            raise failures[task.text]("failed")
        return "done"

    host = testing.host(database=True, journal=True)
    akshi.database.execute("CREATE TABLE t (a)")
    chance = random.Random(1)
    sent, stored = [], []
    for number in range(25):
        sent.append(f"{number}\n🌊")
        host.append("log", "new", sent[-1])
        failure = chance.choice(["", "", *failures])
        with pytest.raises((testing.Failed, KeyError)) if failure else contextlib.nullcontext():
            testing.ask(akshi.agent(answer), failure, entries_of="log")
            stored = list(sent)
        assert [text for [text] in akshi.database.query("SELECT a FROM t").rows] == stored
        assert texts(akshi.journal.read()[0]) == stored
        assert len(akshi.journal.open("log").read()[0]) == len(sent) + len(stored)


def test_task_that_ignores_its_entries_fails(akshi, testing):
    entry_id = testing.host(journal=True).append("log", "a", "b", author="did:key:zN", at_ms=0)
    with pytest.raises(testing.Failed, match="without reading") as failure:
        testing.ask(akshi.agent(lambda task: "done"), entries_of="log")
    assert failure.value.code == "guest-error"
    reader = akshi.agent(lambda task: repr(task.entries))
    assert testing.ask(reader) == "[]"
    expected = akshi.Entry(entry_id, "a", "b", "did:key:zN", "did:key:zN", 0, None)
    assert testing.ask(reader, entries_of="log") == repr([expected])


def test_journal_pages_searches_and_shows_staged_entries_last(akshi, testing):
    def answer(task):
        log = akshi.journal.open("log")
        log.append("river/north", "staged water")
        first, after = log.read(limit=3)
        assert texts(first) == ["low water", "High water", "calm"]
        [staged], end = log.read(after)
        assert (staged.author, staged.originator, end) == (None, task.sender, None)
        assert texts(log.latest("river/*").values()) == ["High water"]
        assert texts(log.find("high water")) == ["High water", "low water"]
        assert (
            texts(akshi.journal.search("water"))
            == texts(akshi.journal.find("own"))
            == ["own water"]
        )
        return "done"

    host = testing.host(journal=True)
    host.append("log", "river/north", "High water", at_ms=2)
    host.append("log", "river/north", "low water", at_ms=1)
    host.append("log", "sea", "calm", at_ms=3)
    akshi.journal.append("tag", "own water")
    assert testing.ask(akshi.agent(answer)) == "done"


def test_journal_has_the_nodes_limits(akshi, testing):
    testing.host(journal=True)
    for journal in (akshi.journal, akshi.journal.open("log")):
        assert fault_of(akshi, journal.append, "t" * 65, "") == "invalid"
        assert fault_of(akshi, journal.append, "t", "x" * 20_000) == "invalid"
        assert fault_of(akshi, journal.read, "", 0) == "invalid"
        assert fault_of(akshi, journal.read, "nowhere") == "invalid"
    assert fault_of(akshi, akshi.journal.open("a b").read) == "invalid"


def test_request_converts_the_result_to_the_given_type(testing, tmp_path):
    path = tmp_path / "days.py"
    path.write_text(TYPED)
    result = testing.request(str(path), {"day": "2026-02-28"}, returns=list[date])
    assert result == [date(2026, 3, 1)]


def test_sql_parameter_of_another_type_names_the_supported_ones(akshi, testing):
    testing.host(database=True)
    with pytest.raises(TypeError, match="expected None, a number, str or bytes"):
        akshi.database.query("SELECT ?", date(2026, 3, 1))


def test_documented_migration_runs_each_step_once(akshi, testing):
    page = (Path(__file__).parents[2] / "docs/reference/capabilities/database.md").read_text()
    scope = {"akshi": akshi}
    exec(re.search(r"```python\n(STEPS.*?)```", page, re.S)[1], scope)
    testing.host(database=True)
    akshi.database.execute(scope["STEPS"][0])
    scope["migrate"]()
    scope["migrate"]()
    assert akshi.database.query("SELECT count(note) FROM orders").rows == [[0]]


@pytest.mark.parametrize("size", [0, 300_000])
def test_files_are_attached(akshi, testing, tmp_path, size):
    (path := tmp_path / "a.png").write_bytes(bytes(size))

    def answer(task):
        (file,) = task.files
        assert not file.get("raw"), "a large file must be a blob to fit through a jail"
        assert (file["filename"], file["mediaType"]) == ("a.png", "image/png")
        return str(len(akshi.files.read(file)))

    assert testing.request(akshi.agent(answer), None, files=[path]) == size
    assert testing.ask(akshi.agent(answer), files=str(path)) == str(size)


def test_consumer_gets_erasures_in_place_of_entries(testing, akshi):
    testing.host(journal=True).append("log", "new", "text")
    agent = akshi.agent(lambda task: str([task.entries, task.erasures]))
    assert testing.ask(agent, entries_of="log", erasures=["ab:1"]) == "[[], ['ab:1']]"


@pytest.mark.usefixtures("guest")
def test_rejection_has_its_own_code_in_the_mock_host():
    import akshi
    import akshi_testing

    def supplier(_order):
        raise akshi.Rejected("sold out")

    def answer(_task):
        with pytest.raises(akshi.Fault) as refused:
            akshi.a2a.request("supplier/orders", {})
        raise akshi.Rejected(refused.value.code)

    akshi_testing.host(agents={"supplier/orders": supplier})
    with pytest.raises(akshi_testing.Failed) as failed:
        akshi_testing.ask(akshi.agent(answer))
    assert (failed.value.code, str(failed.value)) == ("rejected", "rejected")


@pytest.mark.usefixtures("guest")
def test_doubt_wins_over_the_rejection_of_a_request():
    import akshi
    import akshi_testing

    status = {"state": "TASK_STATE_FAILED"}
    task = {"id": "1", "status": status, "metadata": {"code": "rejected", "inDoubt": True}}
    akshi_testing.host({"a2a.send": lambda *_: "1", "a2a.wait": lambda *_: json.dumps(task)})
    with pytest.raises(akshi.Fault) as refused:
        akshi.a2a.request("supplier/orders", {})
    assert refused.value.code == "unknown"


@pytest.mark.usefixtures("guest")
def test_task_runs_again_after_each_decision_without_repeating_an_effect():
    import akshi
    import akshi_testing

    runs = []
    posts = []

    def answer(_task):
        runs.append(1)
        akshi.http.fetch("https://a.example/reserve", method="POST")
        akshi.journal.append("order", "PO-1")
        akshi.approval("first", data={"due": date(2030, 1, 2)})
        with contextlib.suppress(akshi.NotApproved):
            akshi.approval("second")
            return "both"
        return "one"

    def fetch(request):
        posts.append(request)
        return json.dumps({"status": 200, "headers": {}, "url": "", "body": ""})

    host = akshi_testing.host(
        {"http-fetch.fetch": fetch}, journal=True, approves=lambda summary, _: summary == "first"
    )
    assert akshi_testing.ask(akshi.agent(answer)) == "one"
    assert host.decisions == [("first", {"due": "2030-01-02"}), ("second", None)]
    assert (len(runs), len(posts), len(akshi.journal.read()[0])) == (3, 1, 1)


@pytest.mark.usefixtures("guest")
@pytest.mark.parametrize(
    ("approves", "varies", "code"),
    [(False, False, "rejected"), (True, True, "nondeterministic"), (None, False, "guest-error")],
)
def test_decision_fails_a_task_in_the_mock_host(approves, varies, code):
    import akshi
    import akshi_testing

    async def answer(_task):
        summary = f"order {random.random() if varies else 1}"
        await asyncio.gather(akshi.approval_async(summary), akshi.approval_async("other"))
        return "booked"

    akshi_testing.host(approves=approves)
    with pytest.raises(akshi_testing.Failed) as failed:
        akshi_testing.ask(akshi.agent(answer))
    assert failed.value.code == code


@pytest.mark.usefixtures("guest")
def test_denial_waits_for_a_slow_sibling_to_repeat_its_decision():
    import akshi
    import akshi_testing

    class Slow(UserDict):
        def __iter__(self):
            until_s = time.monotonic() + 0.03
            while time.monotonic() < until_s:
                pass
            return super().__iter__()

    runs = []

    async def answer(_task):
        runs.append(None)
        data = {} if len(runs) == 1 else Slow()
        await asyncio.gather(akshi.approval_async("a"), akshi.approval_async("b", data=data))

    both_asked = threading.Barrier(2)
    akshi_testing.host(approves=lambda *_: both_asked.wait(10) is None)
    with pytest.raises(akshi_testing.Failed) as failed:
        akshi_testing.ask(akshi.agent(answer))
    assert failed.value.code == "rejected"
