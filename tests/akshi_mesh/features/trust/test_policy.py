"""Peer policy: permissions are checked before existence, and each refusal has a hint."""

from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from akshi_mesh.config.model import JournalConfig
from akshi_mesh.errors import Refused
from akshi_mesh.features.grant.service import SHARE_MAX, SIDE_MAX, GrantStore
from akshi_mesh.features.trust.effects import Revocations
from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.features.trust.peer_policy import PeerPolicy
from akshi_mesh.features.trust.permissions import WorkPermissions
from akshi_mesh.features.trust.service import TABLES as REVOCATIONS
from identity.files import create_node_key
from identity.grants import Grant, make_grant
from identity.keys import SigningKey, twin
from identity.trust import NOTHING, Capability, CapRight, DailySpend, Right, Scope, TrustStore
from sandbox.agent_spec import AgentSpec
from sandbox.ports import TaskRun
from sandbox.rules.permissions import Use, refusal
from sync.storage.database import Database
from tests.strategies import key_of, scopes

ME = SigningKey.from_seed(b"m" * 32)
PEER = SigningKey.from_seed(b"p" * 32)


@pytest.fixture
def book(tmp_path: Path) -> TrustManager:
    home = tmp_path / "home"
    create_node_key(home)
    return TrustManager(home, now_ms=lambda: 1_000)


@pytest.fixture
def policy(book: TrustManager) -> PeerPolicy:
    agents = [AgentSpec("echo", "/echo.wasm", workers=3)]
    return PeerPolicy(
        {spec.name: spec for spec in agents},
        journals=[JournalConfig("notes", "mesh"), JournalConfig("secret", "local")],
        me=ME.public_key,
        trust=book,
    )


def allow(book: TrustManager, *rights: str, until_ms: int | None = None) -> None:
    book.replace(
        book.store.add(
            PEER.public_key, rights=[Right.parse(right) for right in rights], until_ms=until_ms
        )
    )


def test_trust_alone_allows_nothing(book: TrustManager, policy: PeerPolicy) -> None:
    allow(book)
    refusal = policy.may_task(PEER.public_key, "echo")
    assert refusal is not None
    assert f"akshi-node trust add {PEER.did} --allow a2a:echo" in refusal
    assert not policy.may_sync(PEER.public_key, "notes")
    assert not policy.author_admitted("notes", PEER.public_key)


def test_refusal_does_not_reveal_agents(book: TrustManager, policy: PeerPolicy) -> None:
    allow(book, "a2a:other")
    known, unknown = (policy.may_task(PEER.public_key, name) for name in ("echo", "nosuch"))
    assert known is not None
    assert unknown == known.replace("a2a:echo", "a2a:nosuch")


def test_permission_allows_named_agent_and_journal(book: TrustManager, policy: PeerPolicy) -> None:
    allow(book, "a2a:echo", "journal:notes")
    assert policy.may_task(PEER.public_key, "echo") is None
    assert policy.may_sync(PEER.public_key, "notes")
    assert policy.author_admitted("notes", PEER.public_key)


@pytest.mark.parametrize(
    ("right", "shared"),
    [
        ("journal:*", {"notes"}),
        ("journal:dia*", set()),
        ("journal:diary", {"diary"}),
        ("journal:secret", set()),
        ("a2a:diary", set()),
    ],
)
def test_journal_is_shared_if_a_right_names_it(
    book: TrustManager, policy: PeerPolicy, right: str, shared: set[str]
) -> None:
    """A pattern only matches configured shared journals, and `local` overrides every permission."""
    allow(book, right)
    names = {"notes", "diary", "secret"}
    assert {name for name in names if policy.may_sync(PEER.public_key, name)} == shared
    assert {name for name in names if policy.author_admitted(name, PEER.public_key)} == shared
    assert shared <= set(policy.mesh_journals()) <= {"notes", "diary"}


