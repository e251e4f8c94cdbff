"""The Python SDK sends a type's whole constraint, and the node adapts it for strict providers."""

import json
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from typing import Annotated, Any, Literal, NewType
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st
from jsonschema import Draft202012Validator

from sandbox.builtin import FOLDER
from sandbox.builtin.assistant import settings
from sandbox.capabilities.inference.prompt import Prompt, ToolDefinition
from sandbox.models.provider_schemas import with_accepted_schemas
from tests.sandbox.scripted_model import Model
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture
from tests.strict_providers import Refused, check_schema

MODELS = {"openai": "gpt-4.1", "gemini": "gemini-3-flash", "kimi": "kimi-k3"}
Color = StrEnum("Color", ["red", "blue"])
Level = IntEnum("Level", ["low", "high"])
Side = Enum("Side", {"left": "left"})
Sku = NewType("Sku", str)
type Many[T] = list[T]


@dataclass
class Part:
    parts: Many[Part]


@dataclass
class Order:
    size: Literal["small", "large"]
    extras: list
    note: Annotated[str | None, "for the cook"] = None


# A type, values that a tool accepts for it, and values that it refuses.
CASES = [
    (Literal["a", "b"], ["a"], ["c", 1]),
    (Literal["", "a"], ["", "a"], ["c"]),
    (Literal[1, 2], [2], [3, "1"]),
    (Literal[True], [True], [False]),
    (Literal["a", 1, None], ["a", 1, None], ["b", 2]),
    (Literal[Color.red], ["red"], ["blue"]),
    (Literal[Level.low], [1], [2]),
    (Literal["a"] | None, ["a", None], ["b"]),
    (Annotated[int | None, "in euros"], [1, None], ["1"]),
    (Annotated[int | str, "an ID"] | None, [1, "a", None], [1.5]),
    (Any, [None, 1.5, "a", [[1], {"a": []}], {"a": [[[1]]]}, [[[[[1]]]]]], []),
    (Annotated[Any, "anything"], [1], []),
    (list, [[], [1, "a", [None]], [[[[[1]]]]]], [{}]),
    (list[Any], [[1, {}]], [1]),
    (list[Literal[1, 2]], [[1, 2]], [[3]]),
    (dict, [{"a": [1]}], [[]]),
    (dict[str, Any], [{"a": [1]}], [[]]),
    (dict[str, Literal["a"]], [{"k": "a"}], [{"k": "b"}]),
    (Side, ["left"], ["right"]),
    (Many[Sku], [["A-1"]], [[1]]),
    (Order, [{"size": "small", "extras": [1]}], [{"size": "tiny", "extras": []}]),
]
KEYWORDS = st.sampled_from(["type", "enum", "items", "anyOf", "properties", "description"])
TYPES = st.recursive(
    st.sampled_from([str, int, float, bool, *(kind for kind, _, _ in CASES)]),
    lambda inner: (
        inner.map(lambda kind: list[kind])
        | inner.map(lambda kind: dict[str, kind])
        | inner.map(lambda kind: Annotated[kind, "described"])
        | st.tuples(inner, inner).map(lambda kinds: kinds[0] | kinds[1])
    ),
    max_leaves=4,
)


def sent_to(model, schema, host="gateway.example"):
    """Return what `model` receives for `schema`, as a tool's and as the answer's."""
    prompt = Prompt(messages=(), tools=(ToolDefinition("take", "", schema),), schema=schema)
    sent = with_accepted_schemas(prompt, model, host)
    assert sent.tools[0].schema == sent.schema
    return sent.schema


def check_everywhere(schema):
    for provider, model in MODELS.items():
        check_schema(provider, sent_to(model, schema))


def function_taking(kind):
    def take(value):
        return "taken"

    take.__annotations__ = {"value": kind}
    return take


def run(guest, model, **options):
    akshi, testing = guest
    testing.host({"inference.prompt": model.prompt})
    return akshi.Assistant("Help.", **options).run("Go.")


