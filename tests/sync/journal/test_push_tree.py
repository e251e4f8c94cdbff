"""New entries reach each node once, and no peer can withhold them for long."""

from collections import Counter

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from sync.journal.link import ANNOUNCE_S
from sync.journal.messages import Effect, Entries, Have, Row, SendSync, encode, parse
from sync.journal.push_tree import BRANCHES, PUSH_MAX, PushTree
from sync.journal.reconciler import RECONCILE_S
from sync.journal.wants import RETRY_S
from tests.sync.journal_mesh import Mesh, Node

pytestmark = pytest.mark.slow("long")

WRITER = ("notes", b"author")
QUIET_S = 12.0  # until all nodes have compared their journals after the links came up
HOPS_S = 10 * ANNOUNCE_S  # time for a few announcements, one after the other
PERIOD_S = 1.2 * RECONCILE_S


class MeshOfLiars(Mesh):
    """A mesh in which some nodes take part, but pass nothing on."""

    def __init__(self, count: int) -> None:
        super().__init__(count)
        self.silent: set[bytes] = set()
        self.connect_all()
        self.settle(QUIET_S)
        self.sent.clear()

    def perform(self, node: Node, effects: list[Effect]) -> None:
        if node.id in self.silent:
            effects = [effect for effect in effects if not _brings_news(effect)]
        super().perform(node, effects)

    def kinds(self) -> Counter[str]:
        """Return the number of messages of each kind since the last call."""
        counted = Counter(type(parse(body)).__name__ for _, _, body in self.sent)
        self.sent.clear()
        return counted

    def lacking(self, text: str) -> list[Node]:
        """Return the honest nodes without this entry."""
        honest = [node for node in self.nodes if node.id not in self.silent]
        return [node for node in honest if text not in node.texts(self.now)]


def _brings_news(effect: Effect) -> bool:
    return isinstance(effect, SendSync) and isinstance(parse(effect.body), Entries | Have)


@pytest.mark.parametrize("count", [*range(2, 12), 26, 100])
def test_fully_connected_nodes_agree_on_one_spanning_tree(count: int) -> None:
    nodes = [bytes([number]) for number in range(count)]
    near = {
        node: set(PushTree(node).eager(WRITER, [peer for peer in nodes if peer != node]))
        for node in nodes
    }
    assert all(node in near[peer] for node in nodes for peer in near[node])
    reached = {nodes[0]}
    for _ in nodes:
        reached |= {peer for node in reached for peer in near[node]}
    assert reached == set(nodes)
    if count > BRANCHES + 1:
        assert sum(map(len, near.values())) == 2 * (count - 1)


def test_eager_requests_do_not_displace_tree_neighbors() -> None:
    peers = [bytes([number]) for number in range(1, 60)]
    tree = PushTree(b"\0")
    near = tree.eager(WRITER, peers)
    for peer in peers:
        if peer not in near:
            tree.learn(WRITER, peer, is_eager=True)
    eager = tree.eager(WRITER, peers)
    assert len(eager) == PUSH_MAX
    assert eager[: len(near)] == near


def test_an_entry_costs_each_of_26_nodes_two_messages() -> None:
    mesh = MeshOfLiars(26)
    for author in (0, 7, 25):
        mesh.write(mesh.nodes[author], f"by {author}")
        mesh.settle()
        assert mesh.lacking(f"by {author}") == []
        mesh.settle(2 * ANNOUNCE_S)
        sent = mesh.kinds()
        assert sent["Entries"] == 25
        assert sent["Have"] <= 26
        assert sent["Want"] == 0


def test_a_small_mesh_learns_its_tree_from_the_first_entry() -> None:
    mesh = MeshOfLiars(4)
    one = mesh.nodes[0]
    mesh.write(one, "first")
    mesh.settle(1)
    assert mesh.kinds()["Entries"] == 9
    mesh.write(one, "second")
    mesh.settle(1)
    assert mesh.kinds()["Entries"] == 3
    mesh.cut(one, mesh.nodes[1])
    for text, wait_s in (("third", HOPS_S), ("fourth", 0.0)):
        mesh.write(one, text)
        mesh.settle(wait_s)
        assert mesh.lacking(text) == []


def test_chain_of_nodes_forwards_an_entry_immediately() -> None:
    mesh = Mesh(6)
    for one, two in zip(mesh.nodes, mesh.nodes[1:], strict=False):
        mesh.connect(one, two)
    mesh.settle(QUIET_S)
    mesh.write(mesh.nodes[0], "hello")
    mesh.settle()
    assert mesh.nodes[-1].texts(mesh.now) == ["hello"]


