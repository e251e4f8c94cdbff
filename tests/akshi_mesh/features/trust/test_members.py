"""Fleet members' permissions, names and limits, and their stored chains and revocation lists."""

import contextlib
import random
from unittest.mock import Mock, call

import pytest

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.features.trust import members
from akshi_mesh.features.trust.effects import TrustEffects
from akshi_mesh.features.trust.fleet_links import FleetEvent, ListRank
from akshi_mesh.features.trust.members import SHARES
from akshi_mesh.features.trust.peer_policy import PeerPolicy
from akshi_mesh.features.trust.service import trust_changes
from akshi_mesh.transport.errors import HandshakeFailed
from akshi_mesh.transport.handshake import Card, Response
from identity.errors import IdentityError, Malformed, TrustRefused
from identity.keys import Did
from identity.trust import Capability
from identity.trust_entries import RemovalState, UpstreamRemoval
from sandbox.rules.permissions import Use, refusal
from sync.errors import StoreFull
from sync.storage.database import Database
from sync.tasks.events import RightsChanged
from tests.akshi_mesh.features.trust.member_node import NOW_MS, Node
from tests.akshi_mesh.features.trust.world import ME
from tests.memberships import DAY_MS, Signers, fresh_key

INVITATION = bytes([1]) * 32


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path / "home")


def rights(node, key):
    return sorted(map(str, node.trust.lookup(key).rights))


def test_member_has_union_of_tag_and_entry_permissions(node):
    node.trust.add("acme", tags=["gpu"], allow=["a2a:render"])
    both, bare = node.member("ci", "gpu"), node.member()
    assert (rights(node, both), rights(node, bare)) == (["a2a:clerk", "a2a:render"], [])
    assert len(node.trust.store) == 0
    node.trust.add("acme", tags=["*"], allow=["journal:news"])
    node.trust.add(str(Did(bare)), allow=["a2a:own"])
    node.restart()
    assert rights(node, bare) == ["a2a:own", "journal:news"]
    node.trust.remove_tag("acme", "ci")
    assert rights(node, both) == ["a2a:render", "journal:news"]
    node.trust.remove("acme")
    assert (node.trust.lookup(both), rights(node, bare)) == (None, ["a2a:own"])


def test_permissions_granted_as_member_end_with_membership(node):
    revoked, ended, paired = (node.member() for _ in range(3))
    node.trust.add(str(Did(paired)))
    for key in (revoked, ended, paired):
        node.trust.add(str(Did(key)), allow=["journal:notes"], as_member=True)
    node.book.apply(node.acme.revocations(1, revoked, paired))
    node.restart()
    assert (node.trust.may_dial(revoked), rights(node, ended)) == (False, ["journal:notes"])
    node.now_ms += 8 * DAY_MS
    node.book.apply(node.acme.revocations(2))  # a new list drops expired memberships
    assert [node.trust.is_trusted(key) for key in (revoked, ended, paired)] == [0, 0, 1]
    assert node.book.take(ended, node.acme.chain(ended, later_ms=8 * DAY_MS)) is None
    assert rights(node, ended) == ["journal:notes"]


def test_suspended_key_does_not_return_as_a_member(node):
    key = node.member("ci")
    node.trust.add(str(Did(key)))
    removal = UpstreamRemoval(ME.public_key, 0, "ab" * 16 + ":0", (), RemovalState.SUSPENDED)
    node.trust.replace(node.trust.store.with_removals({key: removal}))
    node.restart()
    assert (node.trust.lookup(key), node.trust.scope(key)) == (None, None)
    assert not node.trust.may_dial(key)


def test_member_cannot_remove_own_fleet_without_tag_option(node):
    node.book.join(node.acme.chain(ME.public_key, "ci"))
    with pytest.raises(BadRequest, match="--tag"):
        node.trust.remove("acme")
    assert node.trust.own_tags() == {"ci"}
    node.book.leave()
    node.trust.remove("acme")
    assert not node.trust.store.fleets


def test_tag_capabilities_apply_only_to_agents_of_that_tag(node):
    node.trust.add("acme", tags=["gpu"], allow=["a2a:render"], caps=["filesystem"])
    key = node.member("ci", "gpu")
    assert node.why_no_files(key, "render") is None
    assert f"akshi-node trust add {node.acme.did} --tag ci --cap filesystem" in node.why_no_files(
        key
    )
    node.book.apply(node.acme.revocations(1, key))
    assert "is not trusted here any more" in node.why_no_files(key, "render")


