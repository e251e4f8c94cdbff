"""The capability `peer:DID` in a task's scope: "at that node, whatever it gave us".

    retailer's token ── {peer:S} ──▶ supplier S replaces the scope with its trust entry
                                       └── {entry, peer:S} ──▶ subtasks

A subtask keeps `peer:S` as a mark that its scope did not come from the token. If it returns to the
token's node or to a device of its owner, the mark empties the scope. So does a pool, which does not
carry the mark (`PeerSupport.scope_for`).
Spec: docs/spec/tasks.md#tokens-for-a-peers-agent.
"""

from collections.abc import Callable, Collection, Sequence

from identity.trust import CAPS_MAX, NOTHING, SPEND, Scope


def effective_scope(
    scope: Scope,
    nodes: Sequence[str],
    *,
    me: str,
    is_ours: Callable[[str], bool],
    given: Callable[[], Scope],
) -> Scope:
    """Return what the scope of a task means on this node.

    Args:
        scope: The scope that the task was sent with.
        nodes: The DIDs of the nodes that the task has come through, including where it began.
        me: This node's DID.
        is_ours: Whether a DID is this node or another device of its owner.
        given: Returns what this node has given to the task's sender.
    """
    named = {cap.scope for cap in scope.caps if cap.names_peer}
    if not named:
        return scope
    if is_ours(nodes[0]):
        return NOTHING if named.intersection(nodes) else scope
    if me not in named or any(map(is_ours, nodes)):
        return scope
    replaced = Scope.of(without_peers(given()).caps - {SPEND}, scope.spend)
    return with_marks(replaced, scope, [me])


def without_peers(scope: Scope) -> Scope:
    """Return `scope` without `peer:`, which means nothing in a trust entry or a grant."""
    return Scope(frozenset(cap for cap in scope.caps if not cap.names_peer), scope.spend)


def with_marks(scope: Scope, source: Scope, nodes: Collection[str]) -> Scope:
    """Add to `scope` each `peer:` of `source` that names one of `nodes`."""
    marks = {cap for cap in source.caps if cap.names_peer and cap.scope in nodes}
    if marks <= scope.caps:
        return scope
    needed = marks | (scope.caps & {SPEND})
    others = sorted(scope.caps - needed, key=str)[: CAPS_MAX - len(needed)]  # this only narrows
    return Scope(frozenset((*needed, *others)), scope.spend)
