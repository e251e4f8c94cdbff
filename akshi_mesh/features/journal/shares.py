"""List the peers that each journal is shared with, whether or not they are connected."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, Literal, NamedTuple

from akshi_mesh.api.shapes import JournalShare
from akshi_mesh.config.model import Scope
from identity.grants import Grant
from identity.permissions import JOURNAL_ACTS
from identity.trust import Right, TrustStore

OWN_DEVICES: Final = "own devices"
_WRITE: Final = "journal"  # the `act` of the permission to both read and write a journal


class _Holder(NamedTuple):
    """A party that a journal can be shared with."""

    kind: Literal["devices", "node", "tag"]
    name: str


def shares_by_journal(
    store: TrustStore,
    grants: Iterable[Grant],
    *,
    scopes: Mapping[str, Scope | None],
    now_ms: int,
    name_of: Callable[[bytes], str],
) -> dict[str, list[JournalShare]]:
    """Return the shares of each shared journal, sorted by kind and name.

    `scopes` has the configured scope of each journal, and a "local" one is never shared.

    This is only for display. `PeerPolicy` in the trust feature decides what one peer may sync, but
    cannot list the peers. `test_listed_shares_agree_with_the_policy` keeps the two consistent.
    """
    mesh_journals = [name for name, scope in scopes.items() if scope == "mesh"]
    acts: defaultdict[str, defaultdict[_Holder, set[str]]] = defaultdict(lambda: defaultdict(set))
    for journal in store.shared_with_devices():
        acts[journal][_Holder("devices", OWN_DEVICES)].add(_WRITE)
    for holder, rights in _permissions(store, grants, now_ms, name_of):
        for right in rights:
            for journal in _journals_covered(right, mesh_journals):
                acts[journal][holder].add(right.act)
    return {
        journal: [_share(holder, by_holder[holder]) for holder in sorted(by_holder)]
        for journal, by_holder in acts.items()
        if scopes.get(journal) != "local"
    }


def _share(holder: _Holder, acts: set[str]) -> JournalShare:
    return {"kind": holder.kind, "name": holder.name, "read_only": _WRITE not in acts}


def _journals_covered(right: Right, mesh_journals: list[str]) -> list[str]:
    """Return the journals that `right` gives access to. A wildcard only covers `mesh_journals`."""
    if right.act not in JOURNAL_ACTS:
        return []
    if "*" not in right.glob:
        return [right.glob]
    return [name for name in mesh_journals if right.covers(right.act, name)]


def _permissions(
    store: TrustStore, grants: Iterable[Grant], now_ms: int, name_of: Callable[[bytes], str]
) -> Iterator[tuple[_Holder, frozenset[Right]]]:
    for entry in store:
        if store.lookup(entry.public_key, now_ms):  # skips expired entries
            yield _Holder("node", name_of(entry.public_key)), entry.rights
    for fleet in store.fleets.values():
        for line in fleet.lines:
            yield _Holder("tag", f"@{line.tag}"), line.rights
    for grant in grants:
        issued = grant.links[0]  # later links are delegations by the holder
        yield _Holder("node", name_of(issued.holder)), issued.rights