def test_refused_task_hints_trust_command_for_tag(node):
    policy = PeerPolicy({"render": None}, journals=(), me=ME.public_key, trust=node.trust)
    for tags, shown in ((["gpu"], "gpu"), ([], "'*'")):
        key = node.member(*tags)
        line = f"akshi-node trust add {node.acme.did} --tag {shown} --allow a2a:render"
        assert policy.may_task(key, "render").endswith(line)
        node.trust.add(node.acme.did, tags=[shown.strip("'")], allow=["a2a:render"])
        assert policy.may_task(key, "render") is None


def test_trust_command_for_member_with_own_entry_extends_the_rule_that_allows_the_agent(node):
    key = node.member("gpu")
    node.trust.add("acme", tags=["gpu"], allow=["a2a:render", "a2a:clerk"])
    node.trust.add(str(Did(key)), allow=["a2a:clerk"])
    for_tag = f"akshi-node trust add {node.acme.did} --tag gpu"
    for_entry = f"akshi-node trust add {Did(key)}"
    assert node.trust.command_for(key, "render") == for_tag
    assert node.trust.command_for(key, "clerk") == for_entry
    assert node.trust.command_for(key, "unlisted") == for_entry


def test_members_with_tag_share_budget_unless_one_has_its_own(node):
    node.trust.add("acme", tags=["ci"], spend="2EUR/day")
    first, second, rich = (node.member("ci") for _ in range(3))
    node.trust.add(str(Did(rich)), allow=["a2a:clerk"], spend="5EUR/day")
    accounts = [
        {party.who: party.spend_per_day.micro for party in node.permissions(key)}
        for key in (first, second, rich)
    ]
    assert accounts[0].items() & accounts[1].items() == {
        (f"the tag ci of {node.acme.did}", 2_000_000)
    }
    assert accounts[2] == {str(Did(rich)): 5_000_000}


def test_fleet_of_any_size_shares_fixed_number_of_quotas(node):
    keys = [node.member() for _ in range(3 * SHARES)]
    sponsors = [node.trust.sponsor_of(key) for key in keys]
    assert len(set(sponsors[:SHARES])) == len(set(sponsors)) == SHARES
    node.book.take(keys[0], node.acme.chain(keys[0], "ci", later_ms=1))
    node.now_ms += 8 * DAY_MS
    node.restart()
    assert [node.trust.sponsor_of(key) for key in keys] == sponsors


def test_member_name_cannot_impersonate_petname_or_fleet(node):
    bob = fresh_key()
    node.trust.add(str(bob.did), name="bob")
    poser = node.member(name="bob")
    assert (node.trust.name_of(poser), node.trust.name_of(bob.public_key)) == ("bob@acme", "bob")
    assert (node.trust.find("bob"), node.trust.find("bob@acme")) == (bob.public_key, poser)
    with pytest.raises(NotFound):
        node.trust.find("eve@acme")
    other = Signers(NOW_MS, name="bob")
    node.book.join(other.chain(ME.public_key))
    assert node.trust.store.fleets[other.key.public_key].name is None
    for who, name in ((other.did, "bob"), (other.did, "acme"), ("bob", "acme")):
        with pytest.raises(TrustRefused, match="belongs to"):
            node.trust.add(who, name=name)


def test_tag_labels_known_node_without_granting_permissions(node):
    bob, ann, member = fresh_key(), fresh_key(), node.member("gpu")
    node.trust.add(str(bob.did), name="bob")
    node.trust.add("bob", tags=["gpu"])
    node.trust.add(str(ann.did), address="127.0.0.1:1", tags=["gpu", "ci"])
    assert node.trust.tagged("gpu") == sorted([bob.public_key, ann.public_key, member])
    assert rights(node, ann.public_key) == []  # a label is not a membership
    node.trust.remove_tag("bob", "gpu")
    assert node.trust.tags_of(bob.public_key) == set()
    assert list(node.trust.store.fleets) == [node.acme.key.public_key]


def test_invalid_fleet_trust_change_leaves_store_unchanged(node):
    before, member = node.trust.store, str(Did(node.member()))
    for error, change in (
        (BadRequest, lambda: node.trust.add("acme", allow=["a2a:*"])),
        (BadRequest, lambda: node.trust.add("acme", tags=["ci"], until_ms=NOW_MS + 1)),
        (Malformed, lambda: node.trust.add("acme", tags=["gpu", "GPU"])),
        (Malformed, lambda: node.trust.add(member, tags=["*"])),
        (NotFound, lambda: node.trust.remove_tag("acme", "gpu")),
        (NotFound, lambda: node.trust.remove_tag("acme", "ci", "a2a:other")),
        (BadRequest, lambda: node.trust.remove_right("acme", "a2a:clerk")),
        (BadRequest, lambda: node.trust.remove(member)),
    ):
        with pytest.raises(error):
            change()
    assert node.trust.store == before