def test_expired_trust_allows_nothing(book: TrustManager, policy: PeerPolicy) -> None:
    allow(book, "a2a:*", "journal:*", until_ms=1_000)
    assert policy.may_task(PEER.public_key, "echo") is not None
    assert not policy.may_sync(PEER.public_key, "notes")


def test_own_node_needs_no_permission_but_agent_must_exist(policy: PeerPolicy) -> None:
    assert policy.may_task(ME.public_key, "echo") is None
    assert policy.may_task(ME.public_key, "nosuch") == "no agent 'nosuch' on this node"


def test_slots_are_zero_for_unknown_agent(policy: PeerPolicy) -> None:
    policy.task_slots = {"echo": 3, "nosuch": 1}.__getitem__
    assert (policy.slots("echo"), policy.slots("nosuch")) == (3, 0)


def test_change_is_stored_before_it_takes_effect(book: TrustManager, tmp_path: Path) -> None:
    seen: list[bool] = []
    again = TrustManager(tmp_path / "home", now_ms=lambda: 1_000)
    book.listen(
        lambda _before, _after: seen.append(
            TrustManager(tmp_path / "home", now_ms=lambda: 0).store.get(PEER.public_key) is not None
        )
    )
    allow(book)
    allow(book)  # an unchanged store notifies no listener
    assert seen == [True]
    assert again.store.get(PEER.public_key) is None


def test_removed_and_expired_nodes_are_not_served(book: TrustManager) -> None:
    assert not book.is_trusted(PEER.public_key)
    allow(book)
    assert book.is_trusted(PEER.public_key)
    allow(book, until_ms=1_000)
    assert not book.is_trusted(PEER.public_key)


ME, ANN, BEN, EVE = map(key_of, range(50, 54))
NOW_MS = 1_800_000_000_000
HOUR_MS = 3_600_000
FILES = Scope.of([CapRight.parse("filesystem")])
MONEY = Scope.of([], DailySpend.parse("2.00EUR/day"))
USE = Use(Capability.FILESYSTEM, "notes")


class World:
    """Trust, grants and a controlled clock."""

    def __init__(self, path: Path) -> None:
        create_node_key(path)
        self.now_ms = NOW_MS
        self.path = path
        self.database = Database.open(":memory:", schemas=())
        self.grants = GrantStore(self.database, me=ME.public_key, network="akshi")
        self.trust = TrustManager(path, now_ms=lambda: self.now_ms, grants=self.grants)
        self.clients: dict[bytes, str] = {}  # by task
        self.work = WorkPermissions(
            ME.did, self.trust, client_of=lambda task: self.clients.get(task, "")
        )

    def give(self, key: SigningKey, scope: Scope, until_ms: int | None = None) -> None:
        store = self.trust.store.add(
            key.public_key, rights=[Right.parse("a2a:*")], caps=scope.caps, until_ms=until_ms
        )
        self.trust.replace(store)

    def why(self, originator: str, *chain: str, scope: Scope | None = None) -> str | None:
        run = TaskRun(bytes(32), "reader", originator, originator, chain, "{}", NOW_MS, scope)
        found = refusal(self.work.permissions(run), USE)
        return found and found[1]

    def caps(self, originator: SigningKey) -> dict[str, str]:
        """Return the daily budgets that the originator's payments count against."""
        did = str(originator.did)
        run = TaskRun(bytes(32), "reader", did, did, (did,), "{}", NOW_MS, None)
        return {party.who: str(party.spend_per_day) for party in self.work.permissions(run)}


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path / "home")


def granted(
    to: SigningKey = ANN,
    giver: SigningKey = ME,
    parent: Grant | None = None,
    hours: int = 1,
    scope: Scope = FILES,
    right: str = "a2a:reader",
) -> Grant:
    return make_grant(
        giver,
        to.public_key,
        rights=[Right.parse(right)],
        scope=scope,
        network="akshi",
        nonce=bytes(16),
        issued_ms=NOW_MS,
        until_ms=NOW_MS + hours * HOUR_MS,
        parent=parent,
    )


