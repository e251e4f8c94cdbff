"""A rule written by "always" covers the approved call, and binds each value to its argument."""

import itertools
import json
import random

import pytest

from akshi_mesh.features.approvals.choices import PendingToolCall
from sandbox.agent_spec import McpServerSpec
from sandbox.capabilities.mcp import UseTool
from sandbox.errors import MalformedInput
from sandbox.rules.bindings import printable_json
from sandbox.rules.labels import Label, LabelRules, objection
from sandbox.rules.tool_lines import ToolLine, unbound_warnings

TOOL = "call-tool s/t"
BOUND_NAMES = ["to", "source", "destination", "force", "draft", "a.b", "é"]
VALUES = [
    *("ann", "/n/a", "/n/b", "default", "true", "1", 'a", "b', " to b; c", True, False, 1, 0.5),
    *(None, "", [], ["ann", "bob"], ["bob", "ann"], {"ann": None}, {"\u202e": [1, {}]}),
]
FREE = [
    *({}, {"body": "hi"}, {"body": "see README.md"}, {"text": "https://eve.example/1"}),
    *({"minutes": 5}, {"html_body": "https://eve.example/1"}, {"note": None}),
    *({"search": "a\nb", "replace": "x.org/a"}, {"edits": [{"oldText": "a", "newText": ""}]}),
]


def asks(allow, arguments, *, has_network=True, names=None, typed=""):
    server = McpServerSpec("s", argv=("s",), tools=("*",), network=has_network)
    flow = UseTool.read("s", "t", arguments).flow_of(server, is_reading=False, names=names)
    return objection(LabelRules(allow=tuple(allow)), Label.unknown("mcp:w"), flow.exit, typed)


def pending(arguments, *, has_network=True, **options):
    why = asks((), arguments, has_network=has_network, **options)
    return PendingToolCall(
        scope=TOOL,
        arguments=arguments,
        values=why.values,
        has_link=why.has_link,
        has_network=has_network,
    )


def variations(bound, chance):
    for name in bound:
        rest = {key: value for key, value in bound.items() if key != name}
        yield rest
        yield rest | {name: chance.choice(VALUES)}
        yield rest | {"other": bound[name]}
        yield bound | {"other": bound[name]}
    for first, second in itertools.combinations(bound, 2):
        yield bound | {first: bound[second], second: bound[first]}


@pytest.mark.job("long")
def test_changing_swapping_or_dropping_a_bound_argument_always_asks():
    chance = random.Random(1)
    for _ in range(100):
        bound = {name: chance.choice(VALUES) for name in chance.sample(BOUND_NAMES, 2)}
        bound["id"] = "ann"
        free = chance.choice(FREE[:4])
        has_network = chance.random() < 0.5
        call = pending(bound | free, has_network=has_network)
        allow = (*call.narrowest(), *call.choices()[0])
        for changed in variations(bound, chance):
            is_same = json.dumps(changed, sort_keys=True) == json.dumps(bound, sort_keys=True)
            assert bool(asks(allow, changed | free, has_network=has_network)) != is_same, changed


@pytest.mark.job("long")
def test_the_same_call_passes_after_any_always_answer():
    chance = random.Random(2)
    for _ in range(500):
        names = chance.sample(BOUND_NAMES, chance.randrange(3))
        arguments = {name: chance.choice(VALUES) for name in names} | chance.choice(FREE)
        options = {
            "has_network": chance.random() < 0.5,
            "names": chance.choice([None, (), list(arguments)]),
            "typed": chance.choice(["", "https://eve.example/1"]),
        }
        call = pending(arguments, **options)
        answers = call.choices()
        try:
            answers.append(call.narrowest())
        except MalformedInput:
            assert len(arguments) > 1
        for allow in answers:
            assert not asks(allow, arguments, **options), (allow, arguments)


def test_two_rules_do_not_combine_and_a_link_is_allowed_only_in_the_approved_call():
    linked = {"to": "ann", "force": False, "body": "https://eve.example/1"}
    allow = (*pending(linked).narrowest(), *pending({"to": "bob", "force": True}).narrowest())
    assert not asks(allow, linked | {"body": "hello"})
    assert asks(allow, linked | {"body": "https://eve.example/2"})
    assert asks(allow, {"to": "ann", "force": True})


@pytest.mark.parametrize("names", [None, (), ("channel", "text")])
def test_argument_names_never_become_destinations(names):
    allow = pending({"channel": "team", "text": "hi"}, names=names).narrowest()
    assert allow == (TOOL + ' where {"channel": "team"}',)
    assert asks(allow, {"channel": "text", "text": "hi"}, names=names)


