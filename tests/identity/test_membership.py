"""Fleet memberships and revocation lists: validation, limits and encoding."""

import contextlib
import json
import random
import re
from pathlib import Path

import pytest

from identity import cbor, membership
from identity.envelope import SKEW_MS, Kind, open_envelope
from identity.errors import Expired, FromTheFuture, IdentityError, Malformed, TrustRefused
from identity.keys import SigningKey
from identity.membership import LIFE_MS, open_membership, open_revocations
from identity.trust import Fleet, Right, TagLine, TrustStore
from tests.forging import one_bit_off
from tests.memberships import DAY_MS, NETWORK, Signers
from tests.vectors.load import vectors

NOW_MS = 1_800_000_000_000
FLEET, REGISTRAR, MEMBER, OTHER = (SigningKey.from_seed(bytes([n]) * 32) for n in (6, 7, 8, 9))
KEY, INVITATION = MEMBER.public_key, bytes([10]) * 32
ACME = Signers(NOW_MS, FLEET, REGISTRAR, may_give=("ci", "gpu*"))
CHAIN = ACME.chain(KEY, "ci", "gpu", name="gpu-7", invitation=INVITATION)
LIST = ACME.revocations(3, OTHER.public_key, invitations=[INVITATION])
BODY = {1: "gpu-7", 2: ["ci"]}
PAGE = Path(__file__).parents[2] / "docs" / "spec" / "fleet.md"


def refused_chains():
    """Return invalid chains, each with the name of its expected error."""
    first, second = cbor.loads(CHAIN)
    brief = Signers(NOW_MS, FLEET, REGISTRAR, until_ms=NOW_MS + DAY_MS)
    ahead = Signers(NOW_MS + DAY_MS, FLEET, REGISTRAR)
    return {
        "a forged appointment": (cbor.dumps([one_bit_off(first), second]), "BadSignature"),
        "a forged membership": (cbor.dumps([first, one_bit_off(second)]), "BadSignature"),
        "another network": (
            Signers(NOW_MS, FLEET, REGISTRAR, network="x").chain(KEY),
            "BadSignature",
        ),
        "another's": (ACME.chain(OTHER.public_key), "TrustRefused"),
        "signed by the member": (ACME.unchecked(KEY, BODY, by=MEMBER), "TrustRefused"),
        "a tag not to be given": (ACME.unchecked(KEY, {1: "a", 2: ["admin"]}), "TrustRefused"),
        "another appointment": (cbor.dumps([brief.appointment.raw, second]), "TrustRefused"),
        "outlives its appointment": (brief.unchecked(KEY, BODY), "TrustRefused"),
        "ended": (ACME.unchecked(KEY, BODY, issued_ms=NOW_MS - 9, expires_ms=NOW_MS), "Expired"),
        "from tomorrow": (ahead.chain(KEY), "FromTheFuture"),
        "a pattern as a tag": (ACME.unchecked(KEY, {1: "a", 2: ["gpu*"]}), "Malformed"),
        "tags out of order": (ACME.unchecked(KEY, {1: "a", 2: ["gpu", "ci"]}), "Malformed"),
        "a name with an @": (ACME.unchecked(KEY, {1: "a@acme", 2: []}), "Malformed"),
        "the name self": (ACME.unchecked(KEY, {1: "self", 2: []}), "Malformed"),
        "a field for rights": (ACME.unchecked(KEY, BODY | {4: ["a2a:*"]}), "Malformed"),
        "a list": (LIST, "Malformed"),
        "the other way round": (cbor.dumps([second, first]), "Malformed"),
        "one link": (cbor.dumps([second]), "Malformed"),
        "three links": (cbor.dumps([first, second, second]), "Malformed"),
    }