def test_tasks_of_the_owner_are_limited_only_by_a_scope(world: World) -> None:
    me = str(ME.did)
    assert world.why(me) is None
    assert world.why(f"{me}/relay", f"{me}/relay") is None
    assert world.why(me, scope=NOTHING) == f"the task of {me} may not use filesystem here"


def test_each_client_has_its_own_daily_budget(world: World) -> None:
    """Otherwise, one client could spend what the owner gave to another."""
    me = str(ME.did)
    world.clients = {b"1": "editor", b"2": "shop"}
    runs = [
        TaskRun(task, "reader", me, me, chain, "{}", NOW_MS, MONEY)
        for task, chain in ((b"1", ()), (b"1", (me, f"{me}/relay")), (b"2", ()))
    ]
    whose = [party.who for run in runs for party in world.work.permissions(run)]
    assert whose == ["the task of editor", "the task of editor", "the task of shop"]


def test_peer_has_its_granted_caps_only(world: World) -> None:
    ann = str(ANN.did)
    world.give(ANN, NOTHING)
    why = f"{ann} may not use filesystem here; akshi-node trust add {ann} --cap filesystem"
    assert world.why(ann) == why
    world.give(ANN, FILES)
    assert world.why(ann) is None
    assert world.why(f"{ann}/relay", f"{ann}/relay") is None


def test_removed_trust_takes_effect_at_the_next_call(world: World) -> None:
    ann = str(ANN.did)
    world.give(ANN, FILES, until_ms=NOW_MS + 10)
    assert world.why(ann) is None
    world.now_ms += 10
    assert "is not trusted here any more" in (world.why(ann) or "")
    world.now_ms -= 10  # setting the clock back does not restore trust
    assert "is not trusted here any more" in (world.why(ann) or "")
    world.give(BEN, FILES)
    world.trust.replace(world.trust.store.remove(BEN.public_key))
    assert "is not trusted here any more" in (world.why(str(BEN.did)) or "")
    world.give(EVE, FILES)
    world.trust.revoke(EVE.public_key)
    assert "is not trusted here any more" in (world.why(str(EVE.did)) or "")


def test_every_trusted_hop_limits_the_task(world: World) -> None:
    ann, ben = str(ANN.did), str(BEN.did)
    world.give(BEN, FILES)
    chain = (ann, f"{ben}/relay")
    assert world.why(f"{ben}/relay", *chain) is None, "of ann, ben says what she may"
    world.give(ANN, NOTHING)
    assert (world.why(f"{ben}/relay", *chain) or "").startswith(ann)
    world.trust.revoke(ANN.public_key)
    assert "is not trusted here any more" in (world.why(f"{ben}/relay", *chain) or "")


def test_task_scope_narrows_permissions_and_refusal_names_its_source(world: World) -> None:
    ann, ben = str(ANN.did), str(BEN.did)
    world.give(BEN, FILES)
    why = world.why(f"{ben}/relay", ann, f"{ben}/relay", scope=NOTHING) or ""
    assert why.startswith(f"the task of {ann} may not use filesystem here; on {ben}/relay"[:60])
    assert f"akshi-node trust add {ann} --cap filesystem" in why


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=40)
@given(scopes, scopes, st.booleans())
def test_forwarded_task_has_no_more_rights_than_its_sender(
    world: World, mine: Scope, given_on: Scope, has_scope: bool
) -> None:
    world.trust.replace(TrustStore())
    world.give(ANN, mine)
    task = given_on.resolve_self(str(ANN.did)) if has_scope else None
    sent = world.work.scope_of("reader", str(ANN.did), (str(ANN.did),), task)
    assert sent is not None
    assert mine.resolve_self(str(ME.did)).covers(sent)
    assert task is None or task.covers(sent)
    assert all(cap.is_absolute for cap in sent.caps)
    assert world.work.scope_of("reader", str(ME.did), (), None) is None
    assert world.work.scope_of("reader", str(EVE.did), (str(EVE.did),), None) == NOTHING


