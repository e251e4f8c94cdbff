"""Real pydantic models, NumPy values and pandas frames in the Python SDK, against a mock host."""

import json
import math
import sys
from dataclasses import make_dataclass
from datetime import date
from decimal import Decimal
from enum import IntEnum
from typing import Annotated, Any, Generic, Literal, TypeVar

import pydantic
import pytest
from pydantic import AfterValidator, BaseModel, Field, RootModel, computed_field, create_model

from sandbox.formats.agent_schemas import read_schemas
from sandbox.sdk.python.akshi_schema.convert import from_json, to_json
from tests.sandbox.sdk_guest import guest  # noqa: F401

T = TypeVar("T")
Cents = Annotated[int, AfterValidator(lambda euros: euros * 100)]


class Price(BaseModel):
    cents: Cents


class Costed(Price, extra="allow"):
    margin: int = 7


class Page(BaseModel, Generic[T]):
    item: T
    cents: Cents = 0


class Tree(BaseModel):
    name: str = Field(alias="nodeName", min_length=1)
    children: list["Tree"] = []

    @computed_field
    def size(self) -> int:
        return 1 + len(self.children)


@pydantic.dataclasses.dataclass
class Fee:
    cents: Cents
    day: date = Field(date(2026, 1, 1), alias="dueDay")


class Level(IntEnum):
    HIGH = 2


class Sale(BaseModel, extra="forbid", strict=True):
    kind: Literal["sale"] = "sale"
    user_count: int
    amount: Decimal
    level: Level
    note: str | None
    price: Price | None = None


class Refund(BaseModel):
    kind: Literal["refund"] = "refund"


Event = RootModel[Annotated[Sale | Refund, Field(discriminator="kind")]]
Vectors = create_model("Vectors", vectors=list[list[float]])
Loose = create_model("Loose", value=Any)


class Agents:
    """Runs typed agents, and checks each result against the schema that a node would publish."""

    def __init__(self, akshi, testing):
        self.akshi = akshi
        self.testing = testing

    def build(self, takes, returns, function=lambda _: None):
        def answer(value: takes) -> returns:
            return function(value)

        return self.akshi.agent(self.akshi.typed(answer))

    def schemas(self, kind):
        return json.loads(read_schemas(self.build(kind, kind)().run('{"schemas":true}')))

    def reads(self, kind, data):
        seen = []
        self.testing.request(self.build(kind, None, seen.append), data)
        return seen[0]

    def reads_row(self, kind, row):
        seen = []
        message = {"parts": [{"data": row, "metadata": {"akshi": {"csv": ";"}}}]}
        task = json.dumps({"id": "1", "from": "did:key:zTest", "message": message})
        self.build(kind, None, seen.append)().run(task)
        return seen[0]

    def returns(self, kind, value):
        import jsonschema

        result = self.testing.request(self.build(None, kind, lambda _: value), None)
        jsonschema.validate(result, self.schemas(kind)["output_schema"])
        return result

    def untyped(self, value):
        return self.testing.request(self.akshi.agent(lambda _: value), None)


@pytest.fixture
def agents(guest):  # noqa: F811
    return Agents(*guest)


@pytest.fixture
def np():
    import numpy

    return numpy


def test_published_schemas_are_the_models_own(agents):
    assert agents.schemas(Sale) == {
        "input_schema": Sale.model_json_schema(),
        "output_schema": Sale.model_json_schema(mode="serialization"),
    }


def test_recursive_model_lists_its_fields_at_the_top(agents):
    schemas = agents.schemas(Tree)
    assert list(schemas["input_schema"]["properties"]) == ["nodeName", "children"]
    assert list(schemas["output_schema"]["properties"]) == ["nodeName", "children", "size"]


def test_definitions_with_one_name_stay_apart(agents):
    first = create_model("Box", item=create_model("Item", id=int))
    second = create_model("Box", item=create_model("Item", id=str))
    both = make_dataclass("Both", [("a", first), ("b", second), ("c", second)])
    data = {"a": {"item": {"id": 1}}, "b": {"item": {"id": "x"}}, "c": {"item": {"id": "y"}}}
    assert agents.returns(both, agents.reads(both, data)) == data


