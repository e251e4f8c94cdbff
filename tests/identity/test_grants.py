"""Grant chains: strict parsing, and no link that is broader, longer-lived or cyclic."""

import itertools
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity import cbor, envelope, errors
from identity.errors import BadSignature, Expired, FromTheFuture, Malformed, TrustRefused
from identity.grants import (
    _TEXT_CHARS_MAX,
    CHAIN_BYTES_MAX,
    LIFE_MS_MAX,
    LINKS_MAX,
    TEXT_PREFIX,
    Grant,
    grant_bytes,
    make_grant,
    open_grant,
)
from identity.keys import SigningKey
from identity.trust import CapRight, DailySpend, Right, Scope
from tests.identity.signing import sign1
from tests.raising import expect_format, raises_malformed, reason_of
from tests.strategies import key_of, rights, scopes
from tests.vectors.load import vectors

OURS = vectors("grants")
NOW_MS, NETWORK = OURS["now_ms"], OURS["network"]
C, D, E, F, G = map(key_of, range(40, 45))
HOUR_MS = 3_600_000
RIGHTS = [Right.parse("a2a:read*"), Right.parse("journal:notes")]
SCOPE = Scope.of(
    map(CapRight.parse, ["filesystem", "http_fetch:*.example.com", "inference:llama*"]),
    DailySpend.parse("2EUR"),
)


def grant(
    key: SigningKey = C,
    to: SigningKey = D,
    rights: Any = RIGHTS,
    scope: Scope = SCOPE,
    parent: Grant | None = None,
    until_ms: int = NOW_MS + HOUR_MS,
    issued_ms: int = NOW_MS,
) -> Grant:
    return make_grant(
        key,
        to.public_key,
        rights=rights,
        scope=scope,
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=issued_ms,
        until_ms=until_ms,
        parent=parent,
    )


def opened(data: bytes, holder: bytes = D.public_key, **more: Any) -> Grant:
    asked = {"now_ms": NOW_MS, "issuer": C.public_key, **more}
    return open_grant(data, network=NETWORK, holder=holder, **asked)


@pytest.mark.parametrize("case", OURS["accepted"], ids=lambda case: case["name"])
def test_open_grant_accepts_valid_vectors(case: dict[str, Any]) -> None:
    chain, holder = bytes.fromhex(case["chain"]), bytes.fromhex(case["holder"])
    found = open_grant(chain, network=NETWORK, now_ms=NOW_MS + 2_000, holder=holder)
    assert found.id.hex() == case["id"]
    assert str(found) == case["text"]
    assert grant_bytes(case["text"]) == chain == found.raw


@pytest.mark.parametrize("case", OURS["refused"], ids=lambda case: case["name"])
def test_open_grant_rejects_invalid_vectors_with_expected_error(case: dict[str, Any]) -> None:
    chain, holder = bytes.fromhex(case["chain"]), bytes.fromhex(case["holder"])
    with pytest.raises(errors.IdentityError) as refused:
        opened(chain, holder, issuer=bytes.fromhex(case["issuer"]))
    assert reason_of(refused.value) == case["error"]


def test_grant_exposes_its_keys_rights_scope_and_expiry() -> None:
    made = grant(E, F, parent=grant(D, E, parent=grant()))
    assert made == opened(made.raw, F.public_key)
    assert made.keys == tuple(key.public_key for key in (C, D, E, F))
    assert (made.issuer, made.holder) == (C.public_key, F.public_key)
    assert made.until_ms == NOW_MS + HOUR_MS
    assert made.last.covers("a2a", "reader")
    assert not made.last.covers("a2a", "scribe")
    assert made.last.scope == SCOPE


@given(st.frozensets(rights, max_size=4), scopes, st.frozensets(rights, max_size=4), scopes)
def test_grant_cannot_be_wider_than_its_parent(
    held: frozenset[Right], scope: Scope, given_on: frozenset[Right], narrower: Scope
) -> None:
    did = str(C.did)
    scope, narrower = scope.resolve_self(did), narrower.resolve_self(did)
    parent = grant(rights=held, scope=scope)
    may = all(
        any(right.act == other.act and _within(right.glob, other.glob) for other in held)
        for right in given_on
    ) and scope.covers(narrower)
    try:
        child = grant(D, E, rights=given_on, scope=narrower, parent=parent)
    except TrustRefused:
        assert not may
    else:
        assert may
        assert opened(child.raw, E.public_key) == child


def _within(glob: str, other: str) -> bool:
    """Check glob containment independently of the product, by substituting for the stars."""
    fills = ("", "a", "reader", "*x*")
    return all(Right("a2a", other).covers("a2a", glob.replace("*", fill)) for fill in fills)


@given(scopes, scopes)
def test_intersection_of_two_scopes_can_be_delegated(one: Scope, other: Scope) -> None:
    one, other = one.resolve_self(str(C.did)), other.resolve_self(str(C.did))
    grant(D, E, scope=one.intersection(other), parent=grant(scope=one))