# --- grants ---------------------------------------------------------------------------------------


def test_grant_expires_and_is_not_renewed_by_clock_rollback(world: World) -> None:
    ann = str(ANN.did)
    world.grants.keep("shown", granted())
    assert world.why(ann) is None
    assert world.trust.covers(ANN.public_key, "a2a", "reader")
    assert not world.trust.has_entry(ANN.public_key)
    assert not world.trust.covers(ANN.public_key, "a2a", "scribe")
    world.now_ms += HOUR_MS
    assert not world.trust.is_trusted(ANN.public_key)
    world.now_ms -= 60_000
    assert not world.trust.is_trusted(ANN.public_key)
    assert [
        grant.holder
        for grant in world.grants.invalid_presented_grants(world.trust.store, NOW_MS + HOUR_MS)
    ]


def test_trust_and_a_grant_add_up(world: World) -> None:
    world.give(ANN, NOTHING)
    assert world.why(str(ANN.did))
    world.grants.keep("shown", granted())
    assert world.why(str(ANN.did)) is None


def test_capabilities_of_a_grant_are_for_the_agents_of_that_grant(world: World) -> None:
    """Ann can use `writer` without files and `reader` with them, so `writer` reads no files."""
    ann, me = str(ANN.did), str(ME.did)
    world.trust.replace(TrustStore().add(ANN.public_key, rights=[Right.parse("a2a:writer")]))
    world.grants.keep("shown", granted())
    for agent, may_read in (("reader", True), ("writer", False)):
        direct = TaskRun(bytes(32), agent, ann, ann, (), "{}", NOW_MS, None)
        through = replace(direct, agent="helper", chain=(f"{ann}/x", f"{me}/{agent}"))
        for run in (direct, through):
            assert (refusal(world.work.permissions(run), USE) is None) == may_read
            passed_on = world.work.scope_of(run.agent, ann, run.chain, None)
            assert passed_on == (FILES.resolve_self(me) if may_read else NOTHING)


def test_capabilities_of_a_trust_entry_are_for_the_agents_of_that_entry(world: World) -> None:
    """The entry lets Ann's tasks for `writer` read files, and a grant allows `reader`."""
    ann = str(ANN.did)
    rights = [Right.parse("a2a:writer")]
    world.trust.replace(TrustStore().add(ANN.public_key, rights=rights, caps=FILES.caps))
    world.grants.keep("shown", granted(scope=NOTHING))
    for agent, may_read in (("writer", True), ("reader", False)):
        run = TaskRun(bytes(32), agent, ann, ann, (), "{}", NOW_MS, None)
        assert (refusal(world.work.permissions(run), USE) is None) == may_read
        assert world.work.scope_of(agent, ann, (), None) == (FILES if may_read else NOTHING)


def test_trust_entry_budget_applies_only_to_its_agents(world: World) -> None:
    """Ann can spend 5 EUR with `writer`. With `reader`, she spends from Ben's budget."""
    rights, amount = [Right.parse("a2a:writer")], DailySpend.parse("5.00EUR/day")
    world.trust.replace(TrustStore().add(ANN.public_key, rights=rights, spend=amount))
    world.grants.keep("shown", granted(ANN, BEN, granted(BEN, scope=MONEY), scope=MONEY))
    assert world.caps(ANN) == {str(ANN.did): "2.00EUR", str(BEN.did): "2.00EUR"}


AGENTS = ("reader", "writer")
agent_rights = st.sampled_from(["a2a:reader", "a2a:writer", "a2a:*", "journal:notes"])
file_scopes = st.sampled_from([NOTHING, FILES])