def test_infinite_default_does_not_make_the_schema_invalid_json(agents):
    schema = agents.schemas(create_model("Query", limit=(float, math.inf)))["input_schema"]
    assert schema["properties"]["limit"]["default"] == "Infinity"


def test_bad_input_is_one_line_of_paths(agents):
    with pytest.raises(agents.testing.Failed) as caught:
        agents.reads(list[Tree], [{"children": [{"nodeName": ""}]}])
    assert caught.value.code == "invalid-input"
    assert str(caught.value) == (
        "[0].nodeName: Field required; "
        "[0].children[0].nodeName: String should have at least 1 character"
    )


def test_input_is_the_alternative_that_uses_the_most_keys(agents):
    kind = make_dataclass("Other", [("id", int)]) | Price | Costed | None
    assert agents.reads(kind, {"cents": "1"}) == Price(cents=1)
    assert agents.reads(kind, {"cents": 1, "margin": 2}) == Costed(cents=1, margin=2)
    assert agents.reads(kind, None) is None
    with pytest.raises(agents.testing.Failed, match="margin"):
        agents.reads(kind, {"cents": 1, "margin": "wide"})


PRICE = {"cents": 100}
COSTED = {"cents": 100, "margin": 7}
Report = make_dataclass("Report", [("public", Price), ("own", Costed), ("rest", Any)])


@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        (Price, Price(cents=1), PRICE),
        (Price, {"cents": 1, "secret": 2}, PRICE),
        (Price, Costed(cents=1, secret=2), PRICE),
        (Any, [Price(cents=1)], [PRICE]),
        (dict[str, Price | None], {"a": Price(cents=1), "b": None}, {"a": PRICE, "b": None}),
        (Price | Costed, Costed(cents=1), COSTED),
        (dict | Price, Costed(cents=1), PRICE),
        (list[Price] | list[Costed], [Costed(cents=1)], [COSTED]),
        (RootModel[Cents], RootModel[Cents](1), 100),
        (RootModel[list[Price]], [Price(cents=1)], [PRICE]),
        (Page[Price], Page(item=Costed(cents=1), cents=1), {"item": PRICE, "cents": 100}),
        (Page[Price], {"item": Price(cents=1)}, {"item": PRICE, "cents": 0}),
        (
            Page[Price] | Page[Costed],
            Page[Costed](item=Costed(cents=1)),
            {"item": COSTED, "cents": 0},
        ),
        (Costed, create_model("Secret", __base__=Costed, key=(int, 1))(cents=1), COSTED),
        (
            Fee,
            make_dataclass("Late", [("key", int, 1)], bases=(Fee,))(1, date(2026, 1, 1)),
            {"cents": 1, "dueDay": "2026-01-01"},
        ),
        (Fee, Fee(1), {"cents": 100, "dueDay": "2026-01-01"}),
        (Tree, Tree(nodeName="a"), {"nodeName": "a", "children": [], "size": 1}),
        (
            Report,
            Report(Costed(cents=1), Costed(cents=1), [Price(cents=1)]),
            {"public": PRICE, "own": COSTED, "rest": [PRICE]},
        ),
    ],
)
def test_result_is_validated_once_and_has_only_declared_fields(agents, kind, value, expected):
    assert agents.returns(kind, value) == expected


@pytest.mark.parametrize("value", ["secret", {"kind": "secret"}, Loose(value="secret"), None])
def test_wrong_result_fails_without_being_quoted(agents, value):
    with pytest.raises(agents.testing.Failed, match="return type") as caught:
        agents.returns(Event, value)
    assert "secret" not in str(caught.value)


def test_pydantic_dataclass_is_read_by_alias_or_by_the_names_that_callers_send(agents):
    fee = Fee(0, dueDay=date(2027, 2, 3))
    assert to_json(fee) == {"cents": 0, "day": "2027-02-03"}
    assert agents.reads(Fee, fee) == fee
    assert from_json(Fee, agents.returns(Fee, fee)) == fee


