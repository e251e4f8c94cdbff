"""Work out which of the adopted cuts are in force. Spec: docs/spec/trees.md §4.

A cut covers the later rulings of the removed node, which can be cuts too. So whether one cut counts
depends on others, and a thief chooses how. The answer is found by alternating two estimates:

- Assume that all cuts count. Those that survive even this *certainly* count.
- Assume that only those count. Whatever survives that *possibly* counts.

Repeating both narrows the gap, and without a cycle it closes after a few rounds. What remains
covers itself in a cycle, and is decided one by one, starting with the cut that was adopted last.
A recursive search would give the same answer for honest nodes, but can take exponential time.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from sync.journal.entry import SIZE_MAX, EntryPlace
from sync.journal.tree.rulings import NodeCut

ROUNDS_MAX: Final = 8  # as many as a path has levels


@dataclass(frozen=True, slots=True, eq=False)
class AdoptedCut:
    """A cut or request, with its signer's timestamp and the order of its adoption here."""

    place: EntryPlace
    signer: bytes
    time: int
    order: int
    cut: NodeCut

    def covers(self, place: EntryPlace) -> bool:
        return place.seq >= self.cut.sizes.get(place.log, 0)


@dataclass(frozen=True, slots=True)
class CutsInForce:
    """The cuts and unanswered requests that are in force, by the node that they remove.

    `deciders` maps the place of each to the node that decided it, which for an answer is the signer
    of the request.
    """

    by_node: Mapping[bytes, Sequence[AdoptedCut]] = field(default_factory=dict)
    deciders: Mapping[EntryPlace, bytes] = field(default_factory=dict)

    def counts(self, signer: bytes, place: EntryPlace) -> bool:
        """Return whether no cut covers the ruling that `signer` made at `place`."""
        return self.decider([signer], place, None) is None

    def decider(self, keys: Iterable[bytes], place: EntryPlace, at_ms: int | None) -> bytes | None:
        """Return who has cut an entry of the author and node `keys` that is dated `at_ms`."""
        for key in keys:
            for adopted in self.by_node.get(key, ()):
                after_ms = adopted.cut.after_ms
                is_late = after_ms is None or (at_ms is not None and at_ms > after_ms)
                if is_late and adopted.covers(place):
                    return self.deciders[adopted.place]
        return None

    def kept(self, node: bytes, log: bytes) -> int:
        """Return how many entries at the start of `log` no cut or request of `node` can cover."""
        cuts = self.by_node.get(node, ())
        return min((adopted.cut.sizes.get(log, 0) for adopted in cuts), default=SIZE_MAX)

    def requests(self) -> list[AdoptedCut]:
        cuts = (adopted for of_node in self.by_node.values() for adopted in of_node)
        return [adopted for adopted in cuts if adopted.cut.after_ms is not None]

    def changed_nodes(self, other: CutsInForce) -> list[bytes]:
        def places(standing: CutsInForce, node: bytes) -> set[EntryPlace]:
            return {adopted.place for adopted in standing.by_node.get(node, ())}

        nodes = sorted({*self.by_node, *other.by_node})
        return [node for node in nodes if places(self, node) != places(other, node)]


def standing_of(parts: Iterable[AdoptedCut]) -> CutsInForce:
    """Return what is in force, given every adopted part of a cut or request in a journal."""
    cuts = _joined(parts)
    possible = list(cuts.values())
    certain: list[AdoptedCut] = []
    for _ in range(ROUNDS_MAX):
        certain = _survivors(cuts, possible)
        possible = _survivors(cuts, certain)
        if certain == possible:
            break
    counting = list(certain)
    by_node = _by_node(_in_force(cuts, certain))
    for adopted in sorted(set(possible).difference(certain), key=lambda cut: -cut.order):
        if not _is_covered(adopted, by_node):
            counting.append(adopted)
            by_node[adopted.cut.node].append(adopted)
    answered = {(adopted.cut.cause, adopted.cut.node) for adopted in counting}
    in_force = [
        adopted
        for adopted in _in_force(cuts, counting)
        if adopted.cut.after_ms is None or (adopted.place, adopted.cut.node) not in answered
    ]
    deciders = {adopted.place: _decider(_lineage(cuts, adopted)) for adopted in in_force}
    return CutsInForce(dict(_by_node(in_force)), deciders)


