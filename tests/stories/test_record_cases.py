"""One table of cases against every interface of a real node, and what only agents and clients do.

`tests/sandbox/test_typed_queries.py` runs the same table against the mock host.
"""

import asyncio
import json
import logging
import secrets
import warnings
from dataclasses import dataclass
from decimal import Decimal
from types import SimpleNamespace
from uuid import uuid4

import pytest

import akshi_mesh.client as api
from akshi_mesh.client import (
    Add,
    BadRequest,
    InvalidRecord,
    NoNode,
    NotCompleted,
    RecordConflict,
    notices,
)
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.features.records import operations
from tests import generated_queries, record_cases, record_command_driver
from tests.promises import world
from tests.promises.world import wait_until
from tests.record_cases import CASES, TYPED
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import Tier, out_of, wait_question

pytestmark = [
    pytest.mark.slow("extended"),
    needs_jail,
    pytest.mark.filterwarnings("ignore:journal '"),
]

SECRET = "q7Zk2VxN9-fLp4RtB8wYc-3HjM6sDg1AeU5"
SOURCE = """
import akshi

def answer(task):
    names = {"__name__": __name__, "akshi": akshi, "task": task}
    exec(task.parts[0]["text"], names)
    return {"out": names.get("out")}
"""
AGENT = """
[[agents]]
name = "{name}"
source = "{source}"
tier = {tier}
limits.memory_mb = 256
journals = {{ allowed = {journals}, writable = {journals} }}
"""
SPARE_JOURNALS = 38  # for agents, which must be granted each journal by its name


@pytest.fixture(scope="module")
def unused():
    return [f"j{number}" for number in range(SPARE_JOURNALS + 4 * len(CASES))]


@pytest.fixture(scope="module")
def node(unused):
    with world.directory() as directory:
        source = directory / "clerk.py"
        source.write_text(SOURCE)
        config = "".join(f'[[journals]]\nname = "{name}"\n' for name in [*unused, "closed"])
        for name, tier in ("plain1", 1), ("plain2", 2), ("strict2", 2):
            config += AGENT.format(name=name, tier=tier, source=source, journals=json.dumps(unused))
        node = world.node(directory, "base", config + "approval.journal = true\n")
        with world.running(node):
            yield node


@pytest.fixture
def journal(node, unused):
    return unused.pop()


@pytest.fixture
def records(node):
    return node.process.client.records(f"j{uuid4().hex[:12]}")


@pytest.fixture
def tier(node, request):
    return Tier(getattr(request, "param", 2), node, SimpleNamespace(server_port=0), None)


def through_http(node, journal, step, notes=None):
    def call(*arguments, **named):
        answer = node.process.client.call(*arguments, **named)
        if notes is not None:
            notes.extend(note["text"] for note in answer.get("notes", ()))
        return answer

    options = {key: value for key, value in step.items() if key not in ("verb", "id")}
    try:
        match step["verb"]:
            case "update":
                return sorted(call(operations.update, journal, step["id"], **options)["fields"])
            case "get":
                return call(operations.get, journal, step["id"])["record"]["value"]
            case "delete":
                return call(operations.delete, journal, step["id"]) and None
            case "find":
                return [info["id"] for info in call(operations.find, journal, **options)["records"]]
            case "count":
                return call(operations.count, journal, **options)["count"]
            case _:
                return call(operations.sum_, journal, **options)["sum"]
    except BadRequest as refusal:
        return {"refused": refusal.reason if isinstance(refusal, RecordConflict) else "invalid"}


class Awaiting:
    """Gives the methods of `AsyncRecords` the blocking form in which the cases call them."""

    def __init__(self, runner, records):
        self._runner = runner
        self._records = records

    def __getattr__(self, name):
        method = getattr(self._records, name)
        return lambda *arguments, **named: self._runner.run(method(*arguments, **named))


