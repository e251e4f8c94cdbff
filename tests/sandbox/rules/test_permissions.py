"""Every permission set must allow a call. Anything else is refused with a hint."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity.errors import Malformed
from identity.trust import CAPS_MAX, NOTHING, Capability, CapRight, Scope, TrustStore
from sandbox.errors import FaultCode
from sandbox.formats.hints import RunOn
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import Url
from sandbox.rules.permissions import (
    Permissions,
    Use,
    capability_syntax_error,
    claimed_hops,
    permissions_of,
    principal_of,
    read_scope,
    refusal,
)
from tests.raising import raises_malformed
from tests.sandbox.fakes import spec
from tests.sandbox.rules.sample_permissions import DID, HINT, USES, fetch, given_to
from tests.strategies import key_of, scopes


def test_tasks_of_the_owner_are_not_limited() -> None:
    assert all(refusal((), use) is None for use in USES.values())


@pytest.mark.parametrize("held", sorted(USES))
@pytest.mark.parametrize("wanted", sorted(USES))
def test_only_granted_caps_are_allowed(held: str, wanted: str) -> None:
    found = refusal((given_to(held),), USES[wanted])
    assert (found is None) == (held == wanted)


def test_refusal_names_the_peer_the_capability_and_a_hint() -> None:
    assert refusal((given_to(),), USES["filesystem"]) == (
        FaultCode.NOT_ALLOWED,
        f"{DID} may not use filesystem here; akshi-node trust add {DID} --cap filesystem",
    )
    _, why = refusal((given_to("filesystem:books"),), USES["filesystem"]) or ("", "")
    assert why.startswith(f"{DID} may not use filesystem for notes here")
    assert why.endswith("--cap filesystem:notes")


def test_calls_without_a_capability_are_refused_to_removed_peers_only() -> None:
    assert refusal((given_to(),), None) is None
    gone = Permissions(DID, hint=HINT, gone="is not trusted any more")
    assert refusal((gone,), None) == (
        FaultCode.NOT_ALLOWED,
        f"{DID} is not trusted any more; {HINT}",
    )


@pytest.mark.parametrize(
    ("cap", "use", "is_allowed"),
    [
        ("http_fetch:GET api.example.com/v1", fetch("https://api.example.com/v1/x"), True),
        ("http_fetch:GET api.example.com/v1", fetch("https://api.example.com/v10"), False),
        ("http_fetch:GET api.example.com/v1", fetch("https://api.example.com/v1", "POST"), False),
        ("http_fetch:api.example.com", fetch("http://api.example.com/v1"), False),
        ("http_fetch:999.1", fetch("https://api.example.com/"), False),
        ("http_fetch:api.example.com", Use(Capability.HTTP_FETCH), False),
        (f"a2a:{DID}/read*", USES["a2a"], True),
        (f"a2a:{key_of(2).did}/read*", USES["a2a"], False),
        ("a2a:self/read*", USES["a2a"], False),
        (f"a2a:{DID}/read*", Use(Capability.A2A), False),
        (f"a2a:{DID}/read*", Use(Capability.A2A, is_any=True), True),
        ("filesystem:n*", USES["filesystem"], True),
        ("filesystem:n*", Use(Capability.FILESYSTEM), False),
        ("mcp:files", USES["mcp"], True),
        ("mcp:files", Use(Capability.MCP, "files"), True),
        ("mcp:files/read", USES["mcp"], True),
        ("mcp:files/read", Use(Capability.MCP, "files"), False),
        ("mcp:files/write", USES["mcp"], False),
        ("mcp:*", Use(Capability.MCP), False),
        ("inference:llama*", USES["inference"], True),
        ("inference:gpt*", USES["inference"], False),
        ("inference:*", Use(Capability.INFERENCE), False),
    ],
)
def test_scope_allows_only_its_own_targets(cap: str, use: Use, is_allowed: bool) -> None:
    assert (refusal((given_to(cap),), use) is None) == is_allowed


def test_payment_requires_a_budget() -> None:
    pay = Use(Capability.SPEND, is_payment=True)
    code, why = refusal((given_to("spend"),), pay) or ("", "")
    assert code == FaultCode.NOT_ALLOWED
    assert why.startswith("no_budget_configured: ")
    assert refusal((given_to(spend="2EUR"),), pay) is None


@given(st.lists(scopes, min_size=1, max_size=4), st.sampled_from(sorted(USES)))
def test_every_limit_must_allow_the_call(several: list[Scope], wanted: str) -> None:
    permissions = [permissions_of(DID, scope) for scope in several]
    alone = [refusal((permission,), USES[wanted]) is None for permission in permissions]
    assert (refusal(permissions, USES[wanted]) is None) == all(alone)


@given(scopes, scopes, st.sampled_from(sorted(USES)))
def test_wider_scope_allows_everything_the_narrower_one_allows(
    wide: Scope, other: Scope, wanted: str
) -> None:
    narrow = wide.intersection(other)
    if refusal((permissions_of(DID, narrow),), USES[wanted]) is None:
        assert refusal((permissions_of(DID, wide),), USES[wanted]) is None


def test_hint_sanitizes_and_quotes_guest_text() -> None:
    use = Use(Capability.MCP, "x'; rm -rf $HOME; '/y")
    _, why = refusal((given_to("mcp:files"),), use) or ("", "")
    assert "--cap 'mcp:x; rm -rf $HOME; /y'" in why


def test_why_no_cap_rejects_invalid_endpoints() -> None:
    assert capability_syntax_error(CapRight.parse("http_fetch:999.1"))
    assert capability_syntax_error(CapRight.parse("http_fetch:api.example.com")) is None
    assert capability_syntax_error(CapRight.parse("http_fetch")) is None
    assert capability_syntax_error(CapRight.parse("journal")) is None


def test_trust_without_caps_allows_nothing() -> None:
    assert all(refusal((permissions_of(DID, NOTHING),), use) for use in USES.values())


_PLACES = st.builds(
    lambda methods, scheme, host, port, path: f"{methods}{scheme}{host}{port}{path}",
    st.sampled_from(["", "GET ", "GET,POST ", "POST "]),
    st.sampled_from(["", "http://", "https://"]),
    st.sampled_from(["example.com", "*.example.com", "a.example.com", "*.a.example.com"]),
    st.sampled_from(["", ":80", ":443", ":8080"]),
    st.sampled_from(["", "/", "/v1", "/v1/", "/v1/x", "/v10"]),
)
_URLS = st.builds(
    lambda scheme, host, port, path: Url.parse(f"{scheme}{host}{port}{path}"),
    st.sampled_from(["http://", "https://"]),
    st.sampled_from(["example.com", "a.example.com", "b.a.example.com", "aexample.com"]),
    st.sampled_from(["", ":80", ":443", ":8080"]),
    st.sampled_from(["", "/v1", "/v1/x", "/v1/x/y", "/v10", "/%761"]),
)


@given(_PLACES, _PLACES, _URLS, st.sampled_from(["GET", "POST", "PUT"]))
def test_grants_and_rules_agree_on_which_endpoint_is_narrower(
    wide: str, narrow: str, url: Url, method: str
) -> None:
    """Two parsers read the same text, and they must agree on what it allows."""
    one, other = (CapRight.parse(f"http_fetch:{place}") for place in (wide, narrow))
    use = Use(Capability.HTTP_FETCH, url=url, method=method)
    if one.covers(other) and refusal((given_to(str(other)),), use) is None:
        assert refusal((given_to(str(one)),), use) is None


def test_tool_scope_does_not_grant_listing_the_tools() -> None:
    listing = Use(Capability.MCP, "files")
    assert refusal((given_to("mcp:files"),), listing) is None
    assert refusal((given_to("mcp:files/*"),), listing) is not None
    assert refusal((given_to("mcp:files/*"),), Use(Capability.MCP, "files/read")) is None


def test_too_many_capabilities_are_rejected_before_parsing() -> None:
    with raises_malformed("capability", match=f"at most {CAPS_MAX}"):
        read_scope(["no capability"] * (CAPS_MAX + 1), None, TrustStore())


@pytest.mark.parametrize(
    ("chain", "claimed"),
    [
        ("", 0),
        ("ann ann/client.ed ann/front", 0),
        ("bob bob/z ann/front", 0),
        ("ann ann/client.ed bob/z", 2),
        ("bob eve bob ann/front", 2),
    ],
)
def test_claimed_hops_are_those_before_the_sending_node(chain: str, claimed: int) -> None:
    assert claimed_hops(chain.split(), "ann") == claimed


def test_budget_of_a_scope_is_only_per_day():
    assert str(read_scope([], "2,50 EUR", TrustStore()).spend) == "2.50EUR/day"
    with pytest.raises(Malformed, match="2EUR/week"):
        read_scope([], "2EUR/week", TrustStore())


def test_use_of_a_url_names_only_its_origin():
    use = Use(Capability.HTTP_FETCH, url=Url.parse("https://a.example/secret"), method="GET")
    assert str(use) == "http_fetch:a.example"


def test_sender_without_a_chain_is_its_own_principal():
    assert principal_of("did:key:zAnn", (), b"") == "did:key:zAnn"


def test_daily_limit_of_a_scope_becomes_money():
    assert given_to(spend="2EUR").spend_per_day == Money.parse("2EUR")


def test_refusal_suggests_no_flags_without_a_command_for_them():
    _, why = refusal((Permissions("a token"),), USES["filesystem"], spec())
    assert why == "a token may not use filesystem here"


@pytest.mark.parametrize(
    ("changes", "remedy"),
    [
        ({}, f"; {RunOn.AGENT_NODE} {HINT} --budget AMOUNT/day"),
        (
            {"name": "laptop"},
            f"; {RunOn.AGENT_NODE} akshi-node trust add laptop --budget AMOUNT/day",
        ),
        ({"hint": "repeat it with"}, "; repeat it with --budget AMOUNT/day"),
        ({"hint": ""}, ""),
    ],
    ids=["peer", "own device", "client", "no command"],
)
def test_missing_budget_names_the_command_that_gives_one(changes, remedy):
    party = replace(given_to("spend"), **changes)
    _, why = refusal((party,), Use(Capability.SPEND, is_payment=True))
    assert why.partition("no amount a day")[2] == remedy


def test_scope_may_have_the_most_capabilities():
    caps = [f"mcp:server{number}" for number in range(CAPS_MAX)]
    assert len(read_scope(caps, None, TrustStore()).caps) == CAPS_MAX


def test_petname_is_resolved_only_as_the_node_of_an_agent_address():
    store = SimpleNamespace(by_petname={"bob": SimpleNamespace(did=DID)}.get)
    scope = read_scope(["a2a:bob/reader", "mcp:bob/read"], None, store)
    assert set(map(str, scope.caps)) == {f"a2a:{DID}/reader", "mcp:bob/read"}
    with pytest.raises(Malformed, match="a2a:bob"):
        read_scope(["a2a:bob"], None, store)


def test_claimed_requester_spends_from_a_separate_total_for_each_sender():
    senders = ("", "bob", "eve")
    accounts = [Permissions("ann", claimed_by=sender).account for sender in senders]
    assert accounts == ["ann", "ann through bob", "ann through eve"]
