"""Remember which link each node is behind, and who has named it. Spec: trees.md §3."""

from typing import Final, NamedTuple

from sync.journal.entry import KEY_BYTES, Entry, EntryPlace
from sync.journal.tree.cuts import CutsInForce
from sync.journal.tree.links import Role, TreeLinks
from sync.journal.tree.rulings import NameTerms, Naming
from sync.sql import SqlConnection

LEVELS_MAX: Final = 8  # of a path such as north/n1
NAMES_READ_MAX: Final = 256  # of one node, because a thief can repeat a name without end
OF_NODE: Final = (  # the logs of the node ?2 and its agents in the journal ?1
    "l.journal = (SELECT id FROM journal_names WHERE name = ?1) AND l.author IN"
    " (SELECT ?2 UNION ALL SELECT author FROM journal_attestations WHERE node = ?2)"
)
_UNVETTED: Final = "tree_nodes INDEXED BY tree_unvetted WHERE journal = ? AND NOT is_vetted"
_NAMINGS: Final = (  # in the journal ?1 by the signer ?2, of the key whose text starts with ?3
    "r.journal = ?1 AND signer = ?2 AND kind = 'naming' AND text > ?3 AND text < ?3 || '~'"
)


class NodeRow(NamedTuple):
    source: bytes | None = None
    inviter: bytes | None = None
    name: str | None = None
    label: str | None = None
    own_name: str | None = None
    was_neighbor: bool = False
    upstream: bytes | None = None
    is_vetted: bool = False

    @property
    def is_in_tree(self) -> bool:
        return bool(self.inviter or self.label or self.was_neighbor)


