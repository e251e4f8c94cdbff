"""Put the differences between this node's entries and a peer's into words, each with a command.

The engine finds the differences, and chooses a remedy for each (`sync/journal/remedies.py`). This
module groups those that one command ends, and words them. Only the node that can end a difference
prints that command and warns in `doctor`. The other one points to it.

A difference rests on the peer's claim, so every hint that admits or deletes entries starts with the
condition under which the owner should follow it.
"""

import shlex
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import Final, NamedTuple, assert_never

from akshi_mesh.api.errors import NotFound
from akshi_mesh.api.shapes import PeerGap
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.accepting import is_handed_over
from akshi_mesh.features.journal.notes import SHOWN_MAX, open_forks
from akshi_mesh.features.journal.tree_names import name_in_trees
from akshi_mesh.presentation.human import plural
from identity.keys import Did
from sandbox.formats.hints import run_on
from sync.journal.differences import OTHERS, Difference
from sync.journal.engine import JournalEngine
from sync.journal.link import TallyVerdict
from sync.journal.remedies import Advice, Remedy
from sync.journal.tree.rulings import NodeCut
from sync.storage.database import Database

NAMED_MAX: Final = 3  # authors in one sentence, where a DID takes 56 characters
# The values of `PeerGap.kind`, which programs rely on.
_KINDS: Final = {
    Remedy.APPLY_ERASURES: "erasures",
    Remedy.APPLY_ERASURES_OF_OTHERS: "erasures_of_others",
    Remedy.ACCEPT_ALL_WRITERS: "left_out",
    Remedy.REFETCH: "refetch",
    Remedy.OWN_ENTRIES_REFUSED: "refused",
    Remedy.PEER_LACKS: "peer_lacks",
    Remedy.READER_WROTE: "reader_wrote",
    Remedy.FORK: "fork",
    Remedy.HOLES: "missing",
    Remedy.ERASED_HERE: "erased_here",
    Remedy.ERASED_THERE: "erased_there",
    Remedy.UNEXPLAINED: "unexplained",
}
# Each of these remedies has a command that names one author.
_PER_AUTHOR: Final = frozenset({Remedy.REFETCH, Remedy.READER_WROTE, Remedy.FORK})


class GapWording(NamedTuple):
    text: str
    hint: str
    is_warning: bool


@dataclass(slots=True)
class DifferenceGroup:
    """The differences with one peer in one journal that a single command ends."""

    peer: bytes
    journal: str
    remedy: Remedy
    signer: bytes | None
    is_acknowledged: bool
    differences: list[Difference]

    @property
    def nodes(self) -> list[bytes]:
        return [found.author.node for found in self.differences]

    @property
    def shown_here(self) -> int:
        return sum(found.here.shown for found in self.differences)

    @property
    def shown_there(self) -> int:
        return sum(found.there.shown for found in self.differences)

    @property
    def entries(self) -> int:
        """An estimate of the entries that only one side shows, which is never 0."""
        return sum(
            found.lacking or found.lacking_there or abs(found.here.shown - found.there.shown) or 1
            for found in self.differences
        )

    @property
    def is_short_here(self) -> bool:
        return any(found.is_short_here for found in self.differences)