@pytest.fixture(params=["blocking", "async"])
def open_records(node, records, request):
    """A function that returns a new journal's records, with a class or None."""
    if request.param == "blocking":
        yield lambda cls: node.process.client.records(records.journal, cls)
        return

    async def connected():
        return await api.connect(home=node.home).__aenter__()

    with asyncio.Runner() as runner:
        client = runner.run(connected())
        yield lambda cls: Awaiting(runner, client.records(records.journal, cls))
        client.close()


@pytest.mark.parametrize("case", CASES)
def test_http_api(node, records, case):
    steps = record_cases.steps_of(case)
    record_cases.check(case, [through_http(node, records.journal, step) for step in steps])


@pytest.mark.parametrize("case", CASES)
def test_command_line(node, records, case):
    steps = json.loads(json.dumps(record_cases.steps_of(case)))
    results = [record_command_driver.run_step(node, records.journal, step) for step in steps]
    record_cases.check(case, results)


@pytest.mark.parametrize("case", CASES)
def test_clients(open_records, case):
    names = {}
    exec(record_cases.RUNNER, names)
    results = names["run"](api, open_records(None), json.dumps(record_cases.steps_of(case)))
    record_cases.check(case, json.loads(results))


@pytest.mark.parametrize("is_staged", [False, True])
@pytest.mark.parametrize("tier", [1, 2], indirect=True)
@pytest.mark.parametrize("case", CASES)
def test_agents(tier, journal, case, is_staged):
    results = []
    for steps in record_cases.in_tasks(record_cases.steps_of(case), is_staged=is_staged):
        results += json.loads(tier.run(record_cases.agent_code(journal, steps)))
    record_cases.check(case, results)


@pytest.mark.parametrize("run", [through_http, record_command_driver.run_step])
def test_generated_ranges_through_the_api_and_commands(node, records, run):
    notes = []
    results = [run(node, records.journal, step, notes) for step in generated_queries.STEPS]
    generated_queries.check(results, "\n".join(notes))


def test_generated_ranges_in_clients(open_records):
    names = {}
    exec(record_cases.RUNNER, names)
    with warnings.catch_warnings(record=True, action="always") as caught:
        results = names["run"](api, open_records(None), json.dumps(generated_queries.STEPS))
    generated_queries.check(json.loads(results), "\n".join(str(note.message) for note in caught))


@pytest.mark.parametrize("is_staged", [False, True])
@pytest.mark.parametrize("tier", [1, 2], indirect=True)
def test_generated_ranges_in_agents(tier, journal, is_staged):
    def log():
        return tier.node.must("agents", "logs", f"plain{tier.number}").out

    before = log()
    results = []
    for steps in record_cases.in_tasks(generated_queries.STEPS, is_staged=is_staged):
        results += json.loads(tier.run(record_cases.agent_code(journal, steps)))
    after = log()
    generated_queries.check(results, after[after.index(before) + len(before) :])


@pytest.mark.parametrize("program", TYPED)
def test_typed_clients(open_records, program):
    exec(TYPED[program], {"__name__": __name__, "api": api, "records": open_records})


@pytest.mark.parametrize("tier", [1, 2], indirect=True)
@pytest.mark.parametrize("program", TYPED)
def test_typed_agents(tier, journal, program):
    tier.run(record_cases.typed_agent_code(journal, program))


@dataclass
class Crate:
    qty: int
    name: str


def test_typed_total_says_how_many_of_its_records_find_skips(open_records, monkeypatch):
    logged = []
    monkeypatch.setattr(logging.getLogger(notices.LOGGER), "filters", [logged.append])
    monkeypatch.setattr(operations, "PAGE_MAX", 2)
    plain, crates = open_records(None), open_records(Crate)
    plain.update_many({f"r{n}": {"qty": n, "name": "a" if n % 4 else None} for n in range(5)})
    with pytest.warns(RuntimeWarning, match="skips 2 of the 5"):
        assert crates.count() == 5
    with pytest.warns(RuntimeWarning, match="skips 1 of the 4"):
        assert crates.sum("qty", ("qty", ">", 0)) == 10
    assert (crates.count(("name", "==", "a")), plain.count(), logged) == (3, 5, [])
    monkeypatch.setattr("akshi_mesh.client.records.CHECKED_MAX", 4)
    assert crates.count() == 5
    assert "5 matching records are too many" in logged[0].getMessage()


