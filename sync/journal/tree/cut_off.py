"""Know whether this node's branch is cut off from the top of a tree. Spec: trees.md §1.

A node sees that its upstream has ended a share, because the journal is missing from the upstream's
`Names` message. The nodes further down still sync with their own upstreams and would notice
nothing, so each node passes the news down in `Names.cut_off`. Both cases are stored among the
upstream's marks (`Mark.ENDED` and `Mark.CUT_OFF`), so they stay known while it is offline.
"""

from dataclasses import dataclass, field

from sync.hook import Hook
from sync.journal.link import JournalLink
from sync.journal.messages import Names
from sync.journal.tables.differences import DifferenceTable
from sync.journal.tree.trees import JournalTrees


@dataclass(eq=False, repr=False)
class CutOffBranches:
    """`understands` returns whether a peer has the feature `journal-cut-off`."""

    table: DifferenceTable
    trees: JournalTrees
    understands: Hook[[bytes], bool] = field(default_factory=lambda: Hook(lambda _peer: False))

    def note_names(self, link: JournalLink, message: Names) -> list[str]:
        """Store what the peer's `Names` shows, and return the journals in which that changed."""
        followed = {name for name in link.mine if self.trees.links(name).upstream == link.peer}
        # During a handover, the peer is already the upstream but does not list the journal yet.
        # So a missing journal only counts as ended if the peer has shared it before.
        ended = {
            name
            for name in followed.difference(message.names)
            if self.table.has_shared(link.peer, name)
        }
        above = followed.intersection(message.cut_off)
        return self.table.keep_cut_off(link.peer, ended=ended, above=above)

    def to_tell(self, link: JournalLink) -> frozenset[str]:
        """Return the journals in which the peer is below this node, and so is cut off with it."""
        journals = frozenset(
            state.journal
            for state in map(self.trees.state, link.mine)
            if link.peer in state.invited
            and self.table.cut_off_marks(state.links.upstream, state.journal)
        )
        return journals if journals and self.understands(link.peer) else frozenset()