@pytest.mark.parametrize(
    ("provider", "schema"),
    [
        ("kimi", {"enum": ["a"]}),
        ("kimi", {"type": "array", "items": {}}),
        ("kimi", {"anyOf": [{"anyOf": [{"type": "null"}]}]}),
        ("gemini", {}),
        ("gemini", {"type": "integer", "enum": [1]}),
        ("gemini", {"type": "string", "enum": [""]}),
        ("gemini", {"anyOf": [{"type": "null"}], "description": "a"}),
        ("openai", {"type": "array"}),
    ],
)
def test_mock_provider_refuses_what_the_real_one_does(provider, schema):
    with pytest.raises(Refused):
        check_schema(provider, {"type": "object", "properties": {"value": schema}})


@pytest.mark.parametrize(("kind", "accepted", "refused"), CASES, ids=str)
def test_tool_accepts_exactly_the_values_of_its_type(guest, kind, accepted, refused):
    model = Model([[("take", {"value": value}) for value in (*accepted, *refused)], "Done."])
    run(guest, model, tools=[function_taking(kind)])
    expected = [True] * len(accepted) + [False] * len(refused)
    assert [result == "taken" for result in model.results] == expected
    for name in ("qwen3", MODELS["kimi"]):
        offered = Draft202012Validator(sent_to(name, model.prompts[0]["tools"][0]["inputSchema"]))
        assert [offered.is_valid({"value": value}) for value in (*accepted, *refused)] == expected


def test_tool_and_answer_of_any_type_have_schemas_for_every_provider(guest):
    @given(TYPES)
    def check(kind):
        model = Model(["no JSON"])
        with pytest.raises(guest[0].Unfinished):
            run(guest, model, tools=[function_taking(kind)], returns=list[kind], max_turns=1)
        check_everywhere(model.prompts[0]["tools"][0]["inputSchema"])
        check_everywhere(model.prompts[0]["schema"])

    check()


def test_choices_that_gemini_cannot_list_are_described_and_enforced(guest):
    model = Model(['{"answer": 3}', '{"answer": 2}'])
    assert run(guest, model, returns=Annotated[Literal[1, 2], "stars"]) == 2
    described = {"type": "integer", "description": "stars (one of 1, 2)"}
    assert (
        sent_to(MODELS["gemini"], model.prompts[0]["schema"])["properties"]["answer"] == described
    )


@pytest.mark.parametrize(
    ("model", "host", "keeps_enum"),
    [
        ("gemini-2.5-pro", "gateway.example", False),
        ("google/gemini-3-flash", "openrouter.ai", False),
        ("gemma-4", "generativelanguage.googleapis.com", False),
        ("gemma-4", "127.0.0.1", True),
        ("qwen3-gemini-distill", "127.0.0.1", True),
        ("k3", "api.kimi.com", True),
    ],
)
def test_only_gemini_loses_numeric_choices(model, host, keeps_enum):
    assert ("enum" in sent_to(model, {"type": "integer", "enum": [1, 2]}, host)) == keeps_enum


def test_schema_that_gemini_accepts_is_unchanged():
    """Properties and default values may have the names of keywords."""
    properties = {
        "items": {},
        "type": {"type": "integer", "enum": ["1", "2"]},
        "enum": {"type": "object", "default": {"type": "a", "enum": [1], "items": {}}},
    }
    schema = {"type": "object", "properties": properties}
    assert json.dumps(sent_to(MODELS["gemini"], schema)) == json.dumps(schema)


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.sampled_from(["", "array"]),
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYWORDS, inner, max_size=4),
        max_leaves=8,
    )
)
def test_malformed_schema_is_adapted_without_an_error_and_is_not_modified(schema):
    before = json.dumps(schema)
    for model in MODELS.values():
        sent_to(model, schema)
    assert json.dumps(schema) == before


