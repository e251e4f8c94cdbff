"""Predict when a peer on release 0.8 or earlier will refuse this node's new journal logs."""

from typing import Final

from sync.journal.sharing import Sharing
from sync.journal.store import JournalStore

EPOCHS_PER_AUTHOR_MAX: Final = 4_096
LOGS_PER_NODE_MAX: Final = 16_384  # including those of the node's agents
WARNED_SHARE: Final = 0.8  # a month's notice for a node that restarts every hour


def nears_old_limits(store: JournalStore, sharing: Sharing, peer: bytes) -> bool:
    """Return whether the own logs that `peer` may sync use most of either limit, or exceed it."""
    epochs = round(WARNED_SHARE * EPOCHS_PER_AUTHOR_MAX)
    if sharing.log_count < epochs:
        return False
    counts = sharing.own_sources(sharing.names(peer))
    logs = sum(counts.values())
    if logs >= WARNED_SHARE * LOGS_PER_NODE_MAX:
        return True
    return logs >= epochs and any(store.epochs(source.author) >= epochs for source in counts)