def test_caller_reads_a_simple_pydantic_dataclass_like_any_dataclass():
    simple = make_dataclass("Simple", [("id", int)])
    simple = pydantic.dataclasses.dataclass(simple, config={"extra": "forbid"})
    assert from_json(simple, {"id": 1, "newer": 2}) == simple(1)
    checked = pydantic.dataclasses.dataclass(make_dataclass("Checked", [("cents", Cents)]))
    assert from_json(list[checked] | checked, {"cents": 1}).cents == 100


@pytest.mark.parametrize("kind", [Sale, Refund | Sale, Event])
def test_csv_cells_convert_for_a_model(agents, kind):
    row = {"kind": "sale", "User Count": "3.0", "amount": "1234567890123456,70", "level": "2"}
    sale = agents.reads_row(kind, row | {"note": "", "price": '{"cents": 1}', "other": "x"})
    amount = Decimal("1234567890123456.70")
    expected = Sale(user_count=3, amount=amount, level=Level.HIGH, note=None, price=Price(cents=1))
    assert getattr(sale, "root", sale) == expected


@pytest.mark.filterwarnings("ignore:Core Pydantic V1")
def test_model_of_pydantic_1_names_the_remedy(agents):
    from pydantic import v1

    with pytest.raises(TypeError, match="pydantic 2 and --tier 2"):
        agents.schemas(v1.create_model("Old"))


def test_untyped_agent_returns_models_and_numpy_values(agents, np):
    assert agents.untyped(Price(cents=1)) == PRICE
    assert agents.untyped([Price(cents=1)]) == [PRICE]
    assert agents.untyped(np.eye(2)) == [[1, 0], [0, 1]]
    assert agents.untyped({np.int64(1): np.float32(0.5), "a": Price(cents=1)}) == {
        "1": 0.5,
        "a": PRICE,
    }
    assert agents.untyped({"large": np.arange(30_000)}) == {"large": list(range(30_000))}


def test_numpy_values_convert_inside_a_model(agents, np):
    model = create_model("Raw", value=np.ndarray, __config__={"arbitrary_types_allowed": True})
    assert agents.returns(model, model(value=np.arange(2))) == {"value": [0, 1]}
    assert to_json(Loose(value=[np.int64(1)])) == {"value": [1]}


def test_numpy_values_convert_in_host_calls(agents, np):
    akshi = agents.akshi
    sent = []
    handlers = {"mcp.call-tool": lambda *_: '{"content": []}'}
    host = agents.testing.host(handlers, database=True, agents={"self/a": sent.append})
    akshi.a2a.send("self/a", [{"data": np.arange(2)}])
    akshi.a2a.request("self/a", Loose(value=np.True_))
    assert sent == [[0, 1], {"value": True}]
    akshi.mcp.call_tool("server", "tool", {"n": np.int8(1)})
    assert host.calls[-1][1][2] == '{"n": 1}'
    akshi.database.execute("CREATE TABLE t (a, b)")
    akshi.database.execute("INSERT INTO t VALUES (?, ?)", np.int64(7), np.float32(0.5))
    akshi.database.execute_many("INSERT INTO t VALUES (?, ?)", np.arange(2).reshape(1, 2))
    assert akshi.database.query("SELECT * FROM t").rows == [[7, 0.5], [0, 1]]


def test_execute_many_says_how_to_pass_a_frame(agents):
    import pandas

    agents.testing.host(database=True)
    database = agents.akshi.database
    database.execute("CREATE TABLE t (a)")
    insert = "INSERT INTO t VALUES (?)"
    frame = pandas.DataFrame({"a": [0.5]})
    with pytest.raises(agents.akshi.Fault, match="itertuples"):
        database.execute_many(insert, frame)
    database.execute_many(insert, frame.itertuples(index=False))
    database.execute_many(insert, frame.to_numpy("f4"))
    assert database.query("SELECT * FROM t").rows == [[0.5]] * 2


