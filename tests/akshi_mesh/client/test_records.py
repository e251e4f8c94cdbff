"""Records in both Python clients and on the command line, against a real node."""

import asyncio
import json
import pickle
import random
import shlex
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import date
from uuid import uuid4

import pydantic
import pytest
import trio

from akshi_mesh.client import (
    Add,
    InvalidRecord,
    NoNode,
    PartlyWritten,
    RecordConflict,
    UsageError,
    connect,
)
from akshi_mesh.client.record_streams import report
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.commands.records.inputs import parse_fields
from akshi_mesh.features.records.operations import PAGE_MAX, UPDATES_MAX
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@dataclass
class Order:
    customer: str
    status: str = "open"
    due: date | None = None
    hours: float = 0.0
    priority: int | None = 5


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        node = world.node(directory, "office")
        with world.running(node):
            yield node


@pytest.fixture
def plain(node):
    return node.process.client.records(f"j{uuid4().hex[:12]}")


@pytest.fixture
def orders(node, plain):
    return node.process.client.records(plain.journal, Order)


@pytest.fixture
def command(node, plain):
    return lambda verb, *words, **stdin: node.type("records", verb, plain.journal, *words, **stdin)


def values(records):
    return {record.id: record.value for record in records.list()}


def test_validated_field_is_found_with_and_without_store_validated(node, plain):
    class Person(pydantic.BaseModel):
        email: str
        lowercase = pydantic.field_validator("email")(lambda email: email.lower())

    people = node.process.client.records(plain.journal, Person, store_validated=False)
    validated = node.process.client.records(plain.journal, Person, store_validated=True)
    people.update("1", {"email": "Ann@X.org"})
    validated.update_many({"2": {"email": "ANN@X.org"}})
    assert values(plain) == {"1": {"email": "Ann@X.org"}, "2": {"email": "ann@x.org"}}
    assert [record.id for record in people.list(where={"email": "ann@x.org"})] == ["1", "2"]
    validated.update("1", validated.get("1").value, force=True)
    assert [record.id for record in validated.list(where={"email": "Ann@X.org"})] == ["1", "2"]


def test_retry_is_a_repeat_although_a_validator_derives_a_field(node, plain):
    @dataclass
    class Line:
        qty: int
        cents: int = 0

        def __post_init__(self):
            self.cents = 250 * self.qty

    lines = node.process.client.records(plain.journal, Line)
    assert not lines.update("1", {"qty": 2}, idempotency_key=plain.journal).is_repeat
    assert lines.update("1", {"qty": 2}, idempotency_key=plain.journal).is_repeat
    assert values(plain) == {"1": {"qty": 2, "cents": 500}}


def test_counter_beyond_its_limit_is_marked_in_every_read(node, plain):
    class Item(pydantic.BaseModel):
        qty: int = pydantic.Field(ge=0)

    plain.update("1", {"qty": Add(-2)})
    items = node.process.client.records(plain.journal, Item)
    item = items.get("1")
    assert (item.value.qty, "qty" in item.misfit) == (items.sum("qty"), True)
    watched = [change.record for change in items.watch(wait=False)]
    assert items.find() == items.list() == watched == [item]
    items.update("1", {"qty": Add(2)})
    assert not items.get("1").misfit


def test_typed_form_writes_only_its_edits(plain, orders):
    shown = plain.update("1", {"customer": "a\nb", "hours": 3, "unknown": 1})
    plain.update("1", {"hours": 4})
    form = {"customer": "a\r\nb", "status": "open", "due": "2027-01-31", "hours": "3"}
    assert orders.update("1", form, version=shown.version).fields == ["due"]
    assert orders.get("1").value == Order("a\nb", due=date(2027, 1, 31), hours=4)
    assert plain.get("1").value["unknown"] == 1
    assert orders.history("1")[-1].values == {"due": date(2027, 1, 31)}
    with pytest.raises(RecordConflict) as refused:
        orders.update("1", {"hours": "5"}, version=shown.version)
    assert list(pickle.loads(pickle.dumps(refused.value)).fields) == ["hours"]


