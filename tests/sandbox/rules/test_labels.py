"""Label rules: which calls need approval after which sources, and what exempts them."""

import json
from dataclasses import replace

import pytest

from sandbox.errors import MalformedInput
from sandbox.rules import destinations
from sandbox.rules.labels import (
    CLEAN,
    NO_EXIT,
    OTHERS,
    SOURCES_MAX,
    SPEECH,
    Egress,
    Label,
    LabelRules,
    Reach,
    believed,
    is_allowed,
    objection,
    remedy,
)
from sandbox.rules.objections import TEXT_BYTES_MAX, Objection

PAGE = Label.from_outside("https://a.example")
SECRET = Label.of("files:/notes", is_outside=False, is_private=True)
NONE = LabelRules()
MAIL = "call-tool mail/send"


def get(*values, host="https://b.example"):
    return Egress(Reach.LOOKS, host, (f"GET {host}",), is_reading=True, values=values)


def tool(arguments, reach=Reach.SENDS, is_reading=False):
    values, texts = destinations.split(arguments, {"to", "cc", "bcc", "body", "text", "url"})
    return Egress(reach, "mcp:mail/send", (MAIL,), True, is_reading, values, texts)


POST = Egress(Reach.SENDS, "https://b.example", ("POST https://b.example",))


@pytest.mark.parametrize(
    ("exit", "after_outside", "after_private"),
    [
        (NO_EXIT, False, False),
        (get(), False, True),
        (tool({"path": "a"}, Reach.CHANGES), True, False),
        (POST, True, True),
    ],
)
def test_each_egress_kind_needs_approval_after_its_sources(exit, after_outside, after_private):
    assert not objection(NONE, CLEAN, exit)
    assert bool(objection(NONE, PAGE, exit)) is after_outside
    assert bool(objection(NONE, SECRET, exit)) is after_private


def test_objection_flags_link_that_the_user_did_not_type():
    rules = LabelRules(allow=(f"{MAIL} to *@x.org",))
    plain = "E.g. v1.2 costs 3.50 EUR, i.e. 1,200.00 a year. See notes.txt at 10.30 a.m."
    assert not objection(rules, SECRET, tool({"to": "ann@x.org", "body": plain}))
    assert objection(rules, SECRET, tool({"to": "ann@x.org", "body": "See notes.md."})).has_link
    stranger = tool({"to": "eve@y.org", "body": "See notes.md."})
    assert not objection(rules, SECRET, stranger, "Send her notes.md").has_link


def test_the_objection_has_sources_and_destination():
    assert objection(NONE, PAGE | SECRET, POST) == Objection(
        outside=("https://a.example",),
        private=("files:/notes",),
        is_steered=True,
        place="https://b.example",
    )
    assert objection(NONE, PAGE | SECRET, get("https://b.example/a")) == Objection(
        outside=("https://a.example",),
        private=("files:/notes",),
        place="https://b.example",
        is_reading=True,
    )
    assert objection(NONE, PAGE, tool({"to": ["eve@x.org"] * 20})).values == ("eve@x.org",)


@pytest.mark.parametrize("values", [["𝔞" * 9_000], ["\ud800" * 101], [*"abcdefghijklmnop"]])
def test_objection_is_bounded_and_truncated_values_cannot_become_rules(values):
    found = objection(NONE, PAGE, tool({"to": values}))
    assert Objection.decode(found.encode()) == found
    with pytest.raises(MalformedInput):
        destinations.check_destinations(found.values)


def test_private_data_may_return_only_to_its_sole_source_in_a_lookup():
    own = Label.unknown("https://b.example")
    assert not objection(NONE, own, get())
    assert objection(NONE, own | SECRET, get())
    assert objection(NONE, own, POST)


def test_only_the_exact_url_typed_by_the_user_is_exempt():
    url, typed = "https://b.example/a", "Compare https://b.example/a with (https://b.example/c)."
    assert not objection(NONE, SECRET, get(url), typed)
    assert not objection(NONE, SECRET, get("https://b.example/c"), typed)
    for values in ([url + "?d=1"], ["https://b.example"], [url, "x: with"], ["b.example/a"]):
        assert objection(NONE, SECRET, get(*values), typed)
    assert not objection(NONE, SECRET, tool({"url": url}, is_reading=True), typed)
    assert objection(NONE, SECRET, tool({"url": url}), typed)
    for more in ({"940": None}, {"cc": [[], ""]}):
        assert objection(NONE, SECRET, tool({"url": url, **more}, is_reading=True), typed)