def test_trust_changes_lists_fleet_and_tag_changes(node):
    before = node.trust.store
    node.trust.add("acme", tags=["gpu"], name="corp")
    node.trust.remove_tag("corp", "ci")
    codes = [code for code, *_ in trust_changes(before, node.trust.store)]
    assert codes == ["fleet-named", "tag-removed", "tag-given"]


def test_older_chain_does_not_restore_tag(node):
    key = node.member("ci")
    older = node.book.chain_of(key)
    assert node.book.take(key, node.acme.chain(key, later_ms=1)) is None
    assert node.book.take(key, older) is None
    assert (rights(node, key), node.trust.tagged("ci")) == ([], [])


def test_membership_expiry_is_reported_once_and_name_is_kept(node):
    key, later = node.member("ci", name="old"), node.member("ci", until_ms=NOW_MS + 2 * DAY_MS)
    node.told.clear()
    for days, ended in ((1, []), (1, [later]), (5, [later, key]), (1, [later, key])):
        node.now_ms += days * DAY_MS
        node.book.sweep()
        assert node.told == ended
    assert node.book.take(key, node.book.chain_of(key)) == "the peer's fleet membership has ended"
    assert (node.trust.is_trusted(key), node.trust.may_dial(key)) == (False, True)
    assert (node.trust.name_of(key), node.trust.tagged("ci")) == ("old@acme", [])


def test_sender_of_waiting_task_is_dialed_before_membership_expires(node):
    waiting, links, mesh = node.member("ci"), Mock(), Mock()
    node.member("ci")
    links.is_linked.return_value = False
    others = {"addresses": Mock(), "settled_ms": int, "active": lambda: [waiting]}
    effects = TrustEffects(me=ME.public_key, mesh=mesh, links=links, trust=node.trust, **others)
    node.book.on_change.append(effects.members_changed)
    for days, dials in ((3, []), (2, [call(waiting)]), (0, [call(waiting)])):
        node.now_ms += days * DAY_MS
        effects.expire()
        assert links.need.call_args_list == dials
    node.now_ms += 2 * DAY_MS
    effects.expire()  # no TrustLost, which would delete the results that it has not fetched
    assert {type(call.args[0]) for call in mesh.handle_task_event.call_args_list} == {RightsChanged}
    assert links.need.call_args_list == [call(waiting)] * 2  # it may have renewed
    assert node.trust.may_renew(waiting)
    node.book.apply(node.acme.revocations(1, waiting))
    assert not node.trust.may_renew(waiting)


def test_revocation_list_covers_keys_and_invitations_and_never_rolls_back(node):
    by_key, by_line, stays = node.member(), node.member(invitation=INVITATION), node.member()
    unseen = fresh_key().public_key
    node.told.clear()
    assert node.book.apply(node.acme.revocations(2, by_key, unseen, invitations=[INVITATION]))
    assert sorted(node.told) == sorted([by_key, by_line])
    node.restart()
    assert not node.book.apply(node.acme.revocations(1))
    assert not node.book.apply(node.acme.revocations(2))
    assert [node.trust.may_dial(key) for key in (by_key, by_line, unseen, stays)] == [0, 0, 0, 1]
    new = fresh_key().public_key
    assert "revoked" in node.book.take(new, node.acme.chain(new, invitation=INVITATION))
    assert "revoked" in node.book.take(by_key, node.acme.chain(by_key, later_ms=1))


def test_revocation_list_does_not_affect_other_fleet(node):
    key, other = node.member(), Signers(NOW_MS)
    assert not node.book.apply(other.revocations(1, key))
    node.trust.add(other.did, tags=["*"])
    assert node.book.apply(other.revocations(1, key))
    assert node.trust.is_trusted(key)


def test_revocation_list_applies_on_full_disk(node, monkeypatch):
    def fail(*_, **__):
        raise StoreFull("the disk", "is full")

    key, new = node.member(), fresh_key().public_key
    monkeypatch.setattr(node.database, "transaction", fail)
    assert "cannot write" in node.book.take(new, node.acme.chain(new))
    assert node.book.apply(node.acme.revocations(1, key))
    assert not any(map(node.trust.is_trusted, (key, new)))