def test_field_that_shows_its_default_can_be_cleared(orders):
    orders.update("1", {"customer": "a"})
    assert orders.update("1", {"priority": "", "due": ""}).fields == ["priority"]
    assert orders.get("1").value.priority is None


def test_only_a_new_record_needs_the_required_fields(orders):
    with pytest.raises(InvalidRecord, match="customer"):
        orders.update("1", {"hours": 1})
    orders.update("1", Order("a"))
    orders.delete("1")
    with pytest.raises(RecordConflict):
        orders.update("1", {"hours": 1})
    orders.update("1", {"hours": 1}, force=True)
    assert values(orders) == {"1": Order("a", hours=1)}


def test_wrong_arguments_say_what_is_expected(plain, command):
    with pytest.raises(TypeError, match="dict"):
        plain.update_many([{"id": "1"}])
    with pytest.raises(UsageError, match="limit"):
        plain.list(limit=-1)
    assert ":=" in command("list", "--where", "n=3").err


def test_typed_retry_is_recognized_after_its_version_was_erased(node, orders):
    first = orders.update("1", Order("a"))
    form = {"customer": "a", "hours": "2"}
    write = orders.update("1", form, version=first.version, idempotency_key="k")
    node.process.client.erase(orders.journal, *first.places)
    retry = orders.update("1", form, version=first.version, idempotency_key="k")
    assert (retry.is_repeat, retry.places) == (True, write.places)
    with pytest.raises(RecordConflict):
        orders.update("1", form, version=first.version, idempotency_key="other")


def test_typed_retry_outlives_a_failed_read_and_an_erased_record(node, plain, monkeypatch):
    send = RequestSender.open

    async def fail_once(*_):
        monkeypatch.setattr(RequestSender, "open", send)
        raise NoNode("the node is restarting")

    with connect(home=node.home) as client:
        orders = client.records(plain.journal, Order)
        orders.update("1", Order("a"))
        monkeypatch.setattr(RequestSender, "open", fail_once)
        assert orders.update("1", {"hours": "2"}, idempotency_key="k").fields == ["hours"]
        orders.erase("1")
        assert orders.update("1", {"hours": "2"}, idempotency_key="k").is_erased


def test_unfit_record_raises_in_get_and_warns_in_list_and_watch(plain, orders):
    plain.update_many({"bad": {"customer": 1}, "good": {"customer": "a"}})
    with pytest.raises(InvalidRecord, match="customer"):
        orders.get("bad")
    for read in (orders.list, lambda: orders.watch(wait=False)):
        with pytest.warns(RuntimeWarning, match="'bad'") as caught:
            assert [record.id for record in read()] == ["good"]
        assert [warning.filename for warning in caught] == [__file__]


def test_repeated_note_is_one_warning_with_its_remedy():
    with pytest.warns(RuntimeWarning, match="a hole; refetch") as caught:
        report("orders", [{"text": "a hole", "hint": "refetch"}] * 2)
    assert len(caught) == 1


def test_watch_continues_from_a_list_or_from_the_call(orders):
    orders.update_many({"1": Order("a"), "2": Order("b")})
    position = orders.list().position
    with closing(orders.watch(after="now")) as live:
        orders.delete("2")
        for change in (next(live), *orders.watch(after=position, wait=False)):
            assert (change.id, change.record) == ("2", None)
    assert orders.get("2") is None


def test_results_and_handles_can_be_pickled(orders):
    write = orders.update("1", Order("a"))
    results = [orders.list(), write, orders.history("1"), *orders.watch(wait=False)]
    copies = pickle.loads(pickle.dumps(results))
    assert copies == results
    assert copies[0].position == results[0].position != ""
    assert pickle.loads(pickle.dumps(orders)).journal == orders.journal


@pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())])
def test_async_client_has_the_same_verbs(node, plain, run):
    async def main():
        async with connect(home=node.home) as client:
            orders = client.records(plain.journal, Order)
            async with orders.watch(after="now") as changes:
                write = await orders.update("1", Order("a"))
                assert [(await anext(changes)).record] == await orders.list()
            await orders.delete("1", version=write.version)
            assert await orders.get("1") is None

    run(main)


def test_list_reads_every_page_and_limits_after_typed_conditions(plain, orders):
    count = PAGE_MAX + 5
    plain.update_many({str(n): {"customer": "a", "hours": n} for n in range(count)}, atomic=False)
    listed = orders.list(where={"status": "open"}, order_by="-hours")
    assert [order.value.hours for order in listed] == list(reversed(range(count)))
    assert orders.list(where={"hours": "0"}, order_by="-hours", limit=1) == listed[-1:]


@pytest.mark.parametrize(("count", "text"), [(UPDATES_MAX + 1, "a"), (20, "é" * 6_000)], ids="ab")
def test_update_many_says_what_is_atomic(plain, count, text):
    updates = {str(number): {"text": text} for number in range(count)}
    with pytest.raises(UsageError, match="atomic=False"):
        plain.update_many(updates)
    with pytest.raises(RecordConflict):
        plain.update_many({"0": {"a": 1}, "1": {"a": 1}}, versions={"1": "0" * 32})
    assert plain.list() == []

    options = {"atomic": False, "idempotency_key": "k"}
    with pytest.raises(PartlyWritten) as failure:
        plain.update_many(updates, versions={str(count - 1): "0" * 32}, **options)
    written = {write.id for write in failure.value.writes}
    assert (written, failure.value.uncertain) == (set(values(plain)), 0)
    assert {
        write.id for write in plain.update_many(updates, **options) if write.is_repeat
    } == written
    assert values(plain) == updates


def test_batch_without_an_answer_is_uncertain():
    assert PartlyWritten([], 7, NoNode("no answer")).uncertain == 7


def test_commands_write_read_and_delete(node, command):
    words = ("1", "a=x=1", "n:=2.5", "-", "--idempotency-key", "k", "--json")
    [write] = command("update", *words, stdin=b'{"b": [true]}').objects
    assert command("update", *words, stdin=b'{"b": [true]}').objects[0]["is_repeat"]
    [record] = command("get", "1", "--json").objects
    assert record["value"] == {"a": "x=1", "n": 2.5, "b": [True]}
    command("update", "2", "n:=1")
    assert command("list", "--where", "n:=2.5", "--json").objects == [record]
    first = command("list", "--order-by", "-n", "-n", "1", "--json")
    assert first.objects == [record]
    assert len(node.must(*shlex.split(first.err.partition("hint: ")[2])[1:]).objects) == 2
    assert command("delete", "2", "--version", write["version"]).code != 0
    assert command("delete", "1", "--version", write["version"]).code == 0
    assert command("get", "1").code == 2
    assert "(deleted)" in command("history", "1").out
    assert command("update", "1", "--force").code == 0
    assert command("get", "1", "--json").objects[0]["value"] == record["value"]


def test_commands_escape_ids_names_and_values(plain, command):
    name = "a\x9b2J\u202e"
    plain.update(name, {name: f"\x1b[2J\n{name}"})
    for words in (["list"], ["get", name], ["history", name], ["watch", "--no-wait"]):
        printed = command(*words).out
        assert "2J" in printed
        assert not set(printed) & set("\x1b\x9b\u202e")
        assert printed.count("\n") == (2 if words[0] == "get" else 1)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_spreadsheet_is_loaded_once(plain, command, tmp_path, encoding):
    file = tmp_path / "orders.csv"
    file.write_bytes(
        'ID;name;zip;hours\r\n007;"Zoë\nB";01234;2,5\r\n;;;\r\n8;;1;\r\n'.encode(encoding)
    )
    for written in (2, 0):
        done = command("update-many", str(file), "--type", "hours=number", "--json")
        assert done.objects[0]["written"] == written
    assert values(plain) == {
        "007": {"name": "Zoë\nB", "zip": "01234", "hours": 2.5},
        "8": {"name": None, "zip": "1", "hours": None},
    }