@given(st.integers(-2, 2))
def test_grant_cannot_outlive_its_parent(after_ms: int) -> None:
    parent = grant()
    if after_ms > 0:
        with pytest.raises(TrustRefused, match="outlives"):
            grant(D, E, parent=parent, until_ms=parent.until_ms + after_ms)
    else:
        grant(D, E, parent=parent, until_ms=parent.until_ms + after_ms)


def test_grant_lifetime_must_be_positive_and_at_most_one_day() -> None:
    grant(until_ms=NOW_MS + LIFE_MS_MAX)
    for until_ms in (NOW_MS + LIFE_MS_MAX + 1, NOW_MS, NOW_MS - 1):
        with raises_malformed("grant"):
            grant(until_ms=until_ms)


@given(st.integers(-3, 3), st.integers(-3, 3))
def test_expired_grant_stays_expired_if_the_clock_is_set_back(now: int, high: int) -> None:
    made = grant()
    clocks: dict[str, Any] = {
        "now_ms": made.until_ms + now,
        "clock_high_ms": made.until_ms + high,
    }
    if max(now, high) >= 0:
        with pytest.raises(Expired):
            opened(made.raw, **clocks)
        assert made.is_over(max(clocks.values()))
    else:
        assert opened(made.raw, **clocks) == made


def test_grant_from_the_future_is_not_valid_yet() -> None:
    with pytest.raises(FromTheFuture):
        opened(grant(issued_ms=NOW_MS + envelope.SKEW_MS + 1).raw)


def test_grant_chain_has_at_most_four_links() -> None:
    made = grant()
    for giver, holder in itertools.pairwise((D, E, F, G)):
        made = grant(giver, holder, parent=made)
    assert len(made.links) == LINKS_MAX
    assert len(made.raw) <= CHAIN_BYTES_MAX
    with raises_malformed("grant"):
        grant(G, key_of(45), parent=made)


def test_grant_chain_size_is_limited_to_4_kib() -> None:
    long = Scope.of(CapRight("filesystem", f"{n:02}" + "x" * 200) for n in range(40))
    with raises_malformed("grant", match="at most"):
        grant(scope=long)


@pytest.mark.parametrize("back_to", [C, D])
def test_grant_cannot_return_to_an_earlier_holder(back_to: SigningKey) -> None:
    parent = grant(D, E, parent=grant())
    with pytest.raises(TrustRefused, match="contains a cycle"):
        grant(E, back_to, parent=parent)


def test_only_the_holder_can_delegate_a_grant() -> None:
    with pytest.raises(TrustRefused, match="does not hold"):
        grant(E, F, parent=grant())


def test_grant_is_rejected_for_another_holder() -> None:
    with pytest.raises(TrustRefused):
        opened(grant().raw, E.public_key)


def test_chain_with_missing_repeated_or_reordered_link_is_rejected() -> None:
    chain = grant(E, F, parent=grant(D, E, parent=grant())).raw
    links: Any = cbor.loads(chain)
    for other in ([links[0], links[2]], links[1:], links[::-1], [*links, links[2]], links[:2]):
        with pytest.raises((TrustRefused, Malformed)) as refused:
            opened(cbor.dumps(other), F.public_key)
        expect_format(refused.value, "grant")


def test_grant_of_another_network_is_refused() -> None:
    with pytest.raises(BadSignature):
        open_grant(grant().raw, network="other", now_ms=NOW_MS, holder=D.public_key)


CHAIN = grant(D, E, parent=grant()).raw
REFUSALS = (Malformed, TrustRefused, BadSignature, Expired, FromTheFuture)


@given(
    st.binary(max_size=300)
    | st.lists(st.binary(max_size=60), max_size=5).map(cbor.dumps)
    | st.builds(
        lambda at, byte: b"".join((CHAIN[: at % len(CHAIN)], byte, CHAIN[at % len(CHAIN) + 1 :])),
        st.integers(0, 1 << 16),
        st.binary(max_size=2),
    )
)
def test_open_grant_rejects_any_bytes_but_the_valid_chain(data: bytes) -> None:
    try:
        found = opened(data, E.public_key)
    except REFUSALS as refusal:
        expect_format(refusal, "grant")
        return
    assert data == CHAIN == found.raw


@given(st.text() | st.text("aA0-_=+/ \n").map("akshi-grant:".__add__))
def test_grant_bytes_returns_bounded_data_or_raises_malformed(text: str) -> None:
    try:
        data = grant_bytes(text)
    except Malformed as malformed:
        expect_format(malformed, "grant")
        return
    assert len(data) <= CHAIN_BYTES_MAX + 2


def test_grant_text_may_have_line_breaks() -> None:
    text = str(grant())
    assert grant_bytes(f"  {text[:40]}\n{text[40:]}\n") == grant().raw