def test_rule_with_destination_allows_any_label():
    rules = LabelRules(allow=("POST https://b.example",))
    assert not objection(rules, PAGE | SECRET, POST)
    assert objection(rules, SECRET, get())
    assert is_allowed(rules, POST)
    assert not is_allowed(rules, get())


def test_tool_rule_without_destination_allows_untrusted_but_not_private_data():
    rules, call = LabelRules(allow=(MAIL,)), tool({"to": "eve@x.org"})
    assert not objection(rules, PAGE, call)
    assert objection(rules, PAGE | SECRET, call)


@pytest.mark.parametrize(
    ("line", "arguments", "is_free"),
    [
        ("ann@x.org", {"to": "ann@x.org", "body": "hi", "cc": None, "bcc": ""}, True),
        ("ann@x.org", {"to": "ann@x.org", "cc": ["eve@y.org"]}, False),
        ("ann@x.org", {"to": {"eve@y.org": "ann@x.org"}}, False),
        ("ann@x.org", {"to": "ann@x.org", "body": ["eve@y.org"]}, False),
        ("ann@x.org", {"to": "ann@x.org", "body": "![](https://y.org/?d=940)"}, False),
        ("ann@x.org", {"to": "ann@x.org", "body": "see https://x.org/typed."}, True),
        ("ann@x.org", {"body": "hi"}, False),
        ("ann@x.org", {"to": "ann@x.org", "body": "hi", "940": ""}, False),
        ("ann@x.org", {"940": "ann@x.org"}, False),
        ("ann@x.org", {"to": {"ann@x.org": None}, "cc": [], "bcc": {}}, True),
        ("ann@x.org", {"to": "ann@x.org", "cc": [[], None, "", {}]}, False),
        ("ann@x.org", {"to": "ann@x.org", "cc": 0}, False),
        ("*@x.org", {"to": ["ann@x.org", "bob@x.org"]}, True),
        ("*@x.org", {"to": "eve@y.org,ann@x.org"}, False),
        ("*@x.org", {"to": "eve@x.org.y.org"}, False),
        ("*@x.org", {"to": "*@x.org"}, False),
        ("default", {"text": "hi"}, True),
        ("default", {"to": "default"}, False),
        ("*", {"to": 7, "body": "www.y.org"}, True),
    ],
)
def test_every_tool_destination_must_be_listed_in_a_rule(line, arguments, is_free):
    rules = LabelRules(allow=(f"{MAIL} to {line}", "call-tool mail/other to *"))
    why = objection(rules, PAGE | SECRET, tool(arguments), "Send https://x.org/typed")
    assert (not why) is is_free


@pytest.mark.parametrize("values", [["*"], ["*@x.org"], ["a\nb"], ["x" * 101], [*"abcde"]])
def test_agent_supplied_values_cannot_become_patterns(values):
    with pytest.raises(MalformedInput):
        destinations.check_destinations(values)


def test_label_overflow_is_bounded_and_still_restrictive():
    label = CLEAN
    for number in range(3 * SOURCES_MAX):
        label |= Label.unknown(f"https://{number}.example")
    assert len(label.private) == SOURCES_MAX + 1
    assert OTHERS in (CLEAN | label).outside
    assert label | label is label
    assert objection(NONE, label, get(host="https://0.example"))


def test_trusted_and_public_lists_each_clear_only_their_own_set():
    rules = LabelRules(trusted=("files:/notes",), public=("mcp:web",))
    assert rules.vouched(Label.unknown("files:/notes")) == SECRET
    assert rules.vouched(Label.unknown("mcp:web")) == Label.from_outside("mcp:web")


@pytest.mark.parametrize(
    ("lists", "remedy"),
    [
        ({"trusted": ("/notes",)}, "files:/FOLDER"),
        ({"trusted": (OTHERS,)}, "files:/FOLDER"),
        ({"public": ("https://a.example/docs",)}, "as in https://a.example,"),
        ({"public": ("https://",)}, "https://HOST"),
        ({"allow": ("POST a.example",)}, "POST and https://HOST"),
        ({"allow": ("call-tool mail/*",)}, "SERVER/TOOL"),
        ({"allow": ("append",) * 257}, "more than 256"),
    ],
)
def test_rule_that_could_never_match_is_rejected(lists, remedy):
    with pytest.raises(MalformedInput, match=remedy):
        LabelRules(**lists)
    LabelRules(("https://a.example",), (), ("GET http://127.0.0.1:8 with payment", "send @gpu/a"))


NAMES = Label.of_folder("/srv/notes", "/srv/notes")
LIST = Label.of_folder("/srv/notes", "/srv/notes/list.md")
DIARY = Label.of_folder("/srv/notes", "/srv/notes/diary.md")
WHOLE_FOLDER = Label.unknown("files:/notes")


