"""Which values of a tool call may be destinations, and which words the owner has typed."""

import pytest

from sandbox.errors import MalformedInput
from sandbox.rules import destinations
from sandbox.rules.destinations import TYPED_CHARS_MAX, VALUE_CHARS_MAX, covers_offline, is_typed


def test_empty_list_items_are_values_because_they_could_encode_data():
    assert destinations.split({"to": [{}, [], ""]}) == (("{}", "[]", '""'), ())


@pytest.mark.parametrize(
    ("chars", "counts"), [(1, True), (TYPED_CHARS_MAX, True), (TYPED_CHARS_MAX + 1, False)]
)
def test_only_words_up_to_the_limit_count_as_typed(chars, counts):
    assert is_typed("a" * chars, "a" * chars) is counts
    url = "://".ljust(chars, "a")
    assert bool(destinations.urls_in(url)) is counts


def test_rules_for_other_tools_list_no_destination():
    allow = ["call-tool mail/send to ann", "call-tool chat/post to eve"]
    assert destinations.listed(allow, "call-tool mail/send") == {"ann"}


@pytest.mark.parametrize(
    ("arguments", "is_covered"),
    [
        ({"to": {"ann": ["ann", ""]}}, True),
        ({"to": ["ann", "eve"]}, False),
        ({"to": "ann", "body": ["eve"]}, False),
    ],
)
def test_offline_rule_checks_nested_values(arguments, is_covered):
    assert covers_offline({"ann"}, arguments, "") is is_covered


def test_destination_may_reach_its_limit():
    destinations.check_destinations(["a" * VALUE_CHARS_MAX])
    with pytest.raises(MalformedInput):
        destinations.check_destinations(["a" * (VALUE_CHARS_MAX + 1)])
