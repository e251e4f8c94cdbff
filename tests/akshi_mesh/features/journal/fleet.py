"""The journal engines and trust policies of a fleet, without links."""

from akshi_mesh.features.journal.keepers import KeeperPolicy
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.features.trust.members import MemberBook
from akshi_mesh.features.trust.peer_policy import PeerPolicy
from akshi_mesh.process.home import Home
from identity.attestation import attest
from identity.cid import wasm_cid
from identity.envelope import Author
from identity.keys import SigningKey
from identity.membership import LIFE_MS, appoint, make_membership, make_revocations
from identity.trust import Right, TagLine
from sync.journal import messages
from sync.journal.entry import EntryPlace
from sync.journal.messages import LevelAsked, PolicyChanged
from tests.sync.journal_mesh import NETWORK, START_MS, Mesh

FLEET, REGISTRAR, AGENT, OTHER = (SigningKey.from_seed(bytes([n]) * 32) for n in range(101, 105))
SIGNED = {"network": NETWORK, "nonce": bytes(16)}
WRITES = frozenset({Right("journal", "notes")})
KEEPS = WRITES | {Right("keeper", "notes")}


def appointed(fleet=FLEET):
    return appoint(fleet, REGISTRAR.public_key, name="acme", issued_ms=START_MS, **SIGNED)


class Fleet(Mesh):
    """Two writers and three keepers. Every node has the trust entry for keepers."""

    def __init__(self, directory):
        super().__init__(5)
        self.ann, self.bob, self.one, self.two, self.late = self.nodes
        self.trust, self.chains = {}, {}
        for node, name in zip(self.nodes, ("ann", "bob", "one", "two", "late"), strict=True):
            home = Home(directory / name)
            home.create()
            trust = self.trust[node] = TrustManager(home.path, now_ms=lambda: self.now.wall_ms)
            trust.members = MemberBook(
                node.database,
                trust,
                me=lambda node=node: node.id,
                network=lambda: NETWORK,
                note=lambda *_: None,
            )
            node.name, node.tag = name, "ci" if name in ("ann", "bob") else "keeper"
            self.admit(node)
            node.policy = PeerPolicy({}, journals=(), me=node.id, trust=trust)
            node.members = KeeperPolicy(trust, network=NETWORK)
            node.start(self.now)
            self.line(node, "keeper", KEEPS)
            if node.tag == "keeper":
                self.line(node, "ci", WRITES)

    def admit(self, node):
        self.chains[node] = self.chain(node)
        self.trust[node].members.join(self.chains[node])

    def chain(self, node, fleet=FLEET, **options):
        return make_membership(
            *(REGISTRAR, appointed(fleet), node.id),
            **{"name": node.name, "tags": [node.tag], "issued_ms": self.now.wall_ms, **SIGNED},
            **options,
        ).raw

    def line(self, node, tag, rights):
        trust = self.trust[node]
        fleet = trust.store.fleets[FLEET.public_key].with_line(TagLine(tag, frozenset(rights)))
        trust.replace(trust.store.with_fleet(fleet))
        self.perform(node, node.handle(PolicyChanged(), self.now))

    def connect(self, one, two):
        for here, there in ((one, two), (two, one)):
            assert self.trust[here].members.take(there.id, self.chains[there]) is None
        super().connect(one, two)

    def meet(self, one, two):
        """Link two nodes; return whether the first learns that they are in sync."""
        self.connect(one, two)
        self.settle(12)
        self.perform(one, one.handle(LevelAsked(two.id), self.now))
        self.settle()
        is_level = one.engine.peers.is_level(two.id, "notes")
        self.cut(one, two)
        return is_level

    def revoke(self, node, invitations=()):
        out = make_revocations(
            *(REGISTRAR, appointed()),
            **{"number": 1, "keys": [node.id], "invitations": invitations, **SIGNED},
            issued_ms=self.now.wall_ms,
        )
        for other in self.nodes:
            if other is not node:
                assert self.trust[other].members.apply(out.raw)

    def expire(self, node):
        """Advance time until all memberships expire, and renew all but `node`'s."""
        self.now_s += LIFE_MS / 1_000 + 1
        for other in self.nodes:
            if other is not node:
                self.admit(other)

    def add_agent(self, node):
        node.keys[AGENT.public_key] = Author(AGENT, network=NETWORK, nonce=lambda: bytes(16))
        word = attest(
            *(node.key, AGENT),
            **{"name": "clerk", "wasm_cid": wasm_cid(bytes(32)), "capabilities": [], **SIGNED},
            issued_ms=self.now.wall_ms,
            until_ms=self.now.wall_ms + 3_600_000,
        )
        with node.database.transaction():
            node.engine.introduce(AGENT.public_key, node=node.id, attestation=word)

    def erase_first_entries(self, node):
        places = [EntryPlace(log.log, 0) for log in node.view.logs("notes")]
        with node.database.transaction():
            self.perform(node, node.engine.erase("notes", places, self.now))

    def at(self, node):
        return sorted(node.texts(self.now))

    def reader(self, node):
        store = self.trust[node].store
        return JournalReader(
            node.database,
            network=NETWORK,
            scopes={},
            now_ms=self.now.wall_ms,
            name_of=store.name_of,
            fleets=store.fleets,
        )

    def last_entries(self, source):
        bodies = (messages.parse(body) for sender, _, body in self.sent if sender == source.id)
        return [decoded for decoded in bodies if isinstance(decoded, messages.Entries)][-1]