def _joined(parts: Iterable[AdoptedCut]) -> dict[EntryPlace, AdoptedCut]:
    """Join the parts of each cut, at the place of its first. An incomplete cut is left out."""
    groups: dict[tuple[object, ...], list[AdoptedCut]] = defaultdict(list)
    for adopted in sorted(parts, key=lambda part: part.place):
        cut = adopted.cut
        first = (adopted.place.log, adopted.place.seq - cut.part)
        groups[first, cut.node, cut.cause, cut.after_ms, cut.parts].append(adopted)
    joined = {}
    for whole, *rest in groups.values():
        if len(rest) + 1 != whole.cut.parts:
            continue
        joined[whole.place] = whole
        if rest:
            sizes = dict(item for part in (whole, *rest) for item in part.cut.sizes.items())
            joined[whole.place] = replace(whole, cut=replace(whole.cut, sizes=sizes))
    return joined


def _survivors(
    cuts: Mapping[EntryPlace, AdoptedCut], assumed: Collection[AdoptedCut]
) -> list[AdoptedCut]:
    """Return the cuts that count if the `assumed` ones do."""
    by_node = _by_node(_in_force(cuts, assumed))
    uncovered = {adopted for adopted in cuts.values() if not _is_covered(adopted, by_node)}
    lineages = (_lineage(cuts, adopted) for adopted in cuts.values())
    # A node does not adopt its own removal, so it must not obey the cuts that belong to that.
    return [
        lineage[0]
        for lineage in lineages
        if lineage[-1].cut.cause is None and uncovered.issuperset(lineage)
    ]


def _in_force(
    cuts: Mapping[EntryPlace, AdoptedCut], counting: Collection[AdoptedCut]
) -> list[AdoptedCut]:
    """Return each signer's latest cut of each key, unless it belongs to a cut that was replaced."""
    in_order = sorted(counting, key=lambda adopted: (adopted.time, adopted.place))
    latest = {(adopted.signer, adopted.cut.node): adopted for adopted in in_order}
    current = set(latest.values())
    # An answer outlives a request that was replaced, until the new request is answered.
    return [
        adopted
        for adopted in latest.values()
        if all(
            cause in current or cause.cut.after_ms is not None for cause in _lineage(cuts, adopted)
        )
    ]


def _lineage(cuts: Mapping[EntryPlace, AdoptedCut], adopted: AdoptedCut) -> list[AdoptedCut]:
    """Return `adopted` and its known causes. The longest honest chain is cut, answer, request."""
    lineage = [adopted]
    while len(lineage) < 3 and (cause := lineage[-1].cut.cause) and cause in cuts:
        lineage.append(cuts[cause])
    return lineage


def _decider(lineage: Sequence[AdoptedCut]) -> bytes:
    """Return the signer of the request that a cut answers, or else its own.

    A signer can name any cause, and must not put the blame on another node that way.
    """
    root = lineage[-1]
    answers = [cut for cut in lineage[:-1] if cut.cut.node == root.cut.node]
    is_answer = any(cut.signer == lineage[0].signer for cut in answers)
    return root.signer if is_answer and root.cut.after_ms is not None else lineage[0].signer


def _by_node(cuts: Iterable[AdoptedCut]) -> defaultdict[bytes, list[AdoptedCut]]:
    by_node = defaultdict(list)
    for adopted in cuts:
        by_node[adopted.cut.node].append(adopted)
    return by_node


def _is_covered(adopted: AdoptedCut, by_node: Mapping[bytes, Sequence[AdoptedCut]]) -> bool:
    return any(
        other is not adopted and other.cut.after_ms is None and other.covers(adopted.place)
        for other in by_node.get(adopted.signer, ())
    )
