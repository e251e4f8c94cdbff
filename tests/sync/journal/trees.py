"""A tree of journal engines: hq invites north and south, which invite n1 and s1."""

from dataclasses import dataclass, field

from sync.journal.content import PATCH_MARK
from sync.journal.entry import ERASURES, Entry, EntryPlace
from sync.journal.messages import PolicyChanged
from sync.journal.tree.links import UNDO_MS_DEFAULT, TreeLinks
from tests.sync.journal.erasing import ErasingMesh
from tests.sync.journal_mesh import OpenPolicy

NAMES = ("hq", "north", "south", "n1", "s1", "extra")


@dataclass
class SitePolicy(OpenPolicy):
    """Admits only direct peers, as a node does after a plain invitation."""

    upstream: bytes | None = None
    downstreams: set[bytes] = field(default_factory=set)
    peers: dict[bytes, str] = field(default_factory=dict)
    readers: set[bytes] = field(default_factory=set)
    erasers: set[bytes] = field(default_factory=set)
    undo_ms: int | None = UNDO_MS_DEFAULT
    may_upstream_destroy: bool = False
    private: dict[str, set[bytes]] = field(default_factory=dict)  # journals, and their only peers

    def mesh_journals(self):
        return {*self.names, *self.private}

    def may_sync(self, peer, journal):
        peers = self.peers if journal in self.names else self.private.get(journal, ())
        return peer in peers and (peer, journal) not in self.barred

    def author_admitted(self, journal, node):
        return node in self.peers and node not in self.readers

    def is_barred(self, journal, node):
        return node in self.readers

    def links(self, journal):
        hidden = {peer for peer in self.peers if not self.may_sync(peer, journal)}
        upstream = None if self.upstream in hidden else self.upstream
        sets = (frozenset(keys) - hidden for keys in (self.downstreams, self.peers, self.erasers))
        return TreeLinks(upstream, *sets, dict(self.peers), self.undo_ms, self.may_upstream_destroy)


class Tree(ErasingMesh):
    """`extra` has no link at first."""

    def __init__(self, *, is_linked=True):
        super().__init__(len(NAMES))
        self.hq, self.north, self.south, self.n1, self.s1, self.extra = self.nodes
        self.sites = self.nodes[:5]
        for node, name in zip(self.nodes, NAMES, strict=True):
            node.name = name
            node.policy = SitePolicy()
            self.restart(node)
        if is_linked:
            self.invite(self.hq, self.north)
            self.invite(self.hq, self.south)
            self.invite(self.north, self.n1)
            self.invite(self.south, self.s1)
            self.settle(30)

    def restart(self, node):
        linked = [other for other in self.nodes if (node.id, other.id) in self.up]
        for other in linked:
            self.cut(node, other)
        node.start(self.now)
        node.engine.trees.use(node.policy.links, lambda name: node.policy.links(name).is_tree)
        node.engine.patches.has_permission.fill(lambda _, peer: peer in node.policy.erasers)
        for other in linked:
            self.connect(node, other)

    def invite(self, above, below):
        above.policy.downstreams.add(below.id)
        below.policy.upstream = above.id
        self.pair(above, below)

    def pair(self, first, second):
        """Link two nodes as equals, unless they have positions."""
        first.policy.peers[second.id] = second.name
        second.policy.peers[first.id] = first.name
        self.changed(first, second)
        self.connect(first, second)
        self.settle(1)

    def changed(self, *nodes):
        for node in nodes:
            self.perform(node, node.handle(PolicyChanged(), self.now))

    def do(self, node, call, *, seconds=30):
        """Run `call(engine)`, which returns effects, and let the mesh settle."""
        with node.database.transaction():
            self.perform(node, call(node.engine))
        self.settle(seconds)

    def add(self, node, text, *, record=None, journal="notes"):
        """Write a plain entry or a patch, and return its place."""
        mark = "" if record is None else PATCH_MARK
        engine = node.engine
        with node.database.transaction():
            engine.append(
                journal, node.id, tag=record or "", text=text, originator=mark, now=self.now
            )
            self.perform(node, engine.flush(self.now))
        self.settle(2)
        return engine.last_places(journal, node.id, 1)[0]

    def moment(self):
        """Return a time that lies between all earlier and all later events."""
        self.settle(1)
        at_ms = self.now.wall_ms
        self.settle(1)
        return at_ms

    def remove(self, node, removed, after, *, seconds=30):
        removal = node.engine.trees.plan_removal("notes", removed.id, after, self.now.wall_ms)
        self.do(node, lambda engine: engine.remove_writer(removal, self.now)[1], seconds=seconds)
        return removal

    def rule(self, node, *rulings):
        """Sign any rulings, as a changed client could."""
        with node.database.transaction():
            for ruling in rulings:
                time = node.engine.clock.tick(self.now.wall_ms)
                record = Entry(time, bytes(16), "", getattr(ruling, "record", ""), str(ruling))
                node.store.pending.append("notes" + ERASURES, node.id, record)
            node.engine.may_have_unsealed = True
            self.perform(node, node.engine.flush(self.now))
        self.settle(30)

    def clean_up(self, node, record):
        self.do(node, lambda engine: engine.erase_record("notes", record, self.now))

    def assert_shown(self, texts, *nodes):
        for node in nodes or self.sites:
            assert node.texts(self.now) == texts, node.name

    def holding(self, place: EntryPlace):
        """Name the nodes that have a hidden copy of an entry."""
        return [node.name for node in self.nodes if node.store.bin.entry(place)]

    def pass_time(self, seconds):
        """Let the nodes run without links, so that this is quick."""
        links = [(self.by_id[one], self.by_id[two]) for one, two in sorted(self.up)]
        self.cut_all()
        self.settle(seconds)
        for link in links:
            self.connect(*link)
        self.settle(30)
