"""Typed agents, `task.data` and `a2a.request` in the Python SDK, against a mock host."""

import asyncio
import json
import random
import sys
from dataclasses import dataclass, field, make_dataclass
from datetime import date
from decimal import Decimal
from types import ModuleType
from typing import Any, Literal

import pytest

from sandbox.errors import BAD_INPUT_PREFIX
from tests.sandbox.sdk_guest import guest  # noqa: F401


@dataclass
class Query:
    region: Literal["north", "south"]
    year: int
    days: list[date] = field(default_factory=list)

    def __post_init__(self):
        if self.year < 2000:
            raise ValueError("year: the records start in 2000")


@dataclass
class Total:
    amount: Decimal


NORTH = {"region": "north", "year": 2026}


@pytest.fixture
def akshi(guest):  # noqa: F811
    return guest[0]


@pytest.fixture
def testing(guest):  # noqa: F811
    return guest[1]


@pytest.fixture
def run(akshi, testing):
    """Run an agent with the given parts. Return the parts of its result, or its error."""

    def run(answer, *parts):
        task = {"id": "1", "from": "ada", "message": {"parts": parts}}
        try:
            return json.loads(akshi.agent(answer)().run(json.dumps(task)))
        except testing.Err as error:
            return error.value

    return run


def echo(akshi, kind):
    @akshi.typed
    def answer(value: kind) -> kind:
        return value

    return answer


def row(cells, delimiter=","):
    return {"data": cells, "metadata": {"akshi": {"csv": delimiter}}}


@pytest.mark.parametrize(
    "parts",
    [
        [{"text": "{}"}, {"data": NORTH}],
        [{"data": NORTH | {"year": 2026.0}}],
        [{"text": json.dumps(NORTH)}],
        [row({"region": " north", "year": "2026", "days": " ", "extra": "1,234"})],
        [row({"Re-gion ": "north", "year": "2026", "Year": "1"})],
    ],
)
def test_input_is_the_data_part_or_else_the_text(akshi, run, parts):
    assert repr(run(echo(akshi, Query), *parts)) == repr([{"data": NORTH | {"days": []}}])


@pytest.mark.parametrize("text", ["hello", "123", "null", "{"])
def test_string_input_needs_no_quotes(akshi, run, text):
    assert run(echo(akshi, str), {"text": text}) == [{"data": text}]


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        (str, r'"C:\new"', r'"C:\new"'),
        (str | None, "null", "null"),
        (date, '"2026-01-02"', "2026-01-02"),
        (int | None, "null", None),
        (Any, '"a"', "a"),
    ],
)
def test_literal_text_is_read_as_json_only_if_it_does_not_fit(akshi, run, kind, text, expected):
    part = {"text": text, "metadata": {"akshi": {"literal": True}}}
    assert run(echo(akshi, kind), part) == [{"data": expected}]


@pytest.mark.parametrize(
    ("part", "message"),
    [
        ({"data": NORTH | {"year": "2026"}}, 'year: expected an integer, but got "2026"'),
        ({"data": NORTH | {"year": True}}, "year: expected an integer, but got true"),
        ({"data": NORTH | {"year": 1999}}, "year: the records start in 2000"),
        ({"data": NORTH | {"days": ["2026-01-01", "2026-02-30"]}}, "days[1]: expected a date"),
        (
            {"data": {"regoin": "north", "year": 2026}},
            'region: is missing, expected one of "north", "south"; unknown field "regoin"',
        ),
        ({"data": None}, "expected an object with region, year, days, but got null"),
        ({"text": "hi"}, 'expected an object with region, year, days, but the text "hi" is not'),
        (row({"region": "north", "year": ""}), "year: is missing"),
        (row({"region": "north", "Year": "2026", "YEAR": "2025"}), "year: several columns"),
    ],
)
def test_bad_input_names_the_field_and_the_expected_type(akshi, run, part, message):
    assert run(echo(akshi, Query), part).startswith(BAD_INPUT_PREFIX + message)


@pytest.mark.parametrize(
    ("kind", "cell", "delimiter", "expected"),
    [
        (str, " 007", ",", " 007"),
        (int, " 2026.0", ",", 2026),
        (int | None, "-3", ",", -3),
        (int | float, "2.5", ",", 2.5),
        (float, "1.234", ",", 1.234),
        (float, "0,125", ";", 0.125),
        (Decimal, "12345678901234567890,50", ";", "12345678901234567890.50"),
        (bool, "FALSE", ",", False),
        (Literal[1, 2], "2", ",", 2),
        (date, "2026-03-04 ", ",", "2026-03-04"),
        (list[int], "[1, 2]", ",", [1, 2]),
        (int, "1.000", ",", None),
        (int, "1.23457E+11", ",", None),
        (float, "1,234", ",", None),
        (float, "nan", ",", None),
        (Decimal, "1.234", ";", None),
        (Decimal, "1,234.50", ",", "1234.50"),
        (float, "1.234,50", ";", 1234.5),
        (int, "1 200", ",", 1200),
        (float, "$5", ",", None),
        (bool, "WAHR", ";", True),
        (date, "4 Mar 2027", ",", "2027-03-04"),
        (date, "4 Mar 27", ",", None),
        (date, "46450", ",", "2027-03-04"),
        (date | int, "46450", ",", 46450),
        (date, "03/04/2026", ",", None),
        (bool, "2", ",", None),
    ],
)
def test_csv_cell_is_converted_unless_ambiguous(akshi, run, kind, cell, delimiter, expected):
    answer = echo(akshi, make_dataclass("Row", [("cell", kind)]))
    result = run(answer, row({"cell": cell}, delimiter))
    if expected is None:
        assert result.startswith(f"{BAD_INPUT_PREFIX}cell: ")
        assert cell in result
    else:
        assert repr(result) == repr([{"data": {"cell": expected}}])


