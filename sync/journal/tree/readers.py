"""Find out why a node of a tree may only read, and who can change that. Spec: trees.md §1."""

from typing import NamedTuple

from sync.journal.tree.nodes import LEVELS_MAX, TreeNodes
from sync.journal.tree.rulings import NameTerms


class ReadOnlyLink(NamedTuple):
    """`node` may only read from `upstream`. `upstream` is None if `node` has ended the link."""

    upstream: bytes | None
    node: bytes


def read_only_links(nodes: TreeNodes, me: bytes) -> list[ReadOnlyLink]:
    """Return the links that must all allow writing before `me` can write, from the top down."""
    links = []
    node = me
    is_explained = False
    for _ in range(LEVELS_MAX):
        upstream = nodes.latest_upstream(node)
        if upstream is None:
            break
        if nodes.terms(node, upstream) is NameTerms.FORMER_UPSTREAM:
            links.append(ReadOnlyLink(None, node))
            break
        terms = nodes.terms(upstream, node)
        # An upstream of release 0.12 signs no terms. Assume that such a link is read-only, unless
        # the link below it is, which already explains why `me` cannot write.
        if terms is NameTerms.READER or (terms is None and not is_explained):
            links.append(ReadOnlyLink(upstream, node))
        if terms in (None, NameTerms.WRITER):
            break
        is_explained = terms is NameTerms.READER
        node = upstream
    return links[::-1]