def test_listed_json_can_be_loaded_again(plain, command):
    command("update-many", "-", "--id", "key", stdin=b'{"key": 1, "a": "old"}\n')
    command("update-many", "-", stdin=command("list", "--json").out.replace("old", "new").encode())
    assert values(plain) == {"1": {"a": "new"}}


@pytest.mark.parametrize(
    "bad",
    [
        [],
        {"a": 1},
        {"id": 0},
        {"id": ""},
        {"id": "x", "_deleted": 1},
        {"id": "x", "a": "x" * 16_000},
    ],
)
def test_bad_last_line_writes_nothing(plain, command, bad):
    rows = [*({"id": number, "a": 1} for number in range(UPDATES_MAX)), bad]
    done = command("update-many", "-", stdin="\n".join(map(json.dumps, rows)).encode())
    assert (done.code, plain.list()) == (2, [])
    assert f"line {len(rows)}" in done.err


@pytest.mark.parametrize("kind", ["a=number", "b=number", "a=date"])
def test_wrong_column_type_is_refused(plain, command, kind):
    done = command("update-many", "-", "--format", "csv", "--type", kind, stdin=b"id,a\n1,x\n")
    assert (done.code, plain.list()) == (2, [])


def test_import_names_the_types_that_its_columns_seem_to_have(plain, command):
    rows = b"id,is out,n,kg,zip,name,empty\n1,FALSE,3,2.5,01234,7,\n2,true,,1,12345,Ada,\n"
    said = command("update-many", "-", "--format", "csv", stdin=rows).err
    flags = shlex.split(said.partition("repeat with")[2])
    assert flags[1::2] == ["is out=boolean", "n=integer", "kg=number"]
    assert "--type" not in command("update-many", "-", "--format", "csv", *flags, stdin=rows).err
    assert len(plain.list(where={"is out": False, "n": 3, "kg": 2.5})) == 1


@pytest.mark.parametrize("erased", [0, UPDATES_MAX])
def test_import_says_to_remove_an_erased_row(plain, command, erased):
    plain.update(str(erased), {})
    plain.erase(str(erased))
    rows = "\n".join(json.dumps({"id": number}) for number in range(erased + 1))
    assert "hint: remove its row" in command("update-many", "-", stdin=rows.encode()).err


def test_recipe_finds_the_values_that_search_omits(node, plain, capsys):
    plain.update_many({name: {"by": "Jo MÜLLER"} for name in ("current", "deleted", "old")})
    plain.update_many({name: {"by": "Ada"} for name in ("old", "other")})
    plain.delete("deleted")
    assert "not searched" in node.type("journal", "search", plain.journal, "Müller").err
    node.must("journal", "append", "diary", "text")
    assert "not searched" not in node.type("journal", "search", "diary", "Müller").err
    page = (world.ROOT / "docs/reference/records.md").read_text()
    recipe = page.split("```python")[-1].split("```")[0].replace('"orders"', repr(plain.journal))
    exec(recipe, {"node": node.process.client})
    assert sorted(capsys.readouterr().out.split()) == ["current", "deleted", "old"]


def test_reference_has_the_version_option():
    assert "`--version VERSION`" in (world.ROOT / "docs/reference/cli.md").read_text()


def test_any_word_gives_json_fields_or_a_usage_error():
    rng = random.Random(1)
    pieces = ["a", "=", ":=", "{", "}", '"', "[", "1", "e999", "NaN", "null", " ", "\udc80"]
    for _ in range(2_000):
        with suppress(UsageError):
            fields = parse_fields(["".join(rng.choices(pieces, k=4))])
            assert json.loads(json.dumps(fields, allow_nan=False)) == fields