@pytest.mark.job("long")
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=60)
@given(st.sets(agent_rights), file_scopes, agent_rights, file_scopes, st.data())
def test_removing_permission_never_widens_task_access(
    world: World,
    rights: set[str],
    of_entry: Scope,
    right: str,
    of_grant: Scope,
    data: st.DataObject,
) -> None:
    """Ann loses each permission, her entry and her grant, in any order, while her tasks run."""
    ann, key, grant = str(ANN.did), ANN.public_key, granted(right=right, scope=of_grant)
    world.trust.replace(TrustStore().add(key, rights=map(Right.parse, rights), caps=of_entry.caps))
    world.grants.keep("shown", grant)

    def allowed() -> set[tuple[str, Use | None]]:
        found = set()
        for agent in AGENTS:
            direct = TaskRun(bytes(32), agent, ann, ann, (), "{}", NOW_MS, None)
            subtask = replace(direct, agent="helper", chain=(ann, f"{ME.did}/{agent}"))
            for run, use in product((direct, subtask), (USE, None)):
                if refusal(world.work.permissions(run), use) is None:
                    assert world.trust.covers(key, "a2a", agent)
                    found.add((f"{agent} {run.agent}", use))
        return found

    for lost in data.draw(st.permutations([*sorted(rights), "entry", "grant"])):
        before, store = allowed(), world.trust.store
        if lost == "grant":
            world.grants.drop("shown", grant)
        elif lost == "entry":
            world.trust.replace(store.remove(key))
        elif store.get(key):
            world.trust.replace(store.without_right(key, Right.parse(lost)))
        assert allowed() <= before
    assert allowed() == set()


def test_expired_grant_does_not_fall_back_to_trust_entry_capabilities(world: World) -> None:
    ann, rights = str(ANN.did), [Right.parse("a2a:writer")]
    world.trust.replace(TrustStore().add(ANN.public_key, rights=rights, caps=FILES.caps))
    world.grants.keep("shown", granted(scope=NOTHING))
    world.now_ms += HOUR_MS
    hint = f"akshi-node trust add {ann} --allow a2a:reader"
    assert world.why(ann) == f"{ann} may not send tasks to reader any more; {hint}"
    assert world.work.scope_of("reader", ann, (), None) == NOTHING


def test_trust_entry_without_agents_grants_no_capabilities(world: World) -> None:
    """Otherwise, removing its last permission would give them to the agents of a grant."""
    ann = str(ANN.did)
    world.trust.replace(TrustStore().add(ANN.public_key, caps=FILES.caps))
    world.grants.keep("shown", granted(scope=NOTHING))
    hint = f"akshi-node trust add {ann} --allow a2a:reader --cap filesystem"
    assert world.why(ann) == f"{ann} may not use filesystem here; {hint}"
    world.trust.replace(world.trust.store.add(ANN.public_key, rights=[Right.parse("a2a:reader")]))
    assert world.why(ann) is None


def test_task_of_ended_token_has_no_capabilities(world: World) -> None:
    me = str(ME.did)
    chain = (me, f"{me}/client.editor", f"{me}/relay")
    world.clients[bytes(32)] = "editor"
    assert world.why(me, *chain, scope=FILES) is None
    world.clients.clear()
    why = "the task of a token that has ended may not use filesystem here"
    assert world.why(me, *chain, scope=FILES) == why


def test_delegated_grant_ends_when_any_link_in_chain_ends(world: World) -> None:
    root = granted()
    chain = granted(BEN, ANN, root)
    store = world.trust.store
    for end in (
        lambda: world.grants.withdraw([root.id], root.until_ms),
        lambda: world.trust.revoke(ANN.public_key),
        lambda: world.trust.revoke(twin(ANN.public_key)),
        lambda: world.give(ANN, NOTHING, until_ms=NOW_MS),
        lambda: world.grants.withdraw_key(ANN.public_key),
    ):
        world.grants.keep("given", root)
        world.grants.keep("shown", chain)
        assert world.why(str(BEN.did)) is None
        end()
        assert not world.trust.is_trusted(BEN.public_key)
        assert world.why(str(BEN.did))
        world.trust.replace(store)
        world.grants._withdrawn.clear()


