"""Agent addresses and patterns: canonical forms, and globs only in patterns."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities.a2a import TARGET_LENGTH_MAX, AgentAddress, AgentPattern, SendTask
from sandbox.errors import MalformedInput
from tests.sandbox.fakes import FRIEND, ME

NAMES = st.text("ab_.-*", min_size=1, max_size=8)


@pytest.mark.parametrize("text", [f"{FRIEND}/reader", "friend/reader", "self/r", "Jürgen/x-1.b_"])
def test_address_parse_and_str_are_inverse(text: str) -> None:
    assert str(AgentAddress.parse(text)) == text
    assert str(AgentPattern.parse(text)) == text


@pytest.mark.parametrize(
    "text",
    [
        *("", "/", "reader", "friend/", "/reader", "friend/a/b", "friend/.a", "friend/-a"),
        *("did:key:z6Mk/reader", "did:web:example.org/reader", f"{FRIEND[:-1]}/x", "fr iend/a"),
        *("friend/a*", "*/a", "fri:end/a", "friend/a\n", "a" * 65 + "/x", "friend/" + "a" * 65),
    ],
)
def test_address_parse_refuses_invalid_text(text: str) -> None:
    with pytest.raises(MalformedInput):
        AgentAddress.parse(text)


@pytest.mark.parametrize("text", ["", "*", "*/*", "friend/", "friend/a?", "friend/[a]", "did:x/*"])
def test_pattern_requires_one_node_and_a_simple_glob(text: str) -> None:
    with pytest.raises(MalformedInput):
        AgentPattern.parse(text)


@given(st.text())
def test_address_parse_round_trips_or_raises_malformed(text: str) -> None:
    for kind in (AgentAddress, AgentPattern):
        try:
            assert str(kind.parse(text)) == text
        except MalformedInput:
            continue


@given(NAMES, st.text("ab_.-", min_size=1, max_size=8))
def test_pattern_star_matches_any_part(glob: str, name: str) -> None:
    expected = re.fullmatch(".*".join(map(re.escape, glob.split("*"))), name) is not None
    assert AgentPattern.parse(f"friend/{glob}").covers_name(name) == expected


def test_address_resolves_names_to_dids() -> None:
    resolve = {"friend": FRIEND}.get
    for kind in (AgentAddress, AgentPattern):
        assert kind.parse("self/a").did(me=ME, resolve=resolve) == ME
        assert kind.parse("friend/a").did(me=ME, resolve=resolve) == FRIEND
        assert kind.parse(f"{FRIEND}/a").did(me=ME, resolve=resolve) == FRIEND
        assert kind.parse("nobody/a").did(me=ME, resolve=resolve) is None


@pytest.mark.parametrize(
    ("pattern", "address", "is_covered"),
    [
        ("bob/read*", "bob/read", True),
        ("bob/*e*", "bob/editor", True),
        ("bob/read*", "bob/writer", False),
        ("bob/read*", "eve/reader", False),
    ],
)
def test_pattern_covers_an_address_only_if_node_and_agent_match(pattern, address, is_covered):
    assert AgentPattern.parse(pattern).covers(address) is is_covered


def test_tag_is_checked_from_its_first_character():
    assert AgentAddress.parse("@g/reader").node == "@g"
    with pytest.raises(MalformedInput):
        AgentAddress.parse("@!gpu/reader")


def test_continued_task_shows_its_parts_and_refuses_other_keys():
    parts = [{"text": "hello"}]
    assert SendTask.read("bob/a", parts).shown_arguments is None
    continued = SendTask.read("bob/a", {"continue": parts})
    assert continued.shown_arguments == ("bob/a", continued.parts_json)
    with pytest.raises(MalformedInput):
        SendTask.read("bob/a", {"continue": parts, "hidden": "text"})


def test_overlong_address_is_not_parsed_for_a_listing():
    assert SendTask.listed_in("a" * (TARGET_LENGTH_MAX + 1)) == ""
    with pytest.raises(MalformedInput):
        SendTask.listed_in("a" * TARGET_LENGTH_MAX)
