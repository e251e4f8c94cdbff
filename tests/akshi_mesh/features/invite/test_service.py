"""An invitation admits one node, once, and can be undone."""

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.invite.operations import Joined
from akshi_mesh.features.invite.service import LIFE_MS_MAX, OPEN_MAX
from akshi_mesh.transport.broker_url import BrokerUrl
from identity.errors import TrustRefused
from identity.keys import twin
from identity.trust import Right
from sync.errors import StoreFull
from tests.akshi_mesh.features.invite.world import HOUR_MS, NOW_MS, InvitingNode, nodes


@pytest.fixture
def ada(tmp_path: Path) -> InvitingNode:
    return nodes(tmp_path, b"a", b"b", b"c")[0]


@pytest.fixture
def bob(ada: InvitingNode) -> InvitingNode:
    return next(iter(ada.others.values()))


@pytest.fixture
def eve(ada: InvitingNode) -> InvitingNode:
    return list(ada.others.values())[1]


def join(node: InvitingNode, line: str, name: str | None = None) -> Joined:
    async def run() -> Joined:
        return await node.invite.join(line, name=name)

    return trio.run(run)


def test_join_creates_mutual_trust_with_invited_permissions(
    ada: InvitingNode, bob: InvitingNode
) -> None:
    line = ada.line("a2a:clerk", "journal:notes", "journal:team-*", name="bob")
    joined = join(bob, line, "ada")
    there, here = ada.trust.lookup(bob.pk), bob.trust.lookup(ada.pk)
    assert there
    assert here
    assert (there.petname, here.petname, here.address) == ("bob", "ada", "192.0.2.7:4820")
    invited = {"a2a:clerk", "journal:notes", "journal:team-*"}
    assert set(map(str, there.rights)) == invited | {"downstream:notes"}
    # The inviter gets none of the joiner's agents, and only the journals that the invitation names.
    assert here.rights == {Right("journal", "notes")}
    assert (joined.did, joined.allow, joined.unshared) == (ada.did, ("journal:notes",), ())


def test_both_nodes_list_used_invitation(ada: InvitingNode, bob: InvitingNode) -> None:
    line = ada.line()
    assert [invitation.state for invitation in ada.invite.listed()] == ["open"]
    join(bob, line)
    assert [(invitation.state, invitation.peer) for invitation in ada.invite.listed()] == [
        ("used", bob.did)
    ]
    assert [(invitation.state, invitation.peer) for invitation in bob.invite.listed()] == [
        ("joined", ada.did)
    ]


def test_an_invitation_works_once(ada: InvitingNode, bob: InvitingNode, eve: InvitingNode) -> None:
    line = ada.line()
    join(eve, line)
    with pytest.raises(Denied, match="was already used"):
        join(bob, line)
    assert ada.trust.lookup(bob.pk) is None
    assert bob.trust.lookup(ada.pk) is None


def test_invitation_admits_one_of_two_concurrent_joiners(
    ada: InvitingNode, bob: InvitingNode, eve: InvitingNode
) -> None:
    """Both have received handshake message 2 before either completes."""
    ada.line()
    (one,) = ada.invite.listed()
    key = bytes.fromhex(one.id)
    assert ada.invite.why_not(bob.pk, key) is ada.invite.why_not(eve.pk, key) is None
    ada.invite.take(eve.pk, key)
    ada.invite.take(bob.pk, key)
    assert [trusted.public_key for trusted in ada.trust.store] == [eve.pk]


