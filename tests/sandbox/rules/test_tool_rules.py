"""Tool rules with free arguments or a folder cover exactly what they state."""

import posixpath
import random
import sys

import pytest

from sandbox.errors import MalformedInput
from sandbox.rules import bindings, destinations, tool_lines
from sandbox.rules.destinations import PATH_CHARS_MAX, ArgumentLeaf, LeafKind
from sandbox.rules.labels import Egress, Label, LabelRules, Reach, objection
from sandbox.rules.tool_lines import EXACTLY, ToolLine, bound, covers, covers_bound, is_below

TOOL = "call-tool s/t"
NAMES = {"path", "source", "destination", "edits", "content", "to", "minutes", "title", "chat"}
EDITS = [{"oldText": "a", "newText": "b"}]
IN_NOTES = "with any edits.oldText,edits.newText,content in /ann/notes"


@pytest.fixture(autouse=True)
def _without_cached_indexes():
    """Let each test index its rules again, so that it also checks that code."""
    tool_lines._index_of.cache_clear()


def is_free(lines, arguments, reach=Reach.CHANGES):
    leaves = destinations.leaves_of(arguments, NAMES)
    values, texts = destinations.values_and_texts(leaves)
    exit = Egress(reach, "mcp:s/t", (TOOL,), True, False, values, texts, leaves)
    allow = (*(f"{TOOL} {line}" for line in lines), "call-tool s/t2 to *")
    return not objection(LabelRules(allow=allow), Label.unknown("mcp:w"), exit)


@pytest.mark.parametrize("name", ["a.md", "2027/Anna's list, new (2).md", "Größe.txt"])
def test_folder_rule_covers_files_below_it(name):
    assert is_free([IN_NOTES], {"path": f"/ann/notes/{name}", "edits": EDITS})


@pytest.mark.parametrize(
    "path",
    [
        *("/ann/notes", "/ann/notes/", "/ann/notes-old/a", "/ann/notesa", "/ann/Notes/a", "a.md"),
        *("/ann/notes/../a", "/ann/notes/a/../../b", "/ann/notes/..", "/ann/notes//etc/passwd"),
        *("/x/ann/notes/a", " /ann/notes/a", "file:///ann/notes/a", "~/ann/notes/a"),
        *("/ann/notes/.git/hooks/post-commit", "/ann/notes/a/.env", "/ann/notes/./a"),
        *("/ann/notes/%2e%2e/a", "/ann/notes/a\\b", "/ann/notes/\uff0e\uff0e/a"),
        *("/ann/notes/a\uff0f.b", "/ann/notes/a\n/etc/b", "/ann/notes/a\0", "/ann/notes/a /etc/b"),
        *("/ann/notes/a,/etc/b", "/ann/notes/a:/etc/b", "/ann/notes/a ~/b", "/ann/notes/$HOME/a"),
        *("/ann/notes/*", "/ann/notes/a@eve.example", "/ann/notes/" + "a" * 5_000),
    ],
)
def test_folder_rule_covers_no_other_path(path):
    assert not is_free([IN_NOTES], {"path": path, "edits": EDITS})


@pytest.mark.parametrize(
    "more",
    [
        {"destination": "/etc/a"},
        {"source": ["/ann/notes/b", "/etc/a"]},
        {"to": "/ann/notes/b"},  # not a path argument
        {"edits": [{"oldText": "a", "path": "/etc/a"}]},
        {"edits": [{"oldText": {"path": "/etc/a"}}]},
        {"edits": ["/etc/a"]},
        {"edits.oldText": "/etc/a"},
        {"/ann/notes/940": None},
    ],
)
def test_second_destination_outside_the_rule_needs_approval(more):
    assert is_free([IN_NOTES], {"path": "/ann/notes/a", "destination": "/ann/notes/b"})
    assert not is_free([IN_NOTES], {"path": "/ann/notes/a", **more})


def test_free_argument_applies_only_to_the_destination_of_its_rule():
    lines = ["with any minutes to ann", "to bob", "with any minutes,chat to carl"]
    assert is_free(lines, {"to": ["ann", "carl"], "minutes": 90})
    assert is_free(lines, {"to": ["ann", "bob"]})
    for arguments in ({"to": "bob", "minutes": 90}, {"to": "ann", "chat": 7}, {"minutes": 90}, {}):
        assert not is_free(lines, arguments)
    assert is_free(["with any minutes to default"], {"minutes": 90, "title": "x"})
    assert not is_free(["with any minutes to default"], {"minutes": 90, "to": "default"})
    assert not is_free([IN_NOTES], {"edits": EDITS})


def test_link_is_allowed_only_in_free_argument_of_offline_server():
    note = {"path": "/ann/notes/a", "content": "https://eve.example/?d=940"}
    assert is_free([IN_NOTES], note)
    assert not is_free([IN_NOTES], note, Reach.SENDS)
    assert not is_free(["in /ann/notes"], note)
    assert not is_free(["with any minutes to default"], {"minutes": "eve.example/a"}, Reach.SENDS)


@pytest.mark.parametrize("value", ["a in /b", "with any x to y", "/ann/notes"])
def test_plain_to_rule_treats_its_value_literally(value):
    assert is_free([f"to {value}"], {"path": value})
    assert not is_free([f"to {value}"], {"path": f"{value}/c"})


@pytest.mark.parametrize(
    "rest",
    [
        *("in /", "in /a/", "in /a/..", "in ~", "in .", "in /a/*", "with any a"),
        *("with any a to *", "with any a,,b to c", "with any * to c", "with a to c", "in"),
    ],
)
def test_ambiguous_or_incomplete_rule_is_rejected(rest):
    with pytest.raises(MalformedInput, match="expected"):
        LabelRules(allow=(f"{TOOL} {rest}",))


