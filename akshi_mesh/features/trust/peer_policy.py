"""Tell the task and journal engines what a peer may do.

The engines ask whether a peer may send tasks to an agent, whether it may read a journal, and
whether its journal entries are accepted. The answers combine the peer's permissions with this
node's configuration.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import filterfalse
from typing import TYPE_CHECKING

from akshi_mesh.features.trust.manager import TrustManager
from identity.permissions import JOURNAL_ACTS, Right
from sandbox.formats.hints import run_on
from sync.journal.tree.links import UNDO_MS_DEFAULT, TreeLinks
from sync.tasks.messages import REFUSED_RIGHT

if TYPE_CHECKING:  # commands on a stopped node do not need these modules
    from akshi_mesh.config.model import JournalConfig
    from sandbox.agent_spec import AgentSpec
    from sync.journal.engine import JournalEngine


class PeerPolicy:
    """Decides which peers may send tasks (`TaskPolicy`) and share journals (`Policy`).

    Those two protocols, in `sync`, document the methods that have no docstring here.
    """

    def __init__(
        self,
        agents: Mapping[str, AgentSpec],
        *,
        journals: Iterable[JournalConfig],
        me: bytes,
        trust: TrustManager,
    ) -> None:
        self._me = me
        self._trust = trust
        self._agents = agents
        # Returns how many tasks an agent can run at once. The node sets it to ask its supervisor.
        self.task_slots: Callable[[str], int] = lambda _agent: 0
        self.is_barred_device: Callable[[bytes], bool] = lambda _key: False  # see `DevicesProvider`
        self._is_removed: Callable[[str, bytes], bool] = lambda _journal, _node: False
        self.share(journals)

    def serve(self, engine: JournalEngine) -> None:
        """Give `engine` the answers that are not part of `Policy`."""
        engine.patches.has_permission.fill(self.is_eraser)
        engine.trees.use(self.tree_links, self._has_position)
        self._is_removed = engine.trees.is_removed

    def _has_position(self, journal: str) -> bool:
        store = self._trust.store
        return bool(store.upstream_of(journal) or store.downstreams_of(journal))

    def tree_links(self, journal: str) -> TreeLinks:
        """Return this node's position in `journal`. An expired entry keeps its position."""
        store = self._trust.store
        upstream = store.upstream_of(journal)
        if upstream is not None and self._is_revoked(upstream):
            upstream = None
        downstreams = frozenset(filterfalse(self._is_revoked, store.downstreams_of(journal)))
        peers = frozenset(
            entry.public_key for entry in store if self._is_permitted(entry.public_key, journal)
        )
        above = store.get(upstream) if upstream else None
        return TreeLinks(
            upstream,
            downstreams,
            peers,
            erasers=frozenset(peer for peer in peers if self.is_eraser(journal, peer)),
            names={key: store.name_of(key) or "" for key in filter(None, (upstream, *downstreams))},
            undo_ms=self._undo_ms.get(journal, UNDO_MS_DEFAULT),
            may_upstream_destroy=bool(above and above.covers("destroyer", journal)),
        )

    def share(self, journals: Iterable[JournalConfig]) -> None:
        """Use these journals' settings. Call `TrustEffects.journals_changed` to tell the peers."""
        journals = list(journals)
        self._undo_ms = {journal.name: journal.undo.age_ms for journal in journals}
        scopes = {journal.name: journal.scope for journal in journals}
        self._mesh = frozenset(name for name, scope in scopes.items() if scope == "mesh")
        self._local = frozenset(name for name, scope in scopes.items() if scope == "local")

    def may_task(self, peer: bytes, agent: str) -> str | None:
        """Return None if `peer` may send tasks to `agent`, or else the reason for refusing them.

        Permissions are checked first, so that the names of agents stay private. The reason is
        sent to the peer, which recognizes a missing permission by the prefix REFUSED_RIGHT.
        """
        if peer != self._me and not self._trust.covers(peer, "a2a", agent):
            command = f"{self._trust.command_for(peer)} --allow a2a:{agent}"
            remedy = f"if the agent exists, {run_on('its node')} {command}"
            return f"{REFUSED_RIGHT}a2a:{agent}; {remedy}"
        if agent not in self._agents:
            return f"no agent {agent!r} on this node"
        return None

    def builtin_of(self, agent: str) -> str:
        return self._agents[agent].builtin

    def may_renew(self, peer: bytes) -> bool:
        trust = self._trust
        return trust.may_renew(peer) or trust.may_return(peer) or trust.store.is_suspended(peer)

    def slots(self, agent: str) -> int:
        return self.task_slots(agent) if agent in self._agents else 0

    def sponsor_of(self, peer: bytes) -> bytes:
        return self._trust.sponsor_of(peer)

    def mesh_journals(self) -> Collection[str]:
        """Return the names of the journals that this node may share with peers.

        A journal qualifies if its configured scope is "mesh". Unless its scope is "local", it also
        qualifies if it is shared with own devices, or if a permission names it without a wildcard.
        Data flow checks rely on the result including every journal that `may_sync` allows.
        """
        rights = self._trust.named_rights()
        globs = (right.glob for right in rights if right.act in JOURNAL_ACTS)
        named = {glob for glob in globs if "*" not in glob}
        return self._mesh.union(named, self._trust.store.shared_with_devices()) - self._local

    def may_sync(self, peer: bytes, journal: str) -> bool:
        """Return whether `peer` may read `journal`."""
        return self._is_permitted(peer, journal) and not self._is_removed(journal, peer)

    def _is_permitted(self, peer: bytes, journal: str) -> bool:
        return self._may_write(peer, journal) or self._has_permission(peer, "reader", journal)

    def author_admitted(self, journal: str, node: bytes) -> bool:
        """Return whether to store the entries that `node` and its agents wrote to `journal`."""
        return node == self._me or self._may_write(node, journal)

    def takes_all_writers(self, peer: bytes, journal: str) -> bool:
        return self._has_permission(peer, "writers", journal) and self._may_write(peer, journal)

    def is_barred(self, journal: str, node: bytes) -> bool:
        entry = self._trust.store.get(node)  # a reader must not become a writer on expiry
        return (
            self._is_revoked(node)
            # In a journal from which the key is removed, the cut decides which entries count.
            # The entries that the cut keeps must still be accepted.
            or (self._trust.store.is_suspended(node) and not self._is_removed(journal, node))
            or (entry is not None and Right("reader", journal) in entry.rights)
            or self._has_permission(node, "reader", journal)
        )

    def may_erase(self, journal: str, node: bytes, *, is_member: bool) -> bool:
        """Return whether the erasures of `node` delete its entries from this node's `journal`."""
        if node == self._me:
            return True
        if self._is_revoked(node) or node in self._trust.former_devices():
            return False
        if self._trust.store.is_suspended(node):
            return False
        if is_member or self._trust.lookup(node) is not None:
            return True
        # `trust remove` leaves no record, so a removed node looks like a stranger. Strangers may
        # erase only if the owner lets a relay decide who writes.
        return any(right.covers("writers", journal) for right in self._trust.named_rights())

    def is_eraser(self, journal: str, node: bytes) -> bool:
        """Return whether `node` may erase any author's patches. Only its own entry can say so."""
        entry = self._trust.store.lookup(node, self._trust.now_ms())
        return (
            entry is not None
            and Right("eraser", journal) in entry.rights
            and self._trust.lookup(node) is not None
            and self.may_erase(journal, node, is_member=False)
        )

    def _is_revoked(self, node: bytes) -> bool:
        trust = self._trust
        return (
            trust.store.is_revoked(node)
            or (bool(trust.store.fleets) and trust.members.is_revoked(node))
            or self.is_barred_device(node)
        )

    def _may_write(self, node: bytes, journal: str) -> bool:
        is_for_devices = self._trust.store.device_journals.get(journal, False)
        if is_for_devices and journal not in self._local and self._trust.is_own_device(node):
            return True
        return self._has_permission(node, "journal", journal)

    def _has_permission(self, peer: bytes, act: str, journal: str) -> bool:
        """Return whether `peer` has the permission `act`, such as "reader", for `journal`.

        A pattern such as ``journal:*`` only covers journals that the configuration shares.
        Otherwise it would expose every journal that is created later.
        """
        if journal in self._mesh:
            return self._trust.covers(peer, act, journal)
        if journal in self._local:
            return False
        return self._trust.is_granted_by_name(peer, Right(act, journal))