def test_newer_registrar_certificate_replaces_stolen_registrar(node):
    stolen, key = node.acme, node.member("ci")
    node.book.apply(stolen.revocations((1 << 53) - 1))
    node.acme = Signers(NOW_MS + 1, stolen.key)
    assert node.book.apply(node.acme.revocations(1))
    assert node.told[-1] == key
    assert "revoked" in node.book.take(key, stolen.chain(key, "ci", later_ms=9))
    assert not node.book.apply(stolen.revocations((1 << 53) - 1))
    assert node.book.take(key, node.acme.chain(key, "ci")) is None


def test_the_own_membership_lasts_until_it_is_revoked(node):
    with pytest.raises(TrustRefused):
        node.book.join(node.acme.chain(fresh_key().public_key))
    node.book.join(node.acme.chain(ME.public_key, "gpu"))
    node.restart()
    assert (node.trust.own_tags(), node.trust.tagged("gpu")) == ({"gpu"}, [])
    assert node.trust.store.find_fleet("acme").line("ci") is not None
    node.book.apply(node.acme.revocations(1, ME.public_key))
    assert (node.trust.own_tags(), node.told) == (set(), [ME.public_key])


def test_number_of_stored_members_is_limited(node, monkeypatch):
    monkeypatch.setattr(members, "MEMBERS_MAX", 3)
    node.member(until_ms=NOW_MS + 1), node.member(), node.member()
    late = fresh_key().public_key
    assert "stored members of the peer's fleet" in node.book.take(late, node.acme.chain(late))
    node.now_ms += 1
    assert node.book.take(late, node.acme.chain(late)) is None
    assert node.database.value("SELECT count(*) FROM members") == 3


def test_query_cost_does_not_grow_with_member_count(node):
    def steps(number):
        """Count SQLite's steps for a start, a lookup, a sweep, a change and a revocation."""
        key, count = node.member("rare", invitation=number.to_bytes(32)), []
        node.database._connection.set_progress_handler(lambda: bool(count.append(1)), 1)
        node.restart()
        assert node.trust.tagged("rare") == [key]
        node.book.sweep()
        node.trust.add("acme", tags=[f"t{number}"])
        node.book.apply(node.acme.revocations(number, key, invitations=[number.to_bytes(32)]))
        node.database._connection.set_progress_handler(None)
        node.database.execute("DELETE FROM member_tags WHERE tag = 'rare'")
        return len(count)

    steps(1)
    few = steps(2)
    for _ in range(300):
        node.member("ci")
    assert steps(3) <= few + 50


@pytest.mark.parametrize(
    "good",
    [
        Card(b"chain"),
        Response(bytes(32), bytes(32), 1, b"chain"),
        FleetEvent(b"chain", (ListRank(bytes(32), 5, 6),), b"list", asks=True),
        ListRank(bytes(32), 5, 6),
    ],
    ids=lambda good: type(good).__name__,
)
def test_mutated_fleet_message_round_trips_or_is_rejected(good):
    chance, data, read = random.Random(1), good.encode(), 0
    for _ in range(1_000):
        at = chance.randrange(len(data))
        changed = data[:at] + chance.randbytes(chance.randrange(3)) + data[at + 1 :]
        with contextlib.suppress(IdentityError, HandshakeFailed):
            assert type(good).decode(changed).encode() == changed
            read += 1
    assert read > 50


def test_a_shared_model_uses_only_the_budget_of_the_tag_that_allows_it(node):
    node.trust.add("acme", tags=["ci"], spend="9EUR/day", caps=["inference"])
    node.trust.add("acme", tags=["gpu"], allow=["inference:big"], spend="2EUR/day")
    key = node.member("ci", "gpu")
    budgets = {party.who: str(party.spend_per_day) for party in node.work.for_model(key, "big")}
    assert budgets == {str(Did(key)): "2.00EUR", f"the tag gpu of {node.acme.did}": "2.00EUR"}
    assert refusal(node.work.for_model(key, "other"), Use(Capability.INFERENCE, "other"))


def test_member_stays_revoked_when_database_is_lost(node):
    revoked, kept = node.member(), node.member()
    node.book.apply(node.acme.revocations(1, revoked))
    node.database = Database.open(":memory:", schemas=())
    node.restart()
    assert "revoked" in str(node.book.take(revoked, node.acme.chain(revoked)))
    assert node.book.take(kept, node.acme.chain(kept)) is None


@pytest.mark.parametrize("is_damaged", [False, True])
def test_stale_or_damaged_copy_of_revocations_does_not_replace_stored_list(node, is_damaged):
    revoked = node.member()
    node.book.apply(node.acme.revocations(2, revoked))
    (copy,) = node.home.glob("security/fleet-*.cbor")
    copy.write_bytes(b"damaged" if is_damaged else node.acme.revocations(1))
    node.restart()
    assert node.book.is_revoked(revoked)