def test_delegated_grants_share_parent_budget(world: World) -> None:
    """Otherwise, a holder could multiply its daily budget by creating keys."""
    root = granted(scope=MONEY)
    world.grants.keep("shown", granted(BEN, ANN, root, scope=MONEY))
    world.grants.keep("shown", granted(EVE, ANN, root, scope=MONEY))
    for key in (BEN, EVE):
        assert world.caps(key) == {str(key.did): "2.00EUR", str(ANN.did): "2.00EUR"}
    world.trust.replace(
        world.trust.store.add(ANN.public_key, spend=DailySpend.parse("5.00EUR/day"))
    )
    assert world.caps(BEN)[str(ANN.did)] == "5.00EUR", "it has more from the node itself"
    world.trust.replace(
        world.trust.store.add(
            BEN.public_key,
            rights=[Right.parse("a2a:reader")],
            spend=DailySpend.parse("3.00EUR/day"),
        )
    )
    assert world.caps(BEN) == {str(BEN.did): "3.00EUR"}, "and owes none of that to a grant"


def test_delegated_keys_count_against_first_holder(world: World) -> None:
    """Otherwise, a holder could multiply each per-peer limit by creating keys."""
    root = granted()
    world.grants.keep("shown", granted(BEN, ANN, root))
    world.grants.keep("shown", granted(EVE, ANN, root))
    keys = [key.public_key for key in (ANN, BEN, EVE, PEER)]
    assert list(map(world.trust.sponsor_of, keys)) == [ANN.public_key] * 3 + [PEER.public_key]
    world.trust.replace(world.trust.store.add(BEN.public_key))
    assert world.trust.sponsor_of(BEN.public_key) == BEN.public_key, "the owner trusts it directly"


def test_grants_and_withdrawals_survive_a_restart(world: World) -> None:
    root = granted()
    world.grants.keep("given", root)
    world.grants.keep("shown", granted(BEN, ANN, root))
    again = GrantStore(world.database, me=ME.public_key, network="akshi")
    again.load()
    assert again.of(BEN.public_key, TrustStore(), NOW_MS) is not None
    assert again.withdraw_key(ANN.public_key)
    third = GrantStore(world.database, me=ME.public_key, network="akshi")
    third.load()
    assert third.of(BEN.public_key, TrustStore(), NOW_MS) is None
    late = GrantStore(world.database, me=ME.public_key, network="akshi")
    late.load()
    late.purge(NOW_MS + HOUR_MS)
    assert late.all(TrustStore(), NOW_MS) == []


@pytest.mark.parametrize(
    ("given", "passed_on", "is_shared"),
    [("*", "notes", True), ("*", "diary", False), ("d*", "diary", False), ("diary", "diary", True)],
)
def test_pattern_grant_cannot_be_delegated_as_private_journal_name(
    world: World, given: str, passed_on: str, is_shared: bool
) -> None:
    journals = [JournalConfig("notes", "mesh")]
    policy = PeerPolicy({}, journals=journals, me=ME.public_key, trust=world.trust)
    root = granted(right=f"journal:{given}")
    world.grants.keep("shown", granted(BEN, ANN, root, right=f"journal:{passed_on}"))
    assert policy.may_sync(BEN.public_key, passed_on) is is_shared
    assert (passed_on in policy.mesh_journals()) is is_shared


def test_journal_is_shared_for_lifetime_of_grant(world: World) -> None:
    policy = PeerPolicy({}, journals=[], me=ME.public_key, trust=world.trust)
    grant = granted(right="journal:diary")
    world.grants.keep("given", grant)
    assert policy.mesh_journals() == {"diary"}, "its holder can show it at any time"
    world.grants.keep("shown", grant)
    assert policy.may_sync(grant.holder, "diary")
    world.now_ms = grant.until_ms + HOUR_MS
    assert not policy.may_sync(grant.holder, "diary")
    assert not policy.mesh_journals()


