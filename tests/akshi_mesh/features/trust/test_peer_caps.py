"""`peer:DID` allows what that node gave the sender, and nothing on its sender's own devices."""

import pytest

from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.features.trust.permissions import WorkPermissions
from identity.files import create_node_key
from identity.keys import SigningKey
from identity.trust import CAPS_MAX, Capability, CapRight, DailySpend, Right, Scope
from sandbox.ports import TaskRun
from sandbox.rules.permissions import Use, refusal
from sync.storage.database import Database
from sync.support import PeerSupport

KEYS = {name: SigningKey.from_seed(name.encode().ljust(32)) for name in ("me", "laptop", "a", "b")}
ME, LAPTOP, A, B = (str(key.did) for key in KEYS.values())
FILES = CapRight("filesystem")
BUDGET = DailySpend.parse("2.00EUR/day")


def scope(*peers, caps=(), spend=None):
    return Scope.of([*(CapRight("peer", did) for did in peers), *caps], spend)


def token_of(node):
    return node, f"{node}/client.shop"


class Node:
    """A node that gives `filesystem` and a budget to its own laptop, and to the peers A and B."""

    def __init__(self, home):
        create_node_key(home)
        self.trust = TrustManager(home, now_ms=lambda: 1_000)
        for name in ("laptop", "a", "b"):
            self.give(name, FILES)
        self.work = WorkPermissions(KEYS["me"].did, self.trust, client_of=lambda _: "shop")

    def give(self, name, *caps):
        store = self.trust.store.add(
            KEYS[name].public_key,
            rights=[Right.parse("a2a:*")],
            caps=caps,
            spend=BUDGET,
            approves=name == "laptop",
        )
        self.trust.replace(store)

    def allows(self, sent, *chain, use=Use(Capability.FILESYSTEM, "notes")):  # noqa: B008
        sender = chain[-1].partition("/")[0]
        run = TaskRun(bytes(32), "orders", sender, sender, chain, "{}", 0, sent)
        return refusal(self.work.permissions(run), use) is None

    def passes_on(self, sent, *chain):
        return self.work.scope_of("orders", chain[-1].partition("/")[0], chain, sent)


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path / "home")


def test_named_node_allows_what_it_gave_the_sender_now_and_later(node):
    database = Use(Capability.DATABASE)
    assert node.allows(scope(ME), *token_of(A))
    assert not node.allows(scope(B), *token_of(A))
    assert not node.allows(scope(ME, caps=[CapRight("database")]), *token_of(A), use=database)
    node.give("a", CapRight("database"))
    assert node.allows(scope(ME), *token_of(A), use=database)


def test_spending_still_needs_the_budget_of_the_token(node):
    payment = Use(Capability.SPEND, is_payment=True)
    assert not node.allows(scope(ME), *token_of(A), use=payment)
    assert node.allows(scope(ME, spend=BUDGET), *token_of(A), use=payment)


@pytest.mark.parametrize(
    "chain",
    [
        token_of(ME),
        token_of(LAPTOP),
        (*token_of(ME), f"{A}/orders"),
        (*token_of(LAPTOP), f"{A}/orders"),
        (*token_of(A), f"{LAPTOP}/relay"),
        (*token_of(A), f"{ME}/relay", f"{B}/relay"),
    ],
)
def test_it_gains_nothing_for_a_task_that_has_been_on_our_devices(node, chain):
    for sent in (scope(ME), scope(A), scope(ME, A, B, LAPTOP)):
        assert not node.allows(sent, *chain)
        assert FILES not in node.passes_on(sent, *chain).caps


@pytest.mark.parametrize("origin", [ME, LAPTOP])
def test_scope_that_a_peer_has_replaced_is_empty_when_it_returns(node, origin):
    chain = (*token_of(origin), f"{A}/orders")
    assert node.allows(scope(caps=[FILES]), *chain)
    assert not node.allows(scope(A, caps=[FILES]), *chain)
    assert not node.passes_on(scope(A, caps=[FILES]), *chain).caps


def test_subtasks_inherit_the_replaced_scope_with_its_mark(node):
    assert node.passes_on(scope(ME, B), *token_of(A)) == scope(ME, caps=[FILES])
    relayed = scope(B, caps=[FILES])
    assert node.passes_on(relayed, *token_of(A), f"{B}/orders") == relayed
    assert node.passes_on(scope(A), *token_of(ME)) == scope(A)


def test_mark_survives_a_full_trust_entry(node):
    node.give("a", *(CapRight("inference", f"m{number}") for number in range(CAPS_MAX - 2)))
    assert CapRight("peer", ME) in node.passes_on(scope(ME, spend=BUDGET), *token_of(A)).caps


def test_peer_cannot_pass_it_on_even_if_its_trust_entry_has_it(node):
    node.give("a", CapRight("peer", B))
    for sent in (None, scope(B), scope(ME)):
        assert CapRight("peer", B) not in node.passes_on(sent, *token_of(A)).caps


def as_sent(sent, chain, *, sender, receiver, is_pool):
    """Return the scope that leaves `sender` for a node, or for a pool."""
    support = PeerSupport(Database.open(":memory:", schemas=()), me=KEYS[sender].public_key)
    return support.scope_for(KEYS[receiver].public_key, sent, chain, is_pool=is_pool)


@pytest.mark.parametrize(("is_pool", "kept"), [(False, [A]), (True, [])])
def test_sender_omits_it_for_other_nodes_and_pools(is_pool, kept):
    route = {"sender": "me", "receiver": "a", "is_pool": is_pool}
    assert as_sent(scope(A, B, caps=[FILES]), token_of(ME), **route) == scope(*kept, caps=[FILES])


@pytest.mark.parametrize("origin", [ME, LAPTOP])
@pytest.mark.parametrize("is_pool", [False, True])
def test_it_gains_nothing_at_home_by_any_route(node, origin, is_pool):
    chain = (*token_of(origin), f"{A}/orders")
    replaced = scope(A, caps=[FILES], spend=BUDGET)
    at_b = as_sent(replaced, chain, sender="a", receiver="b", is_pool=is_pool)
    assert not node.allows(at_b, *chain, f"{B}/relay")
    assert at_b == (scope() if is_pool else replaced)
