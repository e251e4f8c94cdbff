"""Capability scopes: parsing, containment, intersection and union."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity import cbor
from identity.errors import Malformed
from identity.permissions import MICRO_MAX, SCOPE_CHARS_MAX
from identity.trust import (
    CAPS_MAX,
    NOTHING,
    SPEND,
    Capability,
    CapRight,
    DailySpend,
    Scope,
    matches,
)
from tests.raising import expect_format, raises_malformed
from tests.strategies import cap_rights, cbor_values, daily_spends, dids, key_of, scopes

DID = str(key_of(1).did)


@given(cap_rights)
def test_cap_parse_and_str_are_inverse(cap: CapRight) -> None:
    assert CapRight.parse(str(cap)) == cap


@given(daily_spends)
def test_daily_amount_parse_and_str_are_inverse(amount: DailySpend) -> None:
    assert DailySpend.parse(str(amount)) == amount


@given(
    st.text()
    | st.builds(
        lambda name, rest: f"{name}:{rest}",
        st.sampled_from(Capability),
        st.text("*a/:.0-9,G []did:key", max_size=40),
    )
)
def test_cap_parse_round_trips_or_raises_malformed(text: str) -> None:
    try:
        cap = CapRight.parse(text)
    except Malformed as malformed:
        expect_format(malformed, "capability")
        return
    assert str(cap) == text
    assert cap.covers(cap)


@given(st.text() | st.from_regex(r"\d{1,12}(\.\d{0,8})?[A-Za-z]{0,9}(/day)?", fullmatch=True))
def test_daily_amount_parse_round_trips_or_raises_malformed(text: str) -> None:
    try:
        amount = DailySpend.parse(text)
    except Malformed as malformed:
        expect_format(malformed, "capability")
        return
    assert DailySpend.parse(str(amount)) == amount
    assert amount.micro > 0


@pytest.mark.parametrize(
    "text",
    [
        "",
        ":",
        "shell",
        "database:notes",
        "database:x",
        "spend:2EUR",
        "filesystem:",
        "filesystem:a/b",
        "filesystem:..\n",
        "http_fetch:",
        "http_fetch:get example.com",
        "http_fetch:https://user@example.com",
        "http_fetch:example.com/a/../b",
        "http_fetch:example.com/%2e%2e",
        "http_fetch:private example.com",
        "http_fetch:redirects example.com",
        "http_fetch:ftp://example.com",
        "a2a:reader",
        "a2a:self/",
        "a2a:laptop/reader",
        "a2a:@Gpu/reader",
        "a2a:did:key:zNope/reader",
        "mcp:a/b/c",
        "mcp:/b",
        "inference:",
        "filesystem:" + "a" * 256,
    ],
)
def test_cap_parse_refuses_ambiguous_text(text: str) -> None:
    with raises_malformed("capability", match=r"^capability "):
        CapRight.parse(text)


@pytest.mark.parametrize("text", ["0EUR", "-1EUR", "1e3EUR", "NaNEUR", "1.0000001EUR", "1", "1eur"])
def test_daily_amount_parse_refuses_invalid_text(text: str) -> None:
    with raises_malformed("capability", match=r"^capability "):
        DailySpend.parse(text)


@pytest.mark.parametrize(
    ("wide", "narrow"),
    [
        ("filesystem", "filesystem:notes"),
        ("filesystem:n*", "filesystem:notes"),
        ("http_fetch", "http_fetch:example.com"),
        ("http_fetch:example.com", "http_fetch:GET example.com"),
        ("http_fetch:example.com", "http_fetch:example.com/v1"),
        ("http_fetch:example.com/v1", "http_fetch:example.com/v1/prices"),
        ("http_fetch:*.example.com", "http_fetch:api.example.com"),
        ("http_fetch:*.example.com", "http_fetch:*.api.example.com"),
        ("http_fetch:example.com", "http_fetch:https://example.com:443"),
        ("mcp:files", "mcp:files/read"),
        ("mcp:files/*", "mcp:files/read"),
        ("mcp:*", "mcp:files/re*"),
        ("inference:llama*", "inference:llama3:8b"),
        ("a2a", f"a2a:{DID}/reader"),
        (f"a2a:{DID}/read*", f"a2a:{DID}/reader"),
    ],
)
def test_cap_covers_narrower_caps_only(wide: str, narrow: str) -> None:
    assert CapRight.parse(wide).covers(CapRight.parse(narrow))
    other_way = CapRight.parse(narrow).covers(CapRight.parse(wide))
    assert other_way == (narrow == "http_fetch:https://example.com:443")


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("http_fetch:example.com/v1", "http_fetch:example.com/v10"),
        ("http_fetch:example.com", "http_fetch:http://example.com"),
        ("http_fetch:example.com", "http_fetch:example.com:8443"),
        ("http_fetch:example.com", "http_fetch:api.example.com"),
        ("http_fetch:*.example.com", "http_fetch:example.com"),
        ("http_fetch:*.example.com", "http_fetch:badexample.com"),
        ("http_fetch:GET example.com", "http_fetch:POST example.com"),
        ("filesystem:notes", "filesystem:books"),
        ("filesystem:n*s", "filesystem:*"),
        (f"a2a:{DID}/*", f"a2a:{key_of(2).did}/*"),
        (f"a2a:{DID}/*", "a2a:self/reader"),
        ("mcp:files/read", "mcp:files"),
        ("filesystem", "database"),
    ],
)
def test_cap_does_not_cover_similar_names(one: str, other: str) -> None:
    assert not CapRight.parse(one).covers(CapRight.parse(other))


@given(scopes, scopes)
def test_scope_intersection_is_covered_by_both_scopes(one: Scope, other: Scope) -> None:
    both = one.intersection(other)
    assert one.covers(both)
    assert other.covers(both)
    if one.covers(other):
        assert both.covers(other)


@given(scopes, scopes, scopes)
def test_scope_covers_is_transitive(one: Scope, other: Scope, third: Scope) -> None:
    within, deeper = one.intersection(other), one.intersection(other).intersection(third)
    assert within.covers(deeper)
    assert one.covers(deeper)


@given(scopes)
def test_every_scope_covers_the_empty_scope(scope: Scope) -> None:
    assert scope.covers(NOTHING)
    assert NOTHING.covers(scope) == (scope == NOTHING)


@given(scopes, dids)
def test_scope_from_value_rejects_unresolved_self_address(scope: Scope, did: object) -> None:
    absolute = scope.resolve_self(str(did))
    assert Scope.from_value(cbor.loads(cbor.dumps(absolute.to_value()))) == absolute
    if absolute != scope:
        with raises_malformed("capability", match=r"^capability "):
            Scope.from_value(scope.to_value())


@given(
    st.one_of(
        cbor_values,
        st.fixed_dictionaries(
            {1: st.lists(st.sampled_from(["spend", "mcp", "a2a", 7, "x"]), max_size=4)},
            optional={2: st.lists(st.sampled_from([1, 0, -1, True, "EUR", "e"]), max_size=3)},
        ),
    )
)
def test_scope_from_value_round_trips_or_raises_malformed(value: object) -> None:
    try:
        scope = Scope.from_value(value)
    except Malformed as malformed:
        expect_format(malformed, "cbor", "capability")
        return
    assert scope.to_value() == value


def test_scope_with_budget_requires_spend_capability() -> None:
    with raises_malformed("capability", match=r"^capability "):
        Scope(frozenset(), DailySpend.parse("1EUR"))
    assert SPEND in Scope.of([], DailySpend.parse("1EUR")).caps


def test_scope_does_not_cover_budget_in_another_currency() -> None:
    euros, sats = (Scope.of([], DailySpend.parse(text)) for text in ("2EUR", "1SAT"))
    assert not euros.covers(sats)
    assert euros.intersection(sats).spend is None


def test_scope_has_a_maximum_number_of_caps() -> None:
    caps = [CapRight("filesystem", f"shelf-{number}") for number in range(CAPS_MAX + 1)]
    assert len(Scope.of(caps[:CAPS_MAX]).caps) == CAPS_MAX
    with raises_malformed("capability", match=r"^capability "):
        Scope.of(caps)


def test_scope_from_value_rejects_oversized_or_invalid_capability_list() -> None:
    caps = sorted(f"inference:m{n}" for n in range(CAPS_MAX + 1))
    Scope.from_value({1: caps[:-1]})
    for wrong in (caps, "journal", [1], ["spend", "journal"], ["spend", "spend"]):
        with raises_malformed("cbor"):
            Scope.from_value({1: wrong})


def test_scope_union_has_all_caps_and_the_larger_amount() -> None:
    journal, web = CapRight("journal"), CapRight("http_fetch")
    one, two = (
        Scope.of([journal], DailySpend.parse("1EUR")),
        Scope.of([web], DailySpend.parse("2EUR")),
    )
    for joined in (one.join(two), two.join(one)):
        assert {journal, web} <= joined.caps
        assert joined.spend == DailySpend.parse("2EUR")
    sats = Scope.of([web], DailySpend.parse("5SAT"))
    assert one.join(sats).spend == DailySpend.parse("1EUR")
    assert Scope.of([journal]).join(sats).spend == DailySpend.parse("5SAT")
    assert one.join(Scope.of([web])).spend == DailySpend.parse("1EUR")
    full = Scope(frozenset(CapRight("inference", f"m{n}") for n in range(CAPS_MAX)))
    assert len(full.join(one).caps) <= CAPS_MAX
    assert SPEND in full.join(one).caps


@pytest.mark.parametrize(
    ("micro", "currency"),
    [
        (0, "EUR"),
        (-1, "EUR"),
        (True, "EUR"),
        (1.0, "EUR"),
        (2**53, "EUR"),
        (1, "eur"),
        (1, "E"),
        (1, "EUROEUROE"),
    ],
)
def test_daily_spend_rejects_invalid_amount_or_currency(micro: int, currency: str) -> None:
    with raises_malformed("capability", match=r"^capability "):
        DailySpend(micro, currency)


def test_cap_parse_explains_that_agent_only_modifiers_are_not_allowed() -> None:
    with raises_malformed("capability", match="leave them out here"):
        CapRight.parse("http_fetch:private http://127.0.0.1:8080")


def scope_of(*caps):
    return Scope.of(map(CapRight.parse, caps), None)


def test_self_is_resolved_only_in_the_address_of_an_agent():
    assert scope_of("a2a:self/reader").resolve_self(DID) == scope_of(f"a2a:{DID}/reader")
    for cap in ("a2a", f"a2a:{key_of(2).did}/reader", "mcp:self/read"):
        assert scope_of(cap).resolve_self(DID) == scope_of(cap)


def test_intersection_keeps_the_narrower_of_two_capabilities():
    wide, narrow = scope_of("filesystem", "database"), scope_of("filesystem:notes", "journal")
    assert wide.intersection(narrow) == narrow.intersection(wide) == scope_of("filesystem:notes")


def test_middle_piece_of_a_glob_may_start_the_text():
    assert matches("*a*", "ab")


@pytest.mark.parametrize(
    ("held", "wanted"),
    [
        ("http_fetch:GET a.example", "http_fetch:GET a.example/v1"),
        ("http_fetch:*.a.example", "http_fetch:*.a.example/v1"),
        ("filesystem", "filesystem"),
    ],
)
def test_capability_covers_an_equal_or_narrower_one(held, wanted):
    assert CapRight.parse(held).covers(CapRight.parse(wanted))


def test_target_is_covered_by_a_bare_capability_and_never_if_it_is_malformed():
    assert CapRight("filesystem").covers_target("notes")
    assert not CapRight.parse("http_fetch:a.example").covers_target("a.example/../x")
    assert not CapRight.parse("mcp:*").covers_target("/tool")


def test_only_an_agent_address_can_be_relative():
    assert CapRight.parse("mcp:self/tool").is_absolute


def test_scope_text_is_validated_and_bounded():
    longest = "a.example/".ljust(SCOPE_CHARS_MAX, "a")
    assert CapRight("http_fetch", longest).scope == longest
    assert CapRight("inference", "llama*").scope == "llama*"
    for capability, scope in (("http_fetch", f"{longest}a"), ("inference", "a b")):
        with pytest.raises(Malformed):
            CapRight(capability, scope)


def test_scope_without_a_budget_covers_no_budget():
    caps = [CapRight("spend")]
    assert not Scope.of(caps, None).covers(Scope.of(caps, DailySpend(MICRO_MAX, "EUR")))


def test_combined_scopes_leave_room_for_spend():
    many = Scope.of([CapRight("filesystem", f"f{at}") for at in range(CAPS_MAX)], None)
    assert len(many.join(many).caps) == len(many.intersection(many).caps) == CAPS_MAX - 1


def test_scope_is_printed_with_its_budget():
    caps = [CapRight("mcp"), CapRight("spend")]
    budget = DailySpend.parse("2EUR")
    assert str(Scope.of(caps, budget)) == f"mcp, spend {budget}"
    assert str(Scope.of(caps, None)) == "mcp, spend"
    assert str(Scope.of([], None)) == "nothing"


def test_final_slash_does_not_narrow_an_endpoint():
    wide = CapRight.parse("http_fetch:slash.example/v1/")
    assert wide.covers(CapRight.parse("http_fetch:slash.example/v1/x"))


@pytest.mark.parametrize("capability", ["filesystem", "inference"])
def test_name_in_a_scope_may_not_have_spaces(capability):
    assert CapRight.parse(f"{capability}:a-b").scope == "a-b"
    with raises_malformed("capability", match="the name of a"):
        CapRight.parse(f"{capability}:a b")