def test_nan_and_frames_are_refused_with_a_remedy(agents, np):
    import pandas

    frame = pandas.DataFrame({"a": [1]})
    for value, remedy in [
        (np.array([1, np.nan]), "None"),
        ({"mean": np.float32("nan")}, "None"),
        ({"mean": pandas.NA}, "None"),
        (Vectors(vectors=[[math.inf] * 20]), "None"),
        (frame, "to_dict"),
        (Loose(value=frame), "to_dict"),
        (frame["a"], "to_list"),
    ]:
        with pytest.raises(TypeError, match=remedy):
            to_json(value)
        with pytest.raises(agents.testing.Failed, match=remedy):
            agents.returns(type(value) if isinstance(value, BaseModel) else Any, value)
        with pytest.raises((TypeError, agents.testing.Failed), match=remedy):
            agents.untyped(value)


@pytest.mark.parametrize("kind", [Vectors, Price | Vectors, list[list[float]]])
def test_vectors_need_no_python_step_per_number(agents, np, kind):
    array = np.random.default_rng(1).random((4, 5_000), dtype="f4")
    value = array if kind == list[list[float]] else Vectors(vectors=array)
    agent = agents.build(None, kind, lambda _: value)
    agents.testing.request(agent, None, returns=kind)
    events = []
    sys.setprofile(lambda *_: events.append(None))
    try:
        result = agents.testing.request(agent, None, returns=kind)
    finally:
        sys.setprofile(None)
    assert getattr(result, "vectors", result) == array.tolist()
    assert len(events) < array.size / 2


def test_assistant_corrects_an_answer_that_the_model_class_refuses(agents):
    answers = iter(['{"nodeName": ""}', '{"nodeName": "a"}'])
    reply = {"model": "m", "finish": "stop", "usage": {"in": 1, "out": 1}, "cost": None}
    prompts = []

    def prompt(request):
        prompts.append(json.loads(request))
        return json.dumps(reply | {"text": next(answers)})

    agents.testing.host({"inference.prompt": prompt})
    assert agents.akshi.Assistant("Draw.", returns=Tree).run("a tree") == Tree(nodeName="a")
    assert prompts[0]["schema"]["properties"]["children"]["items"] == {"type": "object"}
    assert "nodeName: String should" in prompts[1]["messages"][-1]["content"]


def test_tool_takes_and_returns_models(agents, np):
    import jsonschema
    from akshi_assistant.tools.base import tool_of

    def book(prices: list[Costed], event: Event | None, fee: Fee):
        return [prices[0], event, np.int64(fee.cents)]

    tool = tool_of(book)
    arguments = {"prices": [{"cents": 1}], "event": {"kind": "refund"}, "fee": {"cents": 2}}
    jsonschema.validate(arguments, tool.schema)
    assert "$defs" not in json.dumps(tool.schema)
    assert json.loads(tool.call(arguments)) == [COSTED, {"kind": "refund"}, 200]


@pytest.mark.parametrize(
    ("code", "library"),
    [
        ("from numpy import mean\ndef answer(task): return {}", "numpy"),
        ("@akshi.typed\ndef answer(query: pydantic.create_model('Q')): return {}", "pydantic"),
        ("import yaml\ndef answer(task): return {}", None),
    ],
)
@pytest.mark.parametrize("is_locked", [False, True])
def test_mock_host_says_once_that_an_agent_needs_tier_2(
    agents, tmp_path, recwarn, code, library, is_locked
):
    source = tmp_path / "stats.py"
    source.write_text(f"import akshi, pydantic\n{code}")
    if is_locked:
        (tmp_path / "stats.tier2.lock").touch()
    for _ in range(2):
        assert agents.testing.request(str(source), {}) == {}
    notes = [str(warning.message) for warning in recwarn if "--tier 2" in str(warning.message)]
    assert len(notes) == (1 if library and not is_locked else 0)
    assert all(library in note for note in notes)
