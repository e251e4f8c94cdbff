"""Name the nodes of a tree by their paths, such as `north/n1`, and find them by those names.

A path is the claim of the inviters, so the owner's own name for a node always comes first.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.errors import NotFound
from identity.keys import Did
from sync.journal.store import JournalStore
from sync.journal.tree.view import TreeView
from sync.sql import SqlConnection

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService

MATCHES_SHOWN: Final = 5


def name_in_trees(database: SqlConnection, name: str, node: bytes) -> str:
    """Return `name`, or the node's path if `name` is only its DID."""
    return (name.startswith("did:") and TreeView(database).path_of(None, node)) or name


def find_in_trees(journals: JournalService, who: str) -> bytes:
    """Resolve a DID, a name, a path or the end of a path. An agent stands for its node.

    Raises:
        NotFound: no node matches, or several do.
    """
    if who.startswith("did:"):
        tables = JournalStore(journals.database, network=journals.network)
        return tables.authors.node_of(Did.parse(who).public_key)
    if journals.trust is not None:
        with suppress(NotFound):
            return journals.trust.find(who)
        former = [key for key, name in journals.trust.former_devices().items() if name == who]
        if len(former) == 1:
            return former[0]
    elif trusted := journals.trusted().by_petname(who):
        return trusted.public_key
    paths = TreeView(journals.database).paths(None)
    matches = [node for node, path in paths.items() if f"/{path}".endswith(f"/{who}")]
    if len(matches) == 1:
        return matches[0]
    last = who.rpartition("/")[2]
    similar = matches or [node for node, path in paths.items() if path.rpartition("/")[2] == last]
    listed = ", ".join(f"{paths[node]} ({Did(node)})" for node in sorted(similar)[:MATCHES_SHOWN])
    if matches:
        raise NotFound(f"several nodes are named {who[:80]!r}: {listed}", hint="pass the DID")
    why = f"no node is named {who[:80]!r}; a revoked or removed node may need its DID"
    raise NotFound(
        f"{why}; similar names: {listed}" if listed else why,
        hint="akshi-node journal writers JOURNAL",
    )