def refused_lists():
    def unchecked(body, **more):
        return ACME.unchecked(None, body, kind=Kind.REVOKED_MEMBERS, **more)

    body = {1: 1, 2: b"", 3: b""}
    ended = Signers(NOW_MS - 9, FLEET, REGISTRAR, until_ms=NOW_MS)
    return {
        "forged": (one_bit_off(LIST), "BadSignature"),
        "signed by a member": (unchecked(body, by=MEMBER), "TrustRefused"),
        "for one reader": (unchecked(body, audience=KEY), "TrustRefused"),
        "of an ended appointment": (ended.revocations(1), "Expired"),
        "number zero": (unchecked(body | {1: 0}), "Malformed"),
        "half a key": (unchecked(body | {2: bytes(48)}), "Malformed"),
        "a key twice": (unchecked(body | {2: bytes(64)}), "Malformed"),
        "a membership": (CHAIN, "Malformed"),
    }


def computed_vectors():
    def rows(cases):
        return [{"name": n, "data": data.hex(), "error": e} for n, (data, e) in cases.items()]

    return {
        "source": "this project, docs/spec/fleet.md",
        "licence": "Apache-2.0",
        "network": NETWORK,
        "now_ms": NOW_MS,
        "fleet": str(FLEET.did),
        "holder": str(MEMBER.did),
        "membership": {"data": CHAIN.hex(), "name": "gpu-7", "tags": ["ci", "gpu"]},
        "list": {"data": LIST.hex(), "number": 3, "keys": [str(OTHER.did)]},
        "refused_memberships": rows(refused_chains()),
        "refused_lists": rows(refused_lists()),
    }


def opened(data, now_ms=NOW_MS, **more):
    return open_membership(data, network=NETWORK, now_ms=now_ms, holder=KEY, **more)


def opened_list(data):
    return open_revocations(data, network=NETWORK, now_ms=NOW_MS)


def test_membership_exposes_fleet_and_tags_and_lasts_at_most_seven_days():
    one = opened(CHAIN, NOW_MS + LIFE_MS - 1)
    assert (one.fleet, one.registrar) == (FLEET.public_key, REGISTRAR.public_key)
    assert (one.name, one.tags, one.invitation) == ("gpu-7", {"ci", "gpu"}, INVITATION)
    assert one.until_ms == NOW_MS + 7 * DAY_MS
    assert opened(CHAIN, NOW_MS + 99 * DAY_MS, may_be_over=True) == one
    with pytest.raises(Malformed, match="valid for at most"):
        ACME.chain(KEY, until_ms=NOW_MS + LIFE_MS + 1)


@pytest.mark.parametrize(
    ("read", "cases"), [(opened, refused_chains), (opened_list, refused_lists)]
)
def test_invalid_memberships_and_revocation_lists_raise_expected_error(read, cases):
    for name, (data, error) in cases().items():
        with pytest.raises(IdentityError) as refusal:
            read(data)
        assert type(refusal.value).__name__ == error, name


def test_membership_expires_exactly_at_until_ms():
    one = opened(CHAIN)
    assert (one.is_over(one.until_ms - 1), one.is_over(one.until_ms)) == (False, True)


def test_fleet_of_returns_fleet_key_of_chain_or_revocation_list():
    assert membership.fleet_of(CHAIN) == membership.fleet_of(LIST) == FLEET.public_key
    assert opened_list(LIST).fleet == FLEET.public_key
    with pytest.raises(Malformed):
        membership.fleet_of(cbor.dumps(cbor.loads(CHAIN)[::-1]))


def test_revocation_list_matches_key_invitation_or_replaced_registrar():
    revokes, ours, former = opened_list(LIST).revokes, REGISTRAR.public_key, OTHER.public_key
    assert not revokes(KEY, b"", ours, NOW_MS)
    assert revokes(OTHER.public_key, b"", ours, NOW_MS)
    assert revokes(KEY, INVITATION, ours, NOW_MS)
    assert revokes(KEY, b"", former, NOW_MS - 1)
    assert not revokes(KEY, b"", former, NOW_MS), "only a later appointment replaces"
    assert not revokes(KEY, b"", ours, NOW_MS - 1), "the same registrar, appointed again"


