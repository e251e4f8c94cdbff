"""List the peers that each journal is shared with, whether or not they are connected."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, Literal, NamedTuple

from akshi_mesh.api.shapes import JournalShare
from akshi_mesh.config.model import Scope
from identity.grants import Grant
from identity.permissions import JOURNAL_ACTS
from identity.trust import Right, TrustStore

OWN_DEVICES: Final = "own devices"


class _Holder(NamedTuple):
    """A node or a fleet tag, with its display name and permissions."""

    kind: Literal["node", "tag"]
    name: str
    rights: frozenset[Right]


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
    # By journal, and then by the share's kind and name.
    found: dict[str, dict[tuple[str, str], JournalShare]] = {
        name: {("devices", ""): {"kind": "devices", "name": OWN_DEVICES, "read_only": False}}
        for name in store.shared_with_devices()
    }
    for holder in _holders(store, grants, now_ms, name_of):
        for journal, act in _journal_permissions(holder.rights, mesh_journals):
            new: JournalShare = {"kind": holder.kind, "name": holder.name, "read_only": True}
            share = found.setdefault(journal, {}).setdefault((holder.kind, holder.name), new)
            if act != "reader":  # a single write permission makes the share writable
                share["read_only"] = False
    return {
        journal: [shares[key] for key in sorted(shares)]
        for journal, shares in found.items()
        if scopes.get(journal) != "local"
    }


def _journal_permissions(
    rights: Iterable[Right], mesh_journals: list[str]
) -> Iterator[tuple[str, str]]:
    """Yield (journal, action) pairs. A wildcard only covers journals whose scope is "mesh"."""
    for right in rights:
        if right.act in JOURNAL_ACTS:
            candidates = mesh_journals if "*" in right.glob else [right.glob]
            yield from ((name, right.act) for name in candidates if right.covers(right.act, name))


def _holders(
    store: TrustStore, grants: Iterable[Grant], now_ms: int, name_of: Callable[[bytes], str]
) -> Iterator[_Holder]:
    for entry in store:
        if store.lookup(entry.public_key, now_ms):  # skips expired entries
            yield _Holder("node", name_of(entry.public_key), entry.rights)
    for fleet in store.fleets.values():
        for line in fleet.lines:
            yield _Holder("tag", f"@{line.tag}", line.rights)
    for grant in grants:
        issued = grant.links[0]  # later links are delegations by the holder
        yield _Holder("node", name_of(issued.holder), issued.rights)