@dataclass(eq=False, repr=False)
class DifferenceReports:
    """Describes how the entries of a running node differ from its peers' entries."""

    database: Database
    engine: JournalEngine
    trust: TrustedNodes

    def groups(self, peer: bytes) -> list[DifferenceGroup]:
        """Return the last known differences with `peer` whose authors are known."""
        named = (found for found in self.engine.tallies.with_peer(peer) if found.author != OTHERS)
        groups: dict[object, DifferenceGroup] = {}
        removers = cache(self.removers)

        def with_removals(advice: Advice) -> Advice:
            journal, node = advice.difference.author
            if is_handed_over(self.trust, self.engine, journal, peer):  # `accept` fixes every gap
                return Advice(advice.difference, Remedy.ACCEPT_ALL_WRITERS)
            if advice.difference.there.hidden and (signer := removers(journal).get(node)):
                return Advice(advice.difference, Remedy.APPLY_ERASURES_OF_OTHERS, signer)
            return advice

        for advice in map(with_removals, self.engine.remedies.advise(named)):
            journal, node = advice.difference.author
            is_acknowledged = self._is_acknowledged(advice)
            is_single = advice.remedy in _PER_AUTHOR and not is_acknowledged
            facts = (peer, journal, advice.remedy, advice.signer, is_acknowledged)
            key = (facts, node if is_single else None)
            if key not in groups:
                groups[key] = DifferenceGroup(*facts, [])
            groups[key].differences.append(advice.difference)
        return list(groups.values())

    def removers(self, journal: str) -> dict[bytes, bytes]:
        """Map each node that an equal's waiting ruling removes to that equal."""
        trees = self.engine.trees
        links = trees.links(journal)
        return {
            ruling.node: peer
            for peer in sorted(links.peers - links.neighbors)
            for _, ruling in trees.waiting(journal, peer)
            if isinstance(ruling, NodeCut) and self.engine.rejections.may_write(journal, peer)
        }

    def _is_acknowledged(self, advice: Advice) -> bool:
        # `JournalGaps` reports holes itself, and passes on only those that the owner knows of.
        table = self.engine.store.differences
        return advice.remedy is Remedy.HOLES or table.is_acknowledged(advice.difference)

    def gaps(self, peer: bytes, groups: Iterable[DifferenceGroup]) -> list[PeerGap]:
        """Describe up to SHOWN_MAX of `groups`, most urgent first, and say if more differs."""
        gaps = sorted(
            map(self._gap, groups), key=lambda gap: (not gap["is_warning"], gap["is_acknowledged"])
        )
        shown = gaps[:SHOWN_MAX]
        if rest := gaps[SHOWN_MAX:]:
            shown.append(_unlisted(f"{plural(len(rest), 'more difference')} not listed"))
        tallies = self.engine.tallies
        known = tallies.with_peer(peer)
        if any(found.author == OTHERS for found in known):
            shown.append(_unlisted("more authors may differ than one comparison can list"))
        elif not known and tallies.verdict(peer) is TallyVerdict.DIFFERENT:
            # The link is metered, the tally is on its way, or the peer does not stand by its hash.
            name = self.name_of(peer)
            text = f"{name} shows different entries, and has not yet said which"
            shown.append(_unlisted(text, "to ask it: akshi-node peers"))
        return shown

    def remarks(self, peer: bytes) -> list[str]:
        """Name the settings under which this node and `peer` differ on purpose."""
        link = self.engine.sharing.links.get(peer) or self.engine.peers.former.get(peer)
        if link is None:
            return []
        remarks = []
        if link.journals & (link.my_terms.own_writers_only | link.their_terms.own_writers_only):
            remarks.append("own writers only")
        for terms, where in ((link.my_terms, "here"), (link.their_terms, "there")):
            if trimmed := sorted(link.journals & terms.trimmed):
                remarks.append(f"keep trims {_listed(list(map(repr, trimmed)))} {where}")
        return remarks

    def name_of(self, node: bytes) -> str:
        if node == self.engine.erasures.me:
            return "this node"
        name = name_in_trees(self.database, self.trust.name_of(node), node)
        return (name.startswith("did:") and self.trust.former_peers().get(node)) or name

    def find_author(self, who: str) -> bytes:
        """Resolve a DID or a name, which may be that of a removed node. Raises NotFound."""
        if who == "self":
            return self.engine.erasures.me
        try:
            return self.trust.find(who)
        except NotFound:
            former = [key for key, name in self._former_names().items() if name == who]
            if len(former) == 1:
                return former[0]
            why = f"could not tell which node {who[:64]!r} is; pass its DID"
            raise NotFound(why, hint="akshi-node peers") from None

    def _former_names(self) -> dict[bytes, str]:
        labels = self.trust.former_peers()  # each is a name and a remark, or empty
        names = {key: label.partition(" ")[0] for key, label in labels.items() if label}
        return names | dict(self.trust.former_devices())

    def author_argument(self, node: bytes) -> str:
        """Return the name by which `find_author` finds `node`, or else its DID."""
        name = self._former_names().get(node)
        with suppress(NotFound):
            if name and self.find_author(name) == node:
                return shlex.quote(name)
        return self._argument(node)

    def names_of(self, nodes: Iterable[bytes]) -> str:
        return _listed([self.name_of(node) for node in nodes])

    def _gap(self, group: DifferenceGroup) -> PeerGap:
        text, hint, is_warning = self._wording(group)
        if group.is_acknowledged:
            text, hint, is_warning = GapWording(f"{text} (acknowledged)", "", is_warning=False)
        return {
            "text": text,
            "hint": hint,
            "kind": _KINDS[group.remedy],
            "journal": group.journal,
            "authors": [str(Did(node)) for node in group.nodes[:SHOWN_MAX]],
            "author_count": len(group.differences),
            "entries": group.entries,
            "entries_here": group.shown_here,
            "entries_there": group.shown_there,
            "is_acknowledged": group.is_acknowledged,
            "is_warning": is_warning,
        }

    def _wording(self, group: DifferenceGroup) -> GapWording:
        peer = self.name_of(group.peer)
        what = self._subject(group)
        if is_handed_over(self.trust, self.engine, group.journal, group.peer):
            text = f"{peer} hands over {group.journal!r}, with all its writers"
            hint = f"akshi-node journal accept {group.journal} --from {self._argument(group.peer)}"
            return GapWording(text, hint, is_warning=True)
        match group.remedy:
            case Remedy.REFETCH | Remedy.HOLES:
                text = f"this node lacks {what}, which {peer} has"
                return GapWording(text, self._refetch_hint(group), is_warning=True)
            case Remedy.ACCEPT_ALL_WRITERS:
                return self._left_out(group)
            case Remedy.APPLY_ERASURES | Remedy.APPLY_ERASURES_OF_OTHERS:
                return self._unapplied(group)
            case Remedy.OWN_ENTRIES_REFUSED:
                return self._refused(group)
            case Remedy.PEER_LACKS:
                return GapWording(
                    f"{peer} lacks {what}", self._status_hint(group), is_warning=False
                )
            case Remedy.READER_WROTE:
                return self._reader_wrote(group)
            case Remedy.FORK:
                return self._fork(group)
            case Remedy.ERASED_HERE:
                return self._erased_here(group)
            case Remedy.ERASED_THERE:
                text = f"{peer} has erased {what}, which this node still has"
                return GapWording(text, _acknowledge_hint(group), is_warning=False)
            case Remedy.UNEXPLAINED:
                return GapWording(
                    self._counts(group), _acknowledge_hint(group), group.is_short_here
                )
            case _:
                assert_never(group.remedy)

    def _subject(self, group: DifferenceGroup) -> str:
        entries = plural(group.entries, "entry")
        return f"{entries} of {group.journal!r} by {self.names_of(group.nodes)}"

    def _counts(self, group: DifferenceGroup) -> str:
        return (
            f"the entries of {group.journal!r} by {self.names_of(group.nodes)} differ: this node "
            f"shows {group.shown_here}, and {self.name_of(group.peer)} shows {group.shown_there}"
        )

    def _argument(self, node: bytes) -> str:
        """Return `node` as an argument of a command on this node."""
        return "self" if node == self.engine.erasures.me else shlex.quote(self.trust.name_of(node))

    def _status_hint(self, group: DifferenceGroup) -> str:
        return f"{run_on(self.name_of(group.peer))} akshi-node status"

    def _refetch_hint(self, group: DifferenceGroup) -> str:
        journal = group.journal
        node = group.nodes[0]
        author = Did(node)  # the peer may know it by another name
        on_peer = run_on(self.name_of(group.peer))
        lasting = ""
        if group.remedy is Remedy.REFETCH and node not in (group.peer, self.engine.erasures.me):
            # A refetch happens once, so the gap returns whenever the author writes to the peer.
            lasting = (
                f"to keep {self.name_of(node)} from writing more, {on_peer} "
                f"akshi-node journal unshare {journal} --with {author}; "
            )
        return (
            f"{lasting}a thief may have written the entries, so list them first: {on_peer} "
            f"akshi-node journal read {journal} --author {author} --by-arrival; "
            "if they are honest, or once the others are erased there, run here: "
            f"akshi-node journal refetch {journal} --author {self.author_argument(node)} "
            f"--from {self._argument(group.peer)}"
        )

    def _left_out(self, group: DifferenceGroup) -> GapWording:
        peer = self.name_of(group.peer)
        names = self.names_of(group.nodes)
        who = f"the author {names} is" if len(group.nodes) == 1 else f"the authors {names} are"
        text = (
            f"{who} left out of {group.journal!r}, so this node lacks "
            f"{plural(group.entries, 'entry')} that {peer} has"
        )
        source = self._argument(group.peer)
        accept = f"akshi-node journal accept {group.journal} --from {source} --all-writers"
        hint = f"if {peer} may decide who writes, even a node that you have removed: {accept}"
        return GapWording(text, hint, is_warning=True)

    def _unapplied(self, group: DifferenceGroup) -> GapWording:
        assert group.signer is not None, "the remedy applies a signer's erasures"
        signer = self.name_of(group.signer)
        command = f"akshi-node journal erase {group.journal} --from {self._argument(group.signer)}"
        text = f"{self._counts(group)}, because erasures by {signer} are not applied here"
        return GapWording(text, f"unless {signer} was stolen, run: {command}", is_warning=True)

    def _erased_here(self, group: DifferenceGroup) -> GapWording:
        peer = self.name_of(group.peer)
        text = f"this node has erased {self._subject(group)}, which {peer} still has"
        hint = _acknowledge_hint(group)
        if self.engine.remedies.has_signed_erasure(group.differences[0].author):
            hint = f"{self._status_hint(group)}; {hint}"
        return GapWording(text, hint, is_warning=True)

    def _refused(self, group: DifferenceGroup) -> GapWording:
        peer = self.name_of(group.peer)
        journal = group.journal
        hint = (
            f"if they are wanted, {run_on(peer)} "
            f"akshi-node journal share {journal} --with {Did(self.engine.erasures.me)}; "
            "otherwise, run here: "
            f"akshi-node journal erase {journal} --refused --output {journal}-refused.tar.gz"
        )
        # The sharer refuses them on purpose and stays quiet, so this side has to warn.
        return GapWording(f"{peer} does not accept {self._subject(group)}", hint, is_warning=True)

    def _reader_wrote(self, group: DifferenceGroup) -> GapWording:
        text = f"this node refuses {self._subject(group)}, which may only read it"
        hint = self._status_hint(group)
        if group.nodes != [group.peer]:  # the peer only relays them, and would point back here
            reader = self._argument(group.nodes[0])
            hint = f"if they are wanted: akshi-node journal share {group.journal} --with {reader}"
        return GapWording(text, hint, is_warning=False)

    def _fork(self, group: DifferenceGroup) -> GapWording:
        text = f"{self._counts(group)}, because of a fork"
        sources = self.engine.sharing.logs.written_on(group.nodes[0], [group.journal])
        keys = {source.author for source in sources}
        for _, author, _ in open_forks(self.database, group.journal):
            if author in keys:
                return GapWording(
                    text, f"akshi-node trust accept-fork {Did(author)}", is_warning=True
                )
        if group.shown_here > group.shown_there:
            return GapWording(text, self._status_hint(group), is_warning=False)
        return GapWording(text, _acknowledge_hint(group), group.is_short_here)


def _acknowledge_hint(group: DifferenceGroup) -> str:
    return f"if that is intended: akshi-node journal acknowledge {group.journal}"


def _unlisted(text: str, hint: str = "") -> PeerGap:
    return {"text": text, "hint": hint, "kind": "unlisted", "is_warning": False}


def _listed(names: list[str]) -> str:
    """Join the first names, and count the rest.

    >>> _listed(["a"]), _listed(["a", "b"]), _listed(list("abcde"))
    ('a', 'a and b', 'a, b, c and 2 more')
    """
    if len(names) > NAMED_MAX:
        names = [*names[:NAMED_MAX], f"{len(names) - NAMED_MAX} more"]
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