def test_list_from_replaced_registrar_never_outranks_its_successor():
    highest = opened_list(ACME.revocations(membership.NUMBER_MAX))
    successor = opened_list(Signers(NOW_MS + 1, FLEET, OTHER).revocations(1))
    assert opened_list(LIST).rank < highest.rank < successor.rank


def test_registrar_rejects_weak_key_and_unauthorized_tag():
    with pytest.raises(Malformed):
        ACME.chain(bytes(32))
    with pytest.raises(TrustRefused, match="may not give the tag admin"):
        ACME.chain(KEY, "admin")


def test_timestamp_above_number_max_is_rejected():
    Signers(NOW_MS, FLEET, REGISTRAR, until_ms=membership.NUMBER_MAX)
    with pytest.raises(Malformed, match="out of range"):
        Signers(NOW_MS, FLEET, REGISTRAR, until_ms=membership.NUMBER_MAX + 1)


def test_the_largest_membership_and_the_largest_list_fit():
    tags = [f"{number:032}" for number in range(membership.TAGS_MAX)]
    large = Signers(NOW_MS, may_give=tuple(tags), name="f" * 64, until_ms=NOW_MS + 99 * DAY_MS)
    assert len(opened(large.chain(KEY, *tags, name="m" * 64, invitation=INVITATION)).tags) == 16
    keys = [number.to_bytes(32) for number in range(membership.REVOKED_KEYS_MAX + 1)]
    invitations = keys[: membership.REVOKED_INVITATIONS_MAX]
    assert len(opened_list(large.revocations(1, *keys[1:], invitations=invitations)).keys) == 1_600
    with pytest.raises(Malformed):
        large.revocations(1, *keys)


@pytest.mark.parametrize(("read", "good"), [(opened, CHAIN), (opened_list, LIST)])
def test_corrupted_membership_or_revocation_list_is_rejected(read, good):
    chance = random.Random(1)
    for _ in range(600):
        at = chance.randrange(len(good))
        changed = (
            good[:at] + chance.randbytes(chance.randrange(3)) + good[at + chance.randrange(3) :]
        )
        if changed != good:
            with pytest.raises(IdentityError):
                read(changed)


@pytest.mark.job("long")
def test_arbitrary_signed_body_opens_or_raises_identity_error():
    chance, read = random.Random(1), 0
    values = ["a", "", "A b", [], ["ci"], [1], [["ci"]], b"", bytes(32), 1, -1, 1 << 60, None, {}]
    for _ in range(600):
        body = {**BODY, chance.randrange(5): chance.choice(values)}
        with contextlib.suppress(IdentityError):
            read += opened(ACME.unchecked(KEY, body)).tags <= {"ci"}
        body = {1: 1, 2: b"", 3: b"", chance.randrange(5): chance.choice(values)}
        with contextlib.suppress(IdentityError):
            read += opened_list(ACME.unchecked(None, body, kind=Kind.REVOKED_MEMBERS)).number > 0
    assert read > 50


def test_trust_file_round_trips_with_fleets_and_tags():
    plain = TrustStore().add(KEY, petname="bob")
    fleet = Fleet(FLEET.public_key, "acme", (TagLine("ci", frozenset({Right.parse("a2a:*")})),))
    for store in (plain.with_fleet(fleet), plain.add(KEY, tags=["gpu"])):
        assert TrustStore.from_json(store.to_json()) == store
    assert plain.with_fleet(fleet).without_fleet(fleet.key).to_json() == plain.to_json()
    assert "fleets" not in plain.to_json()