@pytest.mark.parametrize(
    ("first", "second", "is_added"),
    [
        ("a2a:echo filesystem", "a2a:reader", False),
        ("a2a:reader", "a2a:echo filesystem", False),
        ("a2a:*", "a2a:echo filesystem", False),
        ("a2a:echo", "a2a:* filesystem", True),
        ("a2a:echo filesystem", "a2a:reader filesystem", True),
        ("a2a:echo filesystem", "journal:notes", True),
        ("journal:notes", "a2a:echo filesystem", True),
    ],
)
def test_second_invitation_cannot_widen_capabilities_of_an_agent(
    ada: InvitingNode, bob: InvitingNode, first: str, second: str, is_added: bool
) -> None:
    entries = []
    for right, *caps in (first.split(), second.split()):
        with nullcontext() if is_added or not entries else pytest.raises(Denied):
            join(bob, ada.line(right, caps=tuple(caps)))
        entries.append(ada.trust.store.get(bob.pk))
    assert (entries[0] != entries[1]) is is_added
    assert ada.invite.listed()[0].state == ("used" if is_added else "open")


def test_invitation_cannot_change_name_or_address_of_trusted_node(
    ada: InvitingNode, bob: InvitingNode
) -> None:
    """Invitations are not signed, so anyone could have put a proxy's address into one."""
    bob.trust.add(ada.did, name="ada", address="198.51.100.1:4820")
    before, line = bob.trust.store, ada.line()
    with pytest.raises(Denied, match="already trusted here as ada"):
        join(bob, line, "mallory")
    assert join(bob, line, "ada").address == "198.51.100.1:4820"
    assert bob.trust.store == before


def test_undo_removes_node_that_used_stolen_invitation(
    ada: InvitingNode, eve: InvitingNode
) -> None:
    line = ada.line("a2a:*")
    join(eve, line)
    (one,) = ada.invite.listed()
    assert eve.did in ada.invite.undo(one.id[:4])
    assert ada.trust.lookup(eve.pk) is None
    with pytest.raises(Denied):
        join(eve, line)


def test_removed_node_cannot_reuse_its_invitation(ada: InvitingNode, bob: InvitingNode) -> None:
    line = ada.line()
    join(bob, line)
    ada.trust.remove(bob.did)
    with pytest.raises(Denied):
        join(bob, line)
    assert ada.trust.lookup(bob.pk) is None


def test_withdrawn_invitation_is_refused(ada: InvitingNode, bob: InvitingNode) -> None:
    line = ada.line()
    (one,) = ada.invite.listed()
    ada.invite.undo(one.id)
    with pytest.raises(Denied):
        join(bob, line)
    with pytest.raises(NotFound):
        ada.invite.undo(one.id)


def test_expired_invitation_stays_expired_when_clock_is_set_back(
    ada: InvitingNode, bob: InvitingNode
) -> None:
    line = ada.line()
    ada.now_ms += HOUR_MS
    with pytest.raises(Denied):
        join(bob, line)
    ada.now_ms -= 60_000
    with pytest.raises(Denied):
        join(bob, line)
    assert [invitation.state for invitation in ada.invite.listed()] == ["expired"]


def test_invitation_made_with_clock_far_ahead_is_expired(
    ada: InvitingNode, bob: InvitingNode
) -> None:
    ada.now_ms += 400 * 24 * HOUR_MS
    line = ada.line()
    ada.now_ms = NOW_MS
    with pytest.raises(Denied):
        join(bob, line)
    assert [invitation.state for invitation in ada.invite.listed()] == ["expired"]


def test_joiner_clock_does_not_affect_join(ada: InvitingNode, bob: InvitingNode) -> None:
    bob.now_ms += 400 * 24 * HOUR_MS
    join(bob, ada.line())
    assert ada.trust.lookup(bob.pk)
    assert bob.trust.lookup(ada.pk)


def test_an_invitation_of_another_network_or_of_this_node_is_refused(
    ada: InvitingNode, bob: InvitingNode, tmp_path: Path
) -> None:
    other = InvitingNode(tmp_path / "other", b"o", network="elsewhere")
    with pytest.raises(BadRequest, match="network 'elsewhere'"):
        join(bob, other.line())
    with pytest.raises(BadRequest, match="itself"):
        join(ada, ada.line())