def test_grant_to_a_weak_key_is_refused() -> None:
    with raises_malformed("grant"):
        make_grant(
            C,
            bytes(32),
            rights=RIGHTS,
            scope=SCOPE,
            network=NETWORK,
            nonce=bytes(16),
            issued_ms=NOW_MS,
            until_ms=NOW_MS + 1,
        )


def test_grant_chain_refuses_other_kinds_of_envelopes() -> None:
    other = envelope.seal(
        C,
        kind=envelope.Kind.RECEIPT,
        body=b"\x80",
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=NOW_MS,
        audience=D.public_key,
    )[1]
    with raises_malformed("grant", match="kind receipt"):
        opened(cbor.dumps([other]))


def signed_chain(payload: bytes) -> bytes:
    """Return a validly signed chain of one link with an arbitrary payload."""
    return cbor.dumps(
        [
            sign1(
                C,
                protected=cbor.dumps({1: -8, 3: envelope.Kind.GRANT.content_type, 4: C.public_key}),
                payload=payload,
                external_aad=cbor.dumps(["akshi-mesh/envelope", 1, NETWORK]),
            )
        ]
    )


def saying(body: object) -> bytes:
    """Like `cheating`, but with an arbitrary body in a well-formed payload."""
    text = body if isinstance(body, bytes) else cbor.dumps(body)  # type: ignore[arg-type]
    fields = {1: bytes(16), 2: D.public_key, 4: NOW_MS, 5: NOW_MS + HOUR_MS, 7: text}
    return signed_chain(cbor.dumps(fields))


def test_valid_signed_link_is_read() -> None:
    assert opened(saying({1: 1, 2: ["a2a:read"], 3: {1: []}})).last.rights


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xff",
        b"\xa1\x01",
        [],
        {1: 1, 2: ["a2a:read"]},
        {1: 1, 2: ["a2a:read"], 3: {1: []}, 4: 1},
        {1: 2, 2: ["a2a:read"], 3: {1: []}},
        {1: True, 2: ["a2a:read"], 3: {1: []}},
        {1: 1, 2: "a2a:read", 3: {1: []}},
        {1: 1, 2: [b"a2a:read"], 3: {1: []}},
        {1: 1, 2: ["journal:x", "a2a:read"], 3: {1: []}},
        {1: 1, 2: ["a2a:read", "a2a:read"], 3: {1: []}},
        {1: 1, 2: ["everything"], 3: {1: []}},
        {1: 1, 2: ["a2a:read"], 3: []},
        {1: 1, 2: ["a2a:read"], 3: {1: ["root"]}},
    ],
    ids=repr,
)
def test_signed_link_with_wrong_fields_is_malformed(body: object) -> None:
    with raises_malformed("grant"):
        opened(saying(body))


@pytest.mark.parametrize(
    "chain", [[1], ["text"], [b"", 1], {}, [b"x"] * (LINKS_MAX + 1), []], ids=repr
)
def test_chain_that_is_not_an_array_of_links_is_malformed(chain: object) -> None:
    with raises_malformed("grant"):
        opened(cbor.dumps(chain))  # type: ignore[arg-type]


@pytest.mark.parametrize("payload", [b"", b"\xff", cbor.dumps([]), cbor.dumps({1: bytes(16)})])
def test_signed_link_that_is_not_an_envelope_is_malformed(payload: bytes) -> None:
    with raises_malformed("grant"):
        opened(signed_chain(payload))


def test_grant_is_over_from_its_expiry_on():
    assert not grant().is_over(NOW_MS + HOUR_MS - 1)
    assert grant().is_over(NOW_MS + HOUR_MS)


@pytest.mark.parametrize(
    "text",
    ["AAAA", TEXT_PREFIX + "A" * 10_000, TEXT_PREFIX + "!!!!"],
    ids=["prefix", "long", "base64"],
)
def test_text_that_is_not_a_token_is_refused(text):
    with raises_malformed("grant"):
        grant_bytes(text)


def test_link_that_is_not_an_envelope_is_refused():
    with raises_malformed("grant"):
        opened(cbor.dumps([b"junk"]))


def test_delegate_cannot_turn_a_right_into_another_kind_with_the_same_name():
    with pytest.raises(TrustRefused):
        grant(D, E, rights=[Right.parse("a2a:notes")], parent=grant())


def test_chain_that_is_not_an_array_is_malformed():
    with pytest.raises(Malformed):
        open_grant(
            cbor.dumps(7), network=NETWORK, now_ms=NOW_MS, holder=D.public_key, issuer=C.public_key
        )


def test_text_may_just_reach_its_limit():
    longest = TEXT_PREFIX.ljust(_TEXT_CHARS_MAX, "!")
    with raises_malformed("grant", match="not valid base64"):
        grant_bytes(longest)
    with raises_malformed("grant", match="as `grant make` prints it"):
        grant_bytes(longest + "!")