def test_tree_routes_around_an_inner_node_that_forwards_nothing() -> None:
    """It has five neighbors. The first entries need announcements, but later ones do not."""
    mesh = MeshOfLiars(26)
    heap = sorted(mesh.nodes, key=lambda node: node.id)
    mesh.silent = {heap[1].id}
    for number in range(5):
        mesh.write(heap[-1], f"{number}")
        mesh.settle(HOPS_S)
        assert mesh.lacking(f"{number}") == []
    mesh.write(heap[-1], "at last")
    mesh.settle()
    assert len(mesh.lacking("at last")) <= 2


def test_a_peer_that_announces_and_never_sends_delays_one_entry() -> None:
    mesh = MeshOfLiars(8)
    *honest, liar = sorted(mesh.nodes, key=lambda node: node.id)
    mesh.write(honest[0], "before")
    mesh.settle(QUIET_S)
    (log,) = honest[0].view.logs("notes")
    mesh.silent = {liar.id, honest[0].id}  # the author's node reaches one peer only
    for number in range(3):
        claim = encode(Have((Row(log.log, 1_000 + number, bytes(8)),), None))
        mesh.queue += [(liar.id, node.id, claim) for node in honest[1:]]
        mesh.settle()
        mesh.silent = {liar.id}
        mesh.write(honest[0], f"{number}")
        mesh.settle(HOPS_S if number else RETRY_S + HOPS_S)
        assert mesh.lacking(f"{number}") == []


def test_a_peer_that_claims_to_have_everything_delays_one_entry() -> None:
    """It is an inner node of the tree. No peer sends it anything, so it has nothing."""
    mesh = MeshOfLiars(8)
    heap = sorted(mesh.nodes, key=lambda node: node.id)
    liar = heap[0]
    for number in range(4):
        mesh.write(heap[-1], f"{number}")
        (log,) = heap[-1].view.logs("notes")
        had = encode(Have((Row(log.log, log.size, log.root[:8]),), None))
        mesh.queue += [(liar.id, node.id, had) for node in heap[1:]]
        mesh.settle(HOPS_S if number > 1 else RETRY_S + HOPS_S)
        assert [node for node in mesh.lacking(f"{number}") if node is not liar] == []


class PushTreeMachine(RuleBasedStateMachine):
    """Whichever peers withhold entries, all nodes converge with few messages."""

    @initialize(count=st.integers(2, 9))
    def begin(self, count: int) -> None:
        self.mesh = MeshOfLiars(count)
        self.written: list[tuple[str, float]] = []

    @rule(author=st.integers(0, 8))
    def write(self, author: int) -> None:
        node = self.mesh.nodes[author % len(self.mesh.nodes)]
        if node.id not in self.mesh.silent:
            self.written.append((f"{len(self.written)}", self.mesh.now_s))
            self.mesh.write(node, self.written[-1][0])

    @rule(number=st.integers(0, 8))
    def turn_silent_or_honest(self, number: int) -> None:
        self.mesh.silent ^= {self.mesh.nodes[number % len(self.mesh.nodes)].id}

    @rule(number=st.integers(0, 8))
    def link_again(self, number: int) -> None:
        node = self.mesh.nodes[number % len(self.mesh.nodes)]
        for other in self.mesh.nodes:
            self.mesh.cut(node, other)
        self.mesh.connect_all()

    @rule(seconds=st.sampled_from([0.0, 0.1, 1.0, PERIOD_S]))
    def wait(self, seconds: float) -> None:
        self.mesh.settle(seconds)

    def teardown(self) -> None:
        if hasattr(self, "mesh"):
            self.mesh.silent.clear()
            self.mesh.settle(2 * PERIOD_S + RETRY_S)
            self.mesh.assert_converged()
            self.mesh.kinds()
            self.mesh.write(self.mesh.nodes[0], "last")
            self.mesh.settle(2 * ANNOUNCE_S)
            count = len(self.mesh.nodes)
            assert self.mesh.kinds()["Entries"] <= count * min(BRANCHES + 1, count)

    @invariant()
    def memory_is_bounded(self) -> None:
        if hasattr(self, "mesh"):
            for node in self.mesh.nodes:
                assert node.engine.counts()["wants"] <= len(self.mesh.nodes)


TestPushTreeMachine = PushTreeMachine.TestCase
TestPushTreeMachine.settings = settings(max_examples=20, stateful_step_count=15, deadline=None)