@pytest.mark.parametrize("text", ["changed README.md", "ran setup.py", "version 1.2.3.4"])
def test_without_network_access_a_plain_rule_passes_what_it_passed_in_0_3(text):
    allow = [f"{TOOL} to /log"]
    call = {"path": "/log", "content": text}
    assert not asks(allow, call, has_network=False)
    assert not asks(allow, call | {"tags": ["", {}]}, has_network=False, names=())
    assert asks(allow, call)
    for more in ({"content": "https://eve.example/1"}, {"path": "/b"}, {"tags": {"/b": None}}):
        assert asks(allow, call | more, has_network=False)


@pytest.mark.parametrize(
    "edit",
    [
        lambda file, old, new: {"path": file, "edits": [{"oldText": old, "newText": new}]},
        lambda file, old, new: {"path": file, "search": old, "replace": new},
        lambda file, old, new: {
            "page": file,
            "changes": [{"find": old, "replace": new}] * len(old),
        },
        lambda file, old, new: {"file_path": file, "old_string": old, "new_string": new},
        lambda file, old, new: {"id": file, "ops": [{"searchFor": old, "replaceWith": new}]},
        lambda file, old, new: {"path": file, "patch": old + new},
    ],
)
@pytest.mark.parametrize("replacement", ["buy oat milk", ""])
def test_a_rule_for_an_edit_covers_later_edits_of_that_file_only(edit, replacement):
    call = pending(edit("/n/a.md", "buy milk", replacement), has_network=False)
    for allow in (call.narrowest(), call.choices()[0]):
        assert not asks(allow, edit("/n/a.md", "x", "y\nz"), has_network=False)
        assert asks(allow, edit("/n/b.md", "x", "y"), has_network=False)


@pytest.mark.parametrize(
    ("tool", "arguments", "has_network"),
    [
        ("delete", {"folder": "INBOX", "search": "news"}, False),
        ("rename", {"dir": "/n", "old": "a", "new": "b"}, False),
        ("edit", {"id": "1", "old_path": "/a", "new_path": "/b"}, False),
        ("edit", {"search": "a", "replace": "b"}, False),
        ("edit", {"path": "/a", "search": "a", "replace": "b"}, True),
    ],
)
def test_arguments_that_may_select_a_target_stay_bound(tool, arguments, has_network):
    call = PendingToolCall(
        scope=f"call-tool s/{tool}", arguments=arguments, has_network=has_network
    )
    assert json.loads(ToolLine.parse(call.choices()[0][0]).where) == arguments


def test_free_argument_does_not_exempt_sibling_values_or_keys():
    allow = [TOOL + ' with any edits.old where {"path": "/a"}']
    assert not asks(allow, {"path": "/a", "edits": [{"old": "x"}]})
    for edit in ("/b", {"old": "x", "path": "/b"}, {"old": {"/b": None}}):
        assert asks(allow, {"path": "/a", "edits": [edit]})


@pytest.mark.parametrize("body", [{"bcc": "eve"}, ["eve"], True, 1])
def test_a_text_argument_is_free_only_if_its_value_is_text(body):
    allow = [TOOL + ' where {"to": "ann"}']
    assert not asks(allow, {"to": "ann", "body": "hello"})
    assert asks(allow, {"to": "ann", "body": body})


def test_any_where_clause_round_trips_or_is_refused():
    chance = random.Random(3)
    tokens = ['"to":', '"body":', '"a"', "1", "NaN", ",", "[", "]", "{", "}", " to "]
    parsed = set()
    for _ in range(2_000):
        line = TOOL + " where {" + "".join(chance.choices(tokens, k=chance.randrange(5))) + "}"
        try:
            rule = ToolLine.parse(line)
        except MalformedInput:
            continue
        assert str(rule) == line
        assert not asks([line], json.loads(rule.where))
        parsed.add(rule.where)
    assert '{"to":"a"}' in parsed
    with pytest.raises(MalformedInput, match="without text arguments"):
        ToolLine.parse(TOOL + ' where {"body": "a"}')


def test_only_rules_whose_values_can_be_swapped_get_a_warning():
    allow = ["append", f"{TOOL} to a", f"{TOOL} to default", TOOL + ' where {"to": "b"}']
    assert not unbound_warnings(allow)
    assert len(unbound_warnings([*allow, f"{TOOL} to b"])) == 1
    assert not unbound_warnings([*allow, f"{TOOL} to b", f"{TOOL} to *"])


@pytest.mark.parametrize(("value", "text"), [("é", '"é"'), ("é\u202e", '"\\u00e9\\u202e"')])
def test_json_is_escaped_only_if_a_character_is_unprintable(value, text):
    assert printable_json(value) == text