@pytest.mark.parametrize("tier", [1, 2], indirect=True)
def test_agent_log_says_how_many_records_of_a_total_find_skips(tier, journal):
    tier.run(record_cases.typed_agent_code(journal, "pages"))
    assert "skips 1 of the 128" in tier.node.must("agents", "logs", f"plain{tier.number}").out


@pytest.mark.parametrize("is_batch", [False, True])
def test_addition_counts_once_although_its_response_is_lost(records, monkeypatch, is_batch):
    records.update("a", {"qty": 10})
    losses = [NoNode("the connection was reset")]

    async def call_once(sender, operation, passed, real=RequestSender._call_once):
        result = await real(sender, operation, passed)
        if losses:
            raise losses.pop()
        return result

    monkeypatch.setattr(RequestSender, "_call_once", call_once)
    for _ in range(2):  # two calls are two loans
        if is_batch:
            records.update_many({"a": {"qty": Add(-1)}, "loan": {"to": "Ann"}})
        else:
            records.update("a", {"qty": Add(-1)})
    assert (records.get("a").value, losses) == ({"qty": 8}, [])


def test_repeated_withdrawal_of_the_last_item_is_not_refused(node, records):
    @dataclass
    class Item:
        qty: int

        def __post_init__(self):
            if self.qty < 0:
                raise ValueError("qty is negative")

    items = node.process.client.records(records.journal, Item)
    with pytest.raises(InvalidRecord, match="negative"):
        items.update("a", {"qty": Add(-1)}, idempotency_key="last")
    items.update("a", {"qty": 1})
    writes = [items.update("a", {"qty": Add(-1)}, idempotency_key="last") for _ in range(2)]
    assert [write.is_repeat for write in writes] == [False, True]
    with pytest.raises(InvalidRecord, match="negative"):
        items.update("a", {"qty": Add(-1)}, idempotency_key="next")
    with pytest.raises(BadRequest, match="different content"):
        items.update("a", {"qty": Add(-2)}, idempotency_key="last")
    items.update("a", {"qty": Add(Decimal(5))}, idempotency_key="next")
    assert (items.get("a").value.qty, len(items.history("a"))) == (5, 3)


def test_page_is_filled_although_the_node_sends_it_in_parts(records):
    notes = {f"r{number:02}": {"note": "x" * 12_000} for number in range(31)}
    records.update_many(notes, atomic=False)
    page = records.find(limit=30)
    assert [record.id for record in page + records.find(after=page.after)] == list(notes)
    assert len(page) == 30
    records.update("r00", {"note": "new"})
    assert [change.id for change in records.watch(after=page.position, wait=False)] == ["r00"]


def test_erase_many_joins_the_reports_of_its_calls(records, monkeypatch):
    monkeypatch.setattr(operations, "ERASURES_MAX", 2)
    ids = [uuid4(), "b", "c"]
    records.update_many({record_id: {"n": 1} for record_id in [*ids, "kept"]})
    report = records.erase_many(iter([*ids, "b"]))
    assert (report["ids"], report["erased"]) == (list(map(str, ids)), 3)
    assert [record.id for record in records.find()] == ["kept"]
    assert records.erase_many([])["erased"] == 0
    with pytest.raises(TypeError, match="list of IDs"):
        records.erase_many("kept")


def waiting(tier, code):
    task = tier.send(f"{code}\ntask.ask('go?')")
    wait_question(task, "go?")
    return task


def test_approval_shows_the_operation(tier, journal):
    code = f"akshi.records({journal!r}).update('a', {{'qty': akshi.Add(-2)}}, replace=True)"
    task = tier.send(code, "strict")
    wait_until(tier.pending_approvals, "the request")
    (request,) = tier.pending_approvals()
    shown = json.loads(json.loads(request["request"])[2])
    assert shown == {"a": {"_apply": {"qty": {"add": -2}}, "_replace": True}}
    tier.decide("approve")
    out_of(task)