def test_edited_fleet_in_trust_file_round_trips_or_is_rejected():
    chance, read = random.Random(1), 0
    store = TrustStore().add(KEY, petname="bob", tags=["gpu"])
    text = store.with_fleet(Fleet(FLEET.public_key, "acme", (TagLine("ci"),))).to_json()
    values = ["bob", "*", "A", "", str(MEMBER.did), [], ["a2a:x"], ["x"], [{}], [1], {}, 1, None]
    for _ in range(600):
        document = json.loads(text)
        (fleet,) = document["fleets"]
        part = chance.choice([document, fleet, fleet["lines"][0], document["trusted"][0]])
        part[chance.choice([*part, "caps", "spend"])] = chance.choice(values)
        with contextlib.suppress(Malformed):
            edited = TrustStore.from_json(json.dumps(document))
            assert TrustStore.from_json(edited.to_json()) == edited
            assert not (edited.by_petname("bob") and edited.find_fleet("bob"))
            read += 1
    assert read > 30


def test_fleet_vectors_and_spec_match_computed_bytes():
    assert vectors("fleet") == computed_vectors()
    page = PAGE.read_text()
    found = re.findall(r"^```hex (\w+)\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    parts = zip(
        [*cbor.loads(CHAIN), cbor.loads(LIST)[1]], (REGISTRAR.public_key, KEY, None), strict=True
    )
    bodies = [open_envelope(one, network=NETWORK, me=me, now_ms=NOW_MS).body for one, me in parts]
    assert [bytes.fromhex(block) for _, block in found] == [*bodies, CHAIN]
    for limit in (
        "CHAIN_BYTES_MAX",
        "LIST_BYTES_MAX",
        "REVOKED_KEYS_MAX",
        "REVOKED_INVITATIONS_MAX",
    ):
        assert f"at most {getattr(membership, limit):,} " in page


def test_membership_ends_with_its_appointment_by_default():
    brief = Signers(NOW_MS, FLEET, REGISTRAR, until_ms=NOW_MS + DAY_MS)
    made = membership.make_membership(
        REGISTRAR,
        brief.appointment,
        KEY,
        name="a",
        tags=(),
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=NOW_MS,
    )
    assert opened(made.raw).until_ms == NOW_MS + DAY_MS


def test_expired_appointment_is_refused():
    raw = Signers(NOW_MS - 9, FLEET, REGISTRAR, until_ms=NOW_MS).appointment.raw
    with pytest.raises(Expired):
        membership.open_appointment(
            raw, network=NETWORK, now_ms=NOW_MS, registrar=REGISTRAR.public_key
        )


def test_membership_cannot_be_moved_to_another_appointment_of_its_registrar():
    other = Signers(NOW_MS - 1, FLEET, REGISTRAR, may_give=("*",))
    with pytest.raises(TrustRefused, match="different registrar certificate"):
        opened(cbor.dumps([other.appointment.raw, cbor.loads(CHAIN)[1]]))


def test_neither_certificate_may_be_issued_beyond_the_clock_skew():
    assert opened(CHAIN, NOW_MS - SKEW_MS).name == "gpu-7"
    ahead = Signers(NOW_MS + DAY_MS, FLEET, REGISTRAR)
    for signers, issued_ms in ((ACME, NOW_MS + DAY_MS), (ahead, NOW_MS)):
        times = {"issued_ms": issued_ms, "expires_ms": NOW_MS + 2 * DAY_MS}
        with pytest.raises(FromTheFuture):
            opened(signers.unchecked(KEY, {1: "a", 2: []}, **times))


@pytest.mark.parametrize("body", [{1: "a@b", 2: []}, {1: "acme", 2: ["A B"]}])
def test_appointment_with_an_invalid_name_or_tag_is_malformed(body):
    with pytest.raises(Malformed):
        membership._AppointmentBody.decode(cbor.dumps(body))


def test_issue_time_of_a_list_without_an_expiry_must_fit_the_database():
    late = ACME.unchecked(
        None,
        {1: 1, 2: b"", 3: b""},
        kind=Kind.REVOKED_MEMBERS,
        issued_ms=membership.NUMBER_MAX + 1,
        expires_ms=None,
    )
    with pytest.raises(Malformed, match="out of range"):
        opened_list(late)


def test_third_link_is_refused_before_it_is_decoded():
    with pytest.raises(Malformed, match="more than 3 values"):
        opened(cbor.dumps([b"link"] * 3))