@pytest.mark.parametrize(
    ("kind", "cell", "reading", "expected"),
    [
        (int, "1.200", "1200", 1200),
        (int, "1,200", ["1200", "1.200"], 1200),
        (int | float, "1.200", ["1.200", "1200"], 1.2),
        (float, "1,200", ["1200", "1.200"], None),
        (float, "$5", "5", 5.0),
        (str, "$5", "5", "$5"),
        (date, "04/03/2027", "2027-03-04", "2027-03-04"),
        (float, "1.200", None, None),
        (float, "1.200", "7", None),
    ],
)
def test_csv_cell_gets_the_reading_of_its_column(akshi, run, kind, cell, reading, expected):
    part = row({"Cell": cell})
    part["metadata"]["akshi"]["readings"] = {"Cell": reading}
    result = run(echo(akshi, make_dataclass("Row", [("cell", kind)])), part)
    if expected is None:
        assert "ambiguous" in result
    else:
        assert repr(result) == repr([{"data": {"cell": expected}}])


def test_any_csv_cell_gives_a_value_or_bad_input(akshi, run):
    rng = random.Random(1)
    pieces = [*'0019.,-+eE []"', "9" * 199, "true", "2026-01-01", "\u0661"]
    for kind in (int, float, Decimal, bool | date, list[float]):
        answer = echo(akshi, dict[str, kind])
        for _ in range(200):
            cell = "".join(rng.choices(pieces, k=rng.randrange(5)))
            result = run(answer, row({"cell": cell}, rng.choice(",;")))
            assert isinstance(result, list) or result.startswith(BAD_INPUT_PREFIX)


def test_async_function_receives_the_task_and_stays_callable(akshi, run):
    @akshi.typed
    async def answer(count: int, task: akshi.Task) -> list[dict[str, str]]:
        return [{"text": task.sender}] * count

    assert run(answer, {"text": "1"}) == [{"data": [{"text": "ada"}]}]
    assert asyncio.run(answer(1, akshi.Task("", "bob", []))) == [{"text": "bob"}]


def test_result_has_only_the_declared_fields(akshi, run):
    @dataclass
    class Public:
        price: int
        tax: int = field(init=False)

        def __post_init__(self):
            self.price *= 100
            self.tax = self.price // 5

    @dataclass
    class Internal(Public):
        margin: int

    @akshi.typed
    def answer(price: int) -> Public:
        return Internal(price, 7)

    assert run(answer, {"data": 1}) == [{"data": {"price": 100, "tax": 20}}]


def test_wrong_result_is_the_agents_failure_and_is_not_quoted(akshi, run):
    @akshi.typed
    def answer(_: int) -> Total:
        return Total("private")

    error = run(answer, {"data": 1})
    assert error.startswith("the agent's result does not match its return type: amount: ")
    assert "private" not in error


def test_unsupported_signature_fails_when_it_is_decorated(akshi):
    def two(first: int, second: int): ...
    def only_task(task: akshi.Task): ...
    def keyword(*, first: int): ...
    def binary(first: int) -> bytes: ...

    for function in (two, only_task, keyword, binary, lambda: 1, lambda value: value):
        with pytest.raises(TypeError, match=r"must take one annotated input|not supported"):
            akshi.typed(function)


def test_untyped_agent_reads_data_and_raises_bad_input(akshi, run):
    def answer(task):
        if task.data is None:
            raise akshi.BadInput("send a list")
        return [Total(Decimal(amount)) for amount in task.data]

    assert run(answer, {"data": [1]}) == [{"data": [{"amount": "1"}]}]
    assert run(answer, {"text": "[]"}) == [{"data": []}]
    assert run(answer, {"text": "hello"}) == f"{BAD_INPUT_PREFIX}send a list"


def test_untyped_agent_returns_a_dataclass_but_dicts_are_still_parts(akshi, run):
    assert run(lambda _: Total(Decimal(1))) == [{"data": {"amount": "1"}}]
    assert run(lambda _: [{"text": "a"}]) == [{"text": "a"}]
    with pytest.raises(TypeError, match="returned Reply"):
        run(lambda _: akshi.Reply("a", "model", "stop", 1, 1, None))