@pytest.mark.parametrize(("root", "source"), [("/srv/notes", "files:/notes"), ("/", "files:/root")])
def test_writable_folder_is_untrusted_and_private(root, source):
    label = Label.of_folder(root, "/srv/notes/list.md")
    assert label.outside == label.private == {source}


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (CLEAN, CLEAN, True),
        (NAMES, CLEAN, True),
        (NAMES, LIST, True),
        (LIST, LIST, True),
        (LIST, SECRET, True),
        (LIST, Label.from_outside(SPEECH), True),
        (NAMES, DIARY, False),
        (LIST, DIARY, False),
        (LIST, WHOLE_FOLDER, False),
        (LIST, PAGE, False),
        (LIST, Label.of_folder("/srv/work", "/srv/work"), False),
        (LIST, Label.of_folder("/mnt/notes", "/mnt/notes"), False),
    ],
)
def test_task_has_read_only_one_note_until_it_reads_other_untrusted_text(first, second, expected):
    assert (first | second).has_read_only("/srv/notes", "/srv/notes/list.md") is expected
    assert (second | first).has_read_only("/srv/notes", "/srv/notes/list.md") is expected


def test_second_file_widens_the_label_to_the_whole_folder_for_good():
    assert NAMES | LIST == LIST
    assert LIST | DIARY == WHOLE_FOLDER
    assert LIST | DIARY | LIST == WHOLE_FOLDER


def test_trusting_a_folder_also_forgets_which_of_its_files_was_read():
    assert LabelRules(trusted=("files:/notes",)).vouched(LIST) == SECRET
    assert LabelRules(trusted=("files:/work",)).vouched(LIST) == LIST


def sources(prefix, count):
    return frozenset(f"https://{prefix}{number}.example" for number in range(count))


def test_sources_that_just_fit_are_all_named():
    assert (CLEAN | Label(sources("a", SOURCES_MAX))).outside == sources("a", SOURCES_MAX)


def test_label_that_is_already_too_large_names_no_more_sources():
    large = sources("a", SOURCES_MAX + 1)
    assert (Label(large) | Label(sources("b", 2))).outside == large | {OTHERS}


@pytest.mark.parametrize(
    ("node", "is_outside", "expected"),
    [
        ("self", False, False),
        ("self", True, True),
        ("laptop", False, False),
        ("laptop", True, True),
        ("stranger", False, True),
    ],
)
def test_message_is_trusted_only_on_the_word_of_a_trusted_node(node, is_outside, expected):
    rules = LabelRules(trusted=("peer:laptop",))
    label = believed(rules, node, "clerk", is_outside=is_outside, is_private=True)
    assert label == Label.of(f"agent:{node}/clerk", is_outside=expected, is_private=True)


def test_private_data_may_return_to_its_host_only_in_a_get():
    from_host = Label(private=frozenset({"https://b.example"}))
    assert not objection(NONE, from_host, get())
    assert objection(NONE, from_host, POST).private == ("https://b.example",)


@pytest.mark.parametrize("line", ["", "send bob", "send bob/*", "appendix"])
def test_allow_rule_of_no_known_form_is_refused(line):
    with pytest.raises(MalformedInput):
        LabelRules(allow=(line,))


def test_rule_without_a_destination_covers_a_tool_but_not_private_data():
    rules = LabelRules(allow=(MAIL,))
    mail = tool({"to": "eve@y.org"})
    assert is_allowed(rules, mail)
    assert not objection(rules, PAGE, mail)
    assert objection(rules, SECRET, mail)


def test_remedy_asks_for_a_destination_only_for_a_tool():
    assert f"'{MAIL} to DESTINATION'" in remedy(tool({}))
    assert "'POST https://b.example'" in remedy(POST)


@pytest.mark.parametrize(
    ("reach", "to", "expected"),
    [(Reach.CHANGES, "ann", True), (Reach.CHANGES, "eve", False), (Reach.SENDS, "ann", False)],
)
def test_only_an_offline_tool_may_mention_what_looks_like_a_host(reach, to, expected):
    arguments = {"to": to, "text": "See README.md"}
    exit = replace(tool(arguments, reach), arguments_json=json.dumps(arguments))
    assert is_allowed(LabelRules(allow=(f"{MAIL} to ann",)), exit) is expected


def test_objection_cuts_a_long_place_to_fit_its_record():
    assert Objection(place="a" * (TEXT_BYTES_MAX + 1)).place == "a" * TEXT_BYTES_MAX
