"""Journal engines with real trust policies, without links."""

from itertools import permutations

from akshi_mesh.features.journal.device_shares import DeviceShares
from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.features.trust.peer_policy import PeerPolicy
from akshi_mesh.process.home import Home
from identity.trust import Right
from sync.journal import messages
from sync.journal.messages import Names, PolicyChanged, Received
from tests.sync.journal_mesh import Mesh, Node


class Trio(Mesh):
    """Three nodes that trust each other, and share nothing."""

    def __init__(self, directory):
        super().__init__(0)
        self.directory = directory
        self.trust, self.shares = {}, {}
        for node, other in permutations([self.add_node() for _ in range(3)], 2):
            self.give(node, other)

    def add_node(self):
        node = Node(len(self.nodes) + 1)
        self.nodes.append(node)
        self.by_id[node.id] = node
        home = Home(self.directory / str(len(self.nodes)))
        home.create()
        trust = self.trust[node] = TrustManager(home.path, now_ms=lambda: self.now.wall_ms)
        node.policy = PeerPolicy({}, journals=(), me=node.id, trust=trust)
        node.start(self.now)
        self.shares[node] = DeviceShares(trust, node.engine, lambda name: name != "used")
        node.engine.device_journals.fill(self.shares[node].announced_to)
        return node

    def change(self, node, store):
        self.trust[node].replace(store)
        self.perform(node, node.handle(PolicyChanged(), self.now))

    def give(self, node, other, *rights, approves=False):
        store = self.trust[node].store
        self.change(node, store.add(other.id, rights=map(Right.parse, rights), approves=approves))

    def share_with_devices(self, node, name, *, is_shared=True):
        self.change(node, self.trust[node].store.with_device_journal(name, is_shared=is_shared))

    def announce(self, sender, receiver, *names):
        """Deliver an announcement, and return the journals that the receiver then shares."""
        receiver.handle(Received(sender.id, messages.encode(Names(names, (), names))), self.now)
        self.shares[receiver].join()
        return self.trust[receiver].store.shared_with_devices()