def test_invitation_stays_bound_to_first_joiner_after_crash(
    ada: InvitingNode, bob: InvitingNode, eve: InvitingNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node crashes after storing who used the invitation, but before trusting that node."""
    line = ada.line("a2a:clerk")

    def fail(*_: object, **__: object) -> None:
        raise StoreFull("home", "it ended")

    monkeypatch.setattr(ada.trust, "add", fail)
    with pytest.raises(Denied):
        join(bob, line)
    monkeypatch.undo()
    with pytest.raises(Denied):
        join(eve, line)
    join(bob, line)
    trusted = ada.trust.lookup(bob.pk)
    assert trusted
    assert trusted.rights == {Right("a2a", "clerk")}


def test_joiner_that_missed_its_admission_can_join_again(
    ada: InvitingNode, bob: InvitingNode
) -> None:
    line = ada.line()
    (one,) = ada.invite.listed()
    ada.invite.take(bob.pk, bytes.fromhex(one.id))
    join(bob, line)
    assert bob.trust.lookup(ada.pk)


def test_revoked_key_and_negated_trusted_key_are_refused(ada: InvitingNode) -> None:
    ada.line()
    (one,) = ada.invite.listed()
    key, (bob, eve) = bytes.fromhex(one.id), ada.others
    ada.trust.revoke(bob)
    assert "revoked" in (ada.invite.why_not(bob, key) or "")
    ada.trust.replace(ada.trust.store.add(eve))
    assert "twin" in (ada.invite.why_not(twin(eve), key) or "")


def test_name_that_is_taken_is_refused_before_the_invitation_is_used(
    ada: InvitingNode, bob: InvitingNode
) -> None:
    """The command fails immediately, and the invitation stays open."""
    ada.trust.replace(ada.trust.store.add(bob.pk, petname="bob"))
    with pytest.raises(TrustRefused, match="'bob'"):
        ada.line(name="bob")
    line = ada.line()
    bob.trust.replace(bob.trust.store.add(list(bob.others)[1], petname="ada"))
    with pytest.raises(TrustRefused, match="'ada'"):
        join(bob, line, "ada")
    assert [invitation.state for invitation in ada.invite.listed()] == ["open"]


def test_invitations_are_limited(ada: InvitingNode) -> None:
    def make(until_ms: int) -> object:
        return ada.invite.make(name=None, allow=(), caps=(), addresses=(), until_ms=until_ms)

    for until_ms in (NOW_MS, NOW_MS + LIFE_MS_MAX + 1):
        with pytest.raises(BadRequest, match="7 days"):
            make(until_ms)
    for _ in range(OPEN_MAX):
        make(NOW_MS + 1)
    with pytest.raises(Denied, match="open already"):
        make(NOW_MS + 1)
    ada.now_ms += 1
    make(ada.now_ms + 1)


def test_invitation_secret_is_not_stored(ada: InvitingNode) -> None:
    ada.line()
    stored = ada.database.rows("SELECT * FROM invitations")
    assert (ord("a") << 8).to_bytes(16, "big") not in [value for row in stored for value in row]


def test_invitation_omits_loopback_broker(ada: InvitingNode) -> None:
    urls = tuple(map(BrokerUrl.parse, ("nats://localhost:4222", "nats://192.0.2.8:4222")))
    ada.invite.ways = SimpleNamespace(brokers=lambda: urls, relay_errors=lambda _urls: ())
    made = ada.invite.make(name=None, allow=(), caps=(), addresses=(), until_ms=NOW_MS + HOUR_MS)
    assert made.through == ("nats://192.0.2.8:4222",)


async def test_all_writers_without_a_named_journal_is_refused_before_the_invitation_is_used(
    ada: InvitingNode, bob: InvitingNode
) -> None:
    with pytest.raises(BadRequest, match="does not name a journal"):
        await bob.invite.join(ada.line("journal:*"), name=None, all_writers=True)
    assert [invitation.state for invitation in ada.invite.listed()] == ["open"]