def test_untyped_agent_does_not_import_the_converter(run, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "akshi_schema.convert", None)
        assert run(lambda task: task.data, {"data": NORTH}) == [{"data": NORTH}]


def subtask(testing, state, *parts, code=""):
    status = {"state": f"TASK_STATE_{state}", "message": {"parts": [{"text": "why"}]}}
    task = {
        "id": "7",
        "status": status,
        "artifacts": [{"parts": parts}],
        "metadata": {"code": code},
    }
    answers = {"a2a.send": "7", "a2a.wait": json.dumps(state and task), "a2a.cancel": ""}
    return testing.host({name: lambda *_, text=text: text for name, text in answers.items()})


def test_request_sends_and_returns_json(akshi, testing):
    host = subtask(testing, "COMPLETED", {"data": {"amount": "1.50", "added": 1}})
    assert akshi.a2a.request("a/b", Query(**NORTH), returns=Total) == Total(Decimal("1.50"))
    assert json.loads(host.calls[0][1][1]) == [{"data": NORTH | {"days": []}}]
    assert akshi.a2a.request("a/b", None) == {"amount": "1.50", "added": 1}


@pytest.mark.parametrize(
    ("state", "code", "last_call"),
    [
        ("FAILED", "invalid-input", "a2a.wait"),
        ("COMPLETED", "invalid-result", "a2a.wait"),
        ("INPUT_REQUIRED", "input-required", "a2a.cancel"),
    ],
)
def test_request_raises_a_fault_that_does_not_blame_its_own_sender(
    akshi, testing, run, state, code, last_call
):
    host = subtask(testing, state, {"text": "not JSON"}, code="invalid-input")
    assert run(lambda _: akshi.a2a.request("a/b", 1)).startswith(f"{code}: ")
    assert host.calls[-1][0] == last_call


def test_request_cancels_its_task_on_timeout(akshi, testing):
    host = subtask(testing, None)
    with pytest.raises(TimeoutError):
        akshi.a2a.request("a/b", 1, timeout=1.5)
    assert host.calls[1:] == [("a2a.wait", ('["7"]', 1_500)), ("a2a.cancel", ("7",))]


def test_request_with_an_unsupported_result_type_sends_nothing(akshi, testing):
    host = subtask(testing, None)
    with pytest.raises(TypeError):
        akshi.a2a.request("a/b", 1, returns=bytes)
    assert host.calls == []


Options = make_dataclass("Options", [("width", int, 256)])


@pytest.mark.parametrize(
    ("kind", "value"), [(None, None), (Query | None, None), (Options, Options()), (str, "")]
)
def test_task_with_only_a_file_gives_an_empty_input(akshi, run, kind, value):
    @akshi.typed
    def answer(given: kind, task) -> bool:
        return given == value

    assert run(answer, {"raw": "AA=="}) == [{"data": True}]


def test_agent_that_cannot_take_only_a_file_names_the_signature_that_can(akshi, run):
    def needs_input(query: Query, task) -> None: ...

    def cannot_see_files(options: Options) -> None: ...

    for answer in (needs_input, cannot_see_files):
        assert "_: None, task: akshi.Task" in run(akshi.typed(answer), {"raw": "AA=="})


LATE_NAMES = """
from dataclasses import dataclass
from typing import TYPE_CHECKING

import akshi

if TYPE_CHECKING:
    from akshi import Task

type Many[T] = list[T]

@akshi.typed
def answer(lines: Many[Line], task: Task) -> Many[Many[int]]:
    return [[line.count for line in lines], [len(task.parts)]]

@dataclass
class Line:
    count: int
    parts: Many[Line] | None = None
"""


def module_of(source, monkeypatch):
    module = ModuleType("late_agent")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(source, vars(module))
    return module


@pytest.mark.parametrize("start", ["", "from __future__ import annotations"])
def test_types_may_be_generic_aliases_or_be_defined_later(run, monkeypatch, start):
    answer = module_of(start + LATE_NAMES, monkeypatch).answer
    assert run(answer, {"data": [{"count": 2, "parts": [{"count": 1}]}]}) == [{"data": [[2], [1]]}]
    assert "expected an integer" in run(answer, {"data": [{"count": "two"}]})


def test_input_type_that_is_never_defined_is_named(akshi, monkeypatch):
    answer = module_of(LATE_NAMES.replace("class Line", "class Other"), monkeypatch).answer
    with pytest.raises(TypeError, match="'Line' is not defined"):
        akshi.agent(answer)


def test_recursive_alias_is_refused(akshi):
    type Tree = list[Tree] | dict[str, Tree] | int

    def answer(tree: Tree) -> int: ...

    with pytest.raises(TypeError, match="Tree contains itself"):
        akshi.typed(answer)