@pytest.mark.parametrize("tier", [1], indirect=True)  # tier 2 would run too few tasks at once
def test_erasure_cancels_the_tasks_whose_queries_used_the_record(tier, journal):
    owned = tier.client.records(journal)
    owned.update_many({"erased": {"n": 1}, "kept": {"n": 2}})
    start = f"items = akshi.records({journal!r}); out = "
    tasks = [waiting(tier, start + f"items.{read}") for read in ("find()", "count()", "sum('n')")]
    other = waiting(tier, start + "len(items.find(('n', '>', 1)))")
    tier.client.records("closed").update("elsewhere", {"n": 1})
    tier.client.records("closed").erase("elsewhere")
    assert not any(task.info()["final"] for task in tasks)
    owned.erase("erased")
    for task in tasks:
        with pytest.raises(NotCompleted, match="erased"):
            out_of(task)
    other.reply("go")
    assert out_of(other) == 1


@pytest.mark.parametrize("tier", [1], indirect=True)
def test_erasure_of_an_addition_cancels_the_tasks_that_read_its_total(tier, journal):
    owned = tier.client.records(journal)
    writes = {name: [owned.update(name, {"n": Add(n)}) for n in (1, 2, 4)] for name in "ab"}
    start = f"items = akshi.records({journal!r}); out = "
    reads = ("get('a').value", "find()[0].value", "list()[0].value")
    tasks = [waiting(tier, start + f"items.{read}") for read in reads]
    other = waiting(tier, start + "items.get('b').value")
    tier.node.must("journal", "erase", journal, writes["a"][1].places[0], "--yes")
    assert all(task.info()["final"] for task in tasks)
    other.reply("go")
    assert out_of(other) == {"n": 7}


@pytest.mark.job("stories")
def test_agent_neither_finds_nor_adds_a_secret_nor_queries_other_journals(tier, journal):
    tier.client.records(journal).update("a", {"key": SECRET})
    options = ("--endpoint", "a.example", "--agent", "plain2", "--key", "file")
    assert tier.node.type("secrets", "set", "KEY", *options, stdin=SECRET.encode()).code == 0
    out = tier.run(f"""
        keys = akshi.records({journal!r})
        out = [keys.count(("key", "prefix", "q7Z"))]
        keys.update("a", {{"n": akshi.Add(1)}})
        out += [keys.count(("key", "prefix", "q7Z")), keys.find()[0].value["key"]]
        secret = {SECRET[::-1]!r}[::-1]
        leak = lambda: keys.update("b", {{"tags": akshi.Include(secret)}})
        for call in leak, akshi.records("closed").count:
            try:
                call()
            except akshi.Fault as fault:
                out.append(fault.code)
    """)
    assert out == [0, 0, "[redacted]", "not-allowed", "not-allowed"]


def test_task_replays_its_queries_and_adds_once_after_a_kill(tier, journal):
    owned = tier.client.records(journal)
    rows = {f"r{number:03}": {"qty": 1, "note": secrets.token_hex(500)} for number in range(150)}
    owned.update_many(rows)
    task = tier.send(f"""
        items = akshi.records({journal!r})
        page = items.find(limit=100)
        before = items.sum("qty")
        items.update("r000", {{"qty": akshi.Add(5)}})
        task.ask("go?")
        out = [before, items.sum("qty"), len(items.find(limit=100, after=page.after))]
    """)
    wait_question(task, "go?")
    owned.update("r000", {"qty": Add(10)})
    process = tier.node.process
    process.kill()
    process.launch(listen=process.address)
    process.wait_ready()
    tier.node.wait_agents_ready()
    task = tier.client.task(task.id)
    task.reply("go")
    assert out_of(task) == [150, 165, 50]
    assert tier.client.records(journal).get("r000").value["qty"] == 16