class TreeNodes:
    """The nodes of one journal. Change them in a transaction."""

    def __init__(self, database: SqlConnection, journal: str, me: bytes = b"") -> None:
        self._db = database
        self._journal = journal
        self._me = me

    def row(self, node: bytes) -> NodeRow:
        sql = (
            "SELECT source, inviter, name, label, own_name, was_neighbor, upstream, is_vetted"
            " FROM tree_nodes WHERE journal = ? AND node = ?"
        )
        return NodeRow(*self._db.row(sql, (self._journal, node)) or ())

    def inviters(self, node: bytes) -> list[bytes]:
        """Return the node that invited `node`, the one that invited that node, and so on."""
        chain: list[bytes] = []
        while len(chain) < LEVELS_MAX and (inviter := self.row(node).inviter):
            chain.append(inviter)
            node = inviter
        return chain

    def invitees(self, node: bytes) -> list[bytes]:
        sql = "SELECT node FROM tree_nodes WHERE journal = ? AND inviter = ?"
        return [invitee for (invitee,) in self._db.rows(sql, (self._journal, node))]

    def terms(
        self, signer: bytes, node: bytes, standing: CutsInForce | None = None
    ) -> NameTerms | None:
        """Return the terms with which `signer` last named `node`, or None if there are none.

        With `standing`, the names that a cut covers are skipped.
        """
        names = self._db.rows(
            f"SELECT log, seq FROM tree_rulings r INDEXED BY tree_namings WHERE {_NAMINGS}"  # noqa: S608
            " ORDER BY time DESC LIMIT ?4",
            (self._journal, signer, f"name {node.hex()} ", NAMES_READ_MAX if standing else 1),
        )
        for place in map(EntryPlace._make, names):
            if standing is None or standing.counts(signer, place):
                data = self._db.value(
                    "SELECT data FROM journal_logs l CROSS JOIN journal_entries e"
                    " ON e.log = l.id WHERE key = ? AND seq = ?",
                    place,
                )
                text = Entry.field_of(data, "originator") if data else ""
                return NameTerms(text) if text in NameTerms else None
        return None

    def latest_upstream(self, node: bytes) -> bytes | None:
        """Return the upstream that `node` named last, which need not be its inviter."""
        text = self._db.value(
            f"SELECT text FROM tree_rulings r INDEXED BY tree_namings WHERE {_NAMINGS}"  # noqa: S608
            " AND text GLOB 'name * * above' ORDER BY time DESC LIMIT 1",
            (self._journal, node, "name "),
        )
        return bytes.fromhex(text.split()[1]) if text else None

    def has_named_upstream(self, node: bytes, upstream: bytes) -> bool:
        sql = f"SELECT 1 FROM tree_rulings r INDEXED BY tree_namings WHERE {_NAMINGS}"  # noqa: S608
        values = (self._journal, node, f"name {upstream.hex()} ")
        return bool(self._db.value(f"{sql} AND text GLOB ?3 || '* above' LIMIT 1", values))

    def may_consent(self, signer: bytes, node: bytes, new: bytes) -> bool:
        """Return whether `signer` has invited `node`, or is above both it and `new`."""
        inviters = self.inviters(node)
        return signer in inviters and signer in (inviters[0], new, *self.inviters(new))

    def set_inviter(self, node: bytes, inviter: bytes, name: str) -> None:
        """Store `inviter` as the inviter of `node`. An empty `name` restores its original name."""
        row = self.row(node)
        if (row.inviter, row.upstream) == (inviter, inviter) or not self._fits_under(inviter, node):
            return
        if not name:
            first = self._db.value(
                "SELECT text FROM tree_nodes n CROSS JOIN tree_rulings"
                " ON (log, seq) = (named_log, named_seq) WHERE n.journal = ? AND node = ?",
                (self._journal, node),
            )
            name = first.split()[2] if first else node.hex()[:8]
        self._set(node, "inviter = ?1, upstream = ?1, name = ?2", inviter, name)

    def source(self, node: bytes) -> bytes | None:
        """Return the link that first delivered a log of `node`, or None if that is unknown."""
        return self.row(node).source or self._earlier_relay(node)

    def _earlier_relay(self, node: bytes) -> bytes | None:
        """Return who relayed logs that an older release stored. Its quota names that peer."""
        quota: bytes | None = self._db.value(
            "SELECT sponsor FROM journal_logs l CROSS JOIN journal_relayed USING (key)"  # noqa: S608
            f" WHERE {OF_NODE} ORDER BY l.id LIMIT 1",
            (self._journal, node),
        )
        return quota[:KEY_BYTES] if quota else None

    def branches(self, node: bytes, links: TreeLinks) -> set[bytes]:
        """Return the downstreams behind which `node` is. Only a cycle of links makes it two."""
        source = self.source(node)
        inviters = self.inviters(node)
        claims = [source, *inviters] if self._is_vetted(node, links) else [*inviters]
        if node in links.moved:
            claims = [node, *inviters] if self._me in inviters[:1] else [*inviters]
        elif self.is_near(node, source, links):
            claims = [node]
        elif self._is_outside(node, inviters, links):
            claims = []  # a laptop that visits another branch can be first to deliver its entries
        return {claim for claim in claims if claim is not None and claim in links.downstreams}

    def _is_outside(self, node: bytes, inviters: list[bytes], links: TreeLinks) -> bool:
        """Return whether the names place `node` above this node, or in another branch."""
        if self._me in inviters:
            return False
        above = {links.upstream, *self.inviters(self._me)}
        return not above.isdisjoint([node, *inviters])

    def is_near(self, node: bytes, source: bytes | None, links: TreeLinks) -> bool:
        """Return whether `node` is this node or a peer. A fleet's member has no trust entry."""
        if node == self._me or node in links.peers or links.is_neighbor(node):
            return True
        row = self.row(node)
        return row.was_neighbor or (source == node and not row.is_in_tree)

    def is_above(self, node: bytes, links: TreeLinks) -> bool:
        """Return whether the entries of `node` reach this one from its upstream."""
        if node == links.upstream:
            return True
        inviters = self.inviters(node)
        if links.upstream is None or node in links.peers or self._me in (node, *inviters):
            return False
        if self.source(node) == links.upstream:
            return True
        # The top can name any key. That must not let it destroy what came from below.
        rows = map(self.row, (node, *inviters))
        is_confirmed = all(row.upstream == row.inviter for row in rows)
        return is_confirmed and self._is_outside(node, inviters, links)

    def was_below(self, node: bytes, links: TreeLinks) -> bool:
        """Return whether `node` is in a branch of this node, even if that link has ended."""
        if self._me in self.inviters(node):
            return True
        source = self.source(node)
        if source is None or self.row(source).inviter != self._me:
            return False
        is_near = self.is_near(node, source, links)
        return not (is_near or self._is_outside(node, self.inviters(node), links))

    def may_name(self, signer: bytes, node: bytes, peer: bytes, links: TreeLinks) -> bool:
        """Return whether the downstream `peer` may say that `signer` has invited `node`.

        A name alone is not enough, or whoever learns a key first could claim its node for good.
        The node must have confirmed it, or else that link must have delivered the node.
        """
        if node in links.moved:
            return self.row(node).inviter == signer
        source = self.source(node)
        if self.is_near(node, source, links) or not self._fits_under(signer, node):
            return False
        row = self.row(node)
        if row.upstream is not None:
            return row.upstream == signer
        return (
            row.inviter == signer
            if row.is_in_tree
            else source == peer and self._is_vetted(node, links)
        )

    def _is_vetted(self, node: bytes, links: TreeLinks) -> bool:
        """Return whether being first to deliver `node` proves anything.

        While this node is offline, and after a restore, a downstream can be first with the entries
        of the whole tree. So this node first catches up with its upstream, which may name `node`.
        """
        return links.upstream is None or self.row(node).is_vetted

    def has_unvetted(self) -> bool:
        return bool(self._db.value(f"SELECT 1 FROM {_UNVETTED}", (self._journal,)))  # noqa: S608

    def vet_all(self) -> list[bytes]:
        sql = "UPDATE tree_nodes SET is_vetted = true WHERE journal = ? AND NOT is_vetted"
        return [node for (node,) in self._db.rows(f"{sql} RETURNING node", (self._journal,))]

    def _fits_under(self, signer: bytes, node: bytes) -> bool:
        chain = [signer, *self.inviters(signer)]
        return node not in chain and len(chain) <= LEVELS_MAX

    def role_of(self, signer: bytes, links: TreeLinks) -> Role:
        if signer == self._me:
            return Role.SELF
        if links.is_neighbor(signer):
            return Role.UPSTREAM if signer == links.upstream else Role.DOWNSTREAM
        row = self.row(signer)
        # A visitor's name may still be on its way.
        if row.is_in_tree or (row.upstream and self.row(row.upstream).is_in_tree):
            return Role.DISTANT
        source = None if signer in links.peers else self.source(signer)
        return Role.DISTANT if source and self.row(source).is_in_tree else Role.EQUAL

    def note_delivery(self, node: bytes, peer: bytes, log_id: bytes, now_ms: int) -> bool:
        """Record that `peer` has added to a log of `node`. Return whether that is news."""
        if self.row(node).source:
            return False
        sql = f"SELECT 1 FROM journal_logs l WHERE {OF_NODE} AND key <> ?3"  # noqa: S608
        is_older = bool(self._db.value(sql, (self._journal, node, log_id)))
        self._note_first(node, peer, 0 if is_older else now_ms)
        self._set(node, "source = ?", (is_older and self._earlier_relay(node)) or peer)
        return True

    def note_name(
        self, signer: bytes, naming: Naming, place: EntryPlace, peer: bytes, now_ms: int
    ) -> None:
        """Record a `naming` that was adopted on the word of `peer`. A name is not a move."""
        node = naming.node
        self._note_first(node, peer, now_ms)
        if signer == self._me:
            self._set(node, "own_name = ?, was_neighbor = true", naming.name)
        if naming.is_above:
            self._set(
                node, "label = iif(?, ?2, coalesce(label, ?2))", signer == self._me, naming.name
            )
            return
        row = self.row(node)
        is_free = row.inviter in (None, signer) or row.upstream == signer
        if is_free and self._fits_under(signer, node):
            self._set(node, "inviter = ?, name = ?", signer, naming.name)
            if row.inviter != signer:
                self._set(node, "named_log = ?, named_seq = ?", *place)

    def count_brought(self, peer: bytes) -> int:
        sql = "SELECT count(*) FROM tree_nodes WHERE journal = ? AND first_link = ?"
        return int(self._db.value(sql, (self._journal, peer)))

    def note_upstream(self, node: bytes, upstream: bytes) -> None:
        """Record which upstream `node` has named. That binds only `node`, so it needs no word."""
        self._note_first(node, node, 0)
        self._set(node, "upstream = coalesce(upstream, ?)", upstream)

    def note_moved(self, peer: bytes, log_id: bytes, start: int, end: int) -> None:
        """Record that `peer` has delivered a range of an orphan's or a moving node's log."""
        self._db.execute(
            "INSERT INTO tree_moved VALUES (?, ?, ?3, ?4) ON CONFLICT DO UPDATE"
            " SET start = iif(stop = ?3, start, ?3), stop = ?4",
            (log_id, peer, start, end),
        )

    def has_moved(self, peer: bytes, log_id: bytes, start: int, end: int) -> bool:
        sql = "SELECT 1 FROM tree_moved WHERE log = ? AND peer = ? AND start <= ? AND stop >= ?"
        return bool(self._db.value(sql, (log_id, peer, start, end)))

    def size_from_others(self, peer: bytes, log_id: bytes, size: int) -> int:
        """Return a log's `size` without the final entries that `peer` delivered (`note_moved`)."""
        sql = "SELECT start FROM tree_moved WHERE log = ? AND peer = ? AND stop >= ?"
        start: int | None = self._db.value(sql, (log_id, peer, size))
        return size if start is None else start

    def note_neighbor(self, node: bytes) -> None:
        self._note_first(node, node, 0)
        self._set(node, "was_neighbor = true")

    def neighbors_ever(self) -> frozenset[bytes]:
        sql = "SELECT node FROM tree_nodes INDEXED BY tree_neighbors"
        rows = self._db.rows(f"{sql} WHERE journal = ? AND was_neighbor", (self._journal,))
        return frozenset(node for (node,) in rows)

    def new_after(self, after_ms: int) -> dict[bytes, bytes]:
        """Map the authors of which this node first heard after that time to their sources."""
        rows = self._db.rows(
            "SELECT node, source FROM tree_nodes WHERE journal = ? AND first_ms > ? AND node <> ?"
            " AND source NOT NULL AND NOT was_neighbor ORDER BY first_ms, node",
            (self._journal, after_ms, self._me),
        )
        return dict(rows)

    def confirmed_invitees(self) -> list[tuple[bytes, bytes, EntryPlace, int]]:
        """Return (node, inviter, place of its name, first heard) where both sides have said so."""
        rows = self._db.rows(
            "SELECT node, inviter, named_log, named_seq, first_ms FROM tree_nodes WHERE journal = ?"
            " AND upstream = inviter AND node <> ? AND NOT was_neighbor",
            (self._journal, self._me),
        )
        return [(node, by, EntryPlace(log, seq), at_ms) for node, by, log, seq, at_ms in rows]

    def _note_first(self, node: bytes, peer: bytes, at_ms: int) -> None:
        sql = "INSERT OR IGNORE INTO tree_nodes (journal, node, first_link, first_ms)"
        self._db.execute(f"{sql} VALUES (?, ?, ?, ?)", (self._journal, node, peer, at_ms))

    def _set(self, node: bytes, assignments: str, *values: object) -> None:
        sql = f"UPDATE tree_nodes SET {assignments} WHERE journal = ? AND node = ?"  # noqa: S608
        self._db.execute(sql, (*values, self._journal, node))