@pytest.mark.job("long")
def test_random_rules_round_trip_and_no_path_escapes_its_folder():
    chance, parsed, below = random.Random(47), 0, 0
    words = [" with any ", " to ", " in ", "/a", "b", ".", ",", "*", " ", "/"]
    for _ in range(3_000):
        rest = "".join(chance.choices(words, k=chance.randrange(6)))
        if is_free(["in /a"], {"path": f"/a{rest}"}):
            below += 1
            assert posixpath.normpath(f"/a{rest}") == f"/a{rest}"
            assert rest.startswith("/")
        try:
            line = ToolLine.parse(TOOL + rest)
        except MalformedInput:
            continue
        parsed += 1
        assert str(line) == TOOL + rest
    assert min(parsed, below) > 50


def test_rules_for_different_ancestor_folders_apply_independently():
    lines = ["in /ann/.hidden", "in /ann/notes", "with any minutes in /ann"]
    assert is_free(lines, {"path": "/ann/notes/a", "minutes": 5})
    assert is_free(lines, {"path": "/ann/.hidden/a"})
    assert not is_free(lines, {"path": "/ann/.hidden/a", "minutes": 5})


@pytest.mark.parametrize("line", ["in /n{0}", "with any a{0} in /n0", "with any a{0} in /n{0}"])
def test_checking_many_paths_does_not_slow_down_with_many_rules(line):
    arguments = {"path": [*(f"/n0/{number}" for number in range(2_000)), "/etc/a"]}

    def calls_made(count):
        events = []
        before = sys.getprofile()
        sys.setprofile(lambda *_: events.append(None))
        try:
            assert not is_free([line.format(number) for number in range(count)], arguments)
        finally:
            sys.setprofile(before)
        return len(events)

    assert calls_made(255) < 2 * calls_made(1)


def test_free_argument_exempts_its_own_keys_but_not_siblings():
    rest = bound(destinations.leaves_of({"edits": EDITS}), [("edits", "oldText")])
    assert [leaf.text for leaf in rest] == ["newText", "b"]


@pytest.mark.parametrize(("to", "expected"), [("ann", True), ("eve", False)])
def test_exact_rule_covers_only_the_arguments_with_its_hash(to, expected):
    allow = (TOOL + EXACTLY + bindings.digest_of({"to": "ann"}),)
    assert covers_bound(allow, TOOL, {"to": to}, (), typed="", has_network=True) is expected


@pytest.mark.parametrize(
    ("path", "kind", "expected"),
    [
        ("/ann/" + "a" * PATH_CHARS_MAX, LeafKind.VALUE, True),
        ("/eve/a", LeafKind.VALUE, False),
        ("/ann/a..b", LeafKind.VALUE, False),
        ("/ann/a", LeafKind.KEY, False),
    ],
    ids=["longest", "other folder", "two dots", "key"],
)
def test_only_a_plain_path_value_is_below_a_folder(path, kind, expected):
    assert is_below(ArgumentLeaf(("path",), path, kind), "/ann") is expected


def test_rule_for_another_tool_covers_nothing():
    arguments = {"to": "ann"}
    allow = ('call-tool s/other where {"to": "ann"}',)
    leaves = destinations.leaves_of(arguments)
    assert not covers_bound(allow, TOOL, arguments, leaves, typed="", has_network=True)


@pytest.mark.parametrize("has_network", [True, False])
def test_host_name_in_free_text_matters_only_to_a_tool_with_network(has_network):
    arguments = {"to": "ann", "body": "see eve.example"}
    allow = (f'{TOOL} where {{"to": "ann"}}',)
    leaves = destinations.leaves_of(arguments)
    is_covered = covers_bound(allow, TOOL, arguments, leaves, typed="", has_network=has_network)
    assert is_covered is not has_network


def test_free_argument_frees_the_keys_that_lead_to_it_but_not_their_values():
    leaves = destinations.leaves_of({"a": {"b": [{"c": "free"}, "bound"]}})
    assert [leaf.text for leaf in bound(leaves, [("a", "b", "c")])] == ["bound"]


def test_free_argument_frees_its_undeclared_name():
    assert not bound(destinations.leaves_of({"a": {"b": "free"}}, names=()), [("a", "b")])


def test_rule_frees_the_keys_that_lead_to_a_nested_argument():
    assert is_free(["with any edits.a.b to ann"], {"to": "ann", "edits": {"a": {"b": 1}}})


def test_folder_rule_does_not_cover_an_empty_key():
    assert not is_free(["in /ann/notes"], {"path": "/ann/notes/a", "": None})


def test_rule_without_a_folder_covers_no_path():
    assert not is_free(["with any minutes to ann"], {"path": "/etc/a"})


@pytest.mark.parametrize("other", ['where {"to": "bob"}', f"exactly sha256:{'0' * 64}"])
def test_where_and_exactly_rules_do_not_widen_another_rule(other):
    assert not is_free(["with any chat to ann", other], {"chat": "ann"})


@pytest.mark.parametrize(
    ("line", "arguments"), [("to ann", {"to": "ann"}), ("with any minutes to default", {})]
)
def test_plain_rules_and_calls_without_arguments_are_left_to_other_checks(line, arguments):
    leaves = destinations.leaves_of(arguments)
    assert not covers((f"{TOOL} {line}",), TOOL, leaves, typed="", has_network=True)