def test_number_of_grants_is_limited(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    assert SIDE_MAX == 1_024
    monkeypatch.setattr("akshi_mesh.features.grant.service.SIDE_MAX", 1)
    world.grants.keep("shown", granted())
    # The same holder: the later grant replaces the earlier one.
    world.grants.keep("shown", granted(hours=2))
    with pytest.raises(Refused, match=r"reached the limit of .* grants"):
        world.grants.keep("shown", granted(BEN))


def test_one_holder_cannot_use_all_grant_slots(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each grant can hold a link, and a node's links are limited."""
    assert SHARE_MAX == 64
    monkeypatch.setattr("akshi_mesh.features.grant.service.SHARE_MAX", 1)
    root = granted()
    world.grants.keep("shown", granted(BEN, ANN, root))
    world.grants.keep("shown", granted(BEN, ANN, granted(hours=2)))  # the same holder
    with pytest.raises(Refused, match=r"reached the limit of .* grants"):
        world.grants.keep("shown", granted(EVE, ANN, root))
    world.grants.keep("shown", granted(EVE))


def test_revocation_of_key_known_only_by_grant_is_accepted(world: World) -> None:
    database = Database.open(":memory:", schemas=REVOCATIONS)
    revocations = Revocations(
        database, world.trust, send=lambda *_: True, linked=set(), is_author=lambda _key: False
    )
    root = granted()
    world.grants.keep("shown", granted(BEN, ANN, root))
    assert world.why(str(BEN.did)) is None
    assert revocations.take(ANN.public_key, b"proof")
    assert not world.trust.is_trusted(BEN.public_key)


def test_revocation_of_unknown_key_voids_a_grant_that_is_shown_later(world: World) -> None:
    database = Database.open(":memory:", schemas=REVOCATIONS)
    revocations = Revocations(
        database, world.trust, send=lambda *_: True, linked=set(), is_author=lambda _key: False
    )
    assert not revocations.take(ANN.public_key, b"proof")
    world.grants.keep("shown", granted(BEN, ANN, granted()))
    assert not world.trust.is_trusted(BEN.public_key)


def test_revoked_keys_of_grant_holders_do_not_fill_the_trust_file(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A holder can create any number of keys. After too many, its own grant is withdrawn."""
    monkeypatch.setattr("akshi_mesh.features.trust.effects.INDIRECT_REVOCATIONS_MAX", 1)
    database = Database.open(":memory:", schemas=REVOCATIONS)
    revocations = Revocations(
        database, world.trust, send=lambda *_: True, linked=set(), is_author=lambda _key: False
    )
    root = granted()
    world.grants.keep("shown", root)
    for key in (BEN, EVE):
        world.grants.keep("shown", granted(key, ANN, root))
        assert world.why(str(ANN.did)) is None
        assert revocations.take(key.public_key, b"proof")
        assert not world.trust.is_trusted(key.public_key)
    assert world.trust.store.revoked == {BEN.public_key}
    assert not world.trust.is_trusted(ANN.public_key)
    assert revocations.take(ANN.public_key, b"proof"), "whom this node gave it"
    assert ANN.public_key in world.trust.store.revoked


def test_claimed_hop_limits_a_task_without_using_up_its_own_budget(world: World) -> None:
    for key in (ANN, BEN):
        world.give(key, FILES)
    ann = str(ANN.did)
    ben = str(BEN.did)
    run = TaskRun(bytes(32), "reader", f"{ben}/x", f"{ben}/x", (ann, f"{ben}/x"), "{}", NOW_MS)
    parties = [(party.who, party.account) for party in world.work.permissions(run)]
    assert parties == [(ben, ben), (ann, f"{ann} through {ben}")]