@pytest.mark.parametrize(
    ("kind", "sent", "value"),
    [
        (Side, "left", Side.left),
        (Many[Side], ["left"], [Side.left]),
        (dict[int, Sku], {"1": "A-1"}, {1: "A-1"}),
        (Part, {"parts": [{"parts": []}]}, Part([Part([])])),
    ],
    ids=str,
)
def test_tools_and_answers_take_the_types_of_a_typed_agent(guest, kind, sent, value):
    received = []

    def take(value: kind):
        received.append(value)

    answer = sent if isinstance(sent, dict) else {"answer": sent}
    model = Model([[("take", {"value": sent})], json.dumps(answer)])
    assert (run(guest, model, tools=[take], returns=kind), received) == (value, [value])
    check_everywhere(model.prompts[0]["tools"][0]["inputSchema"])


def test_value_that_only_its_type_refuses_is_explained_to_the_model(guest):
    model = Model([[("take", {"value": {"one": 1}})], '{"one": 1}', '{"1": 1}'])
    kind = dict[int, int]
    assert run(guest, model, tools=[function_taking(kind)], returns=kind) == {1: 1}
    assert "value['one']: expected an integer" in model.results[0].replace('"', "'")


def test_every_tool_of_the_builtin_assistant_has_a_schema_for_every_provider(guest, monkeypatch):
    for name, value in {"GRANT_TOOLS": True, "MEMORY": True, "PYTHON": "self/python"}.items():
        monkeypatch.setattr(settings, name, value)
    grants = {"folders": ["/a"], "has_web": True, "has_schedules": True, "research": "self/r"}
    grants |= {"skills": {"a": "b"}, "agents": {"self/a": ""}}
    grants |= {"has_memory": True, "writable": ["/a"]}

    def fetch(request):
        body = grants if json.loads(request)["url"].endswith("/grants") else []
        return json.dumps({"status": 200, "headers": {}, "url": "", "body": json.dumps(body)})

    model = Model(["Hello."])
    guest[1].host({"inference.prompt": model.prompt, "http-fetch.fetch": fetch})
    guest[1].ask(str(FOLDER / "assistant" / "agent.py"), "Hello.")
    run(guest, asking := Model(["Hello."]), tools=[guest[0].agents("self/a")], ask_back=True)
    tools = model.prompts[0]["tools"] + asking.prompts[0]["tools"]
    assert {"set_reminder", "edit_note", "remember", "ask_user"} <= {t["name"] for t in tools}
    for tool in tools:
        check_everywhere(tool["inputSchema"])


def tool_receives(kind, value):
    """Return a tool's schema for `kind`, and what its function gets for `value`."""
    from akshi_assistant.tools.base import tool_of

    received = []

    def take(value: kind):
        received.append(value)

    tool = tool_of(take)
    check_everywhere(tool.schema)
    tool.call({"value": value})
    return tool.schema["properties"]["value"], received[0]


@pytest.mark.parametrize(
    "value", [date(2026, 1, 2), datetime(2026, 1, 2, tzinfo=UTC), time(3), UUID(int=1), Decimal(1)]
)
def test_tool_takes_a_type_that_is_written_as_text(guest, value):
    from akshi_assistant.tools.base import NotCalled

    kind = list[Annotated[type(value), "described"] | None]
    assert repr(tool_receives(kind, [str(value), None])[1]) == repr([value, None])
    for invalid in ("2026-02-30", "tomorrow", 1):
        with pytest.raises(NotCalled, match=r"take\.value\[0\] is "):
            tool_receives(kind, [invalid])


def test_tool_gets_keys_and_numbers_of_their_declared_types(guest):
    schema, received = tool_receives(dict[date, float], {"2027-01-31": 1})
    assert schema == {"type": "object", "additionalProperties": {"type": "number"}}
    assert repr(received) == repr({date(2027, 1, 31): 1.0})


def test_tool_takes_a_tag_without_init(guest):
    @dataclass
    class Refund:
        kind: Literal["refund"] = field(default="refund", init=False)

    assert tool_receives(Order | Refund, {"kind": "refund"})[1] == Refund()
