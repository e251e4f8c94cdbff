"""List with whom each journal is shared, whether or not those peers are connected."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, Literal

from akshi_mesh.api.shapes import JournalShare
from akshi_mesh.config.model import Scope
from identity.grants import Grant
from identity.permissions import JOURNAL_ACTS
from identity.trust import Right, TrustStore

OWN_DEVICES: Final = "own devices"
_Holder = tuple[Literal["node", "tag"], str, frozenset[Right]]


def shares_by_journal(
    store: TrustStore,
    grants: Iterable[Grant],
    *,
    scopes: Mapping[str, Scope | None],
    now_ms: int,
    name_of: Callable[[bytes], str],
) -> dict[str, list[JournalShare]]:
    """Return the shares of each journal that has any. The rules are those of `PeerPolicy`."""
    mesh = [name for name, scope in scopes.items() if scope == "mesh"]
    found: dict[str, dict[tuple[str, str], JournalShare]] = {
        name: {("devices", ""): {"kind": "devices", "name": OWN_DEVICES, "read_only": False}}
        for name in store.shared_with_devices()
    }
    for kind, name, rights in _holders(store, grants, now_ms, name_of):
        for right in rights:
            if right.act not in JOURNAL_ACTS:
                continue
            is_pattern = "*" in right.glob
            for journal in mesh if is_pattern else [right.glob]:
                if right.covers(right.act, journal):
                    new: JournalShare = {"kind": kind, "name": name, "read_only": True}
                    share = found.setdefault(journal, {}).setdefault((kind, name), new)
                    share["read_only"] &= right.act == "reader"
    return {
        journal: [shares[key] for key in sorted(shares)]
        for journal, shares in found.items()
        if scopes.get(journal) != "local"
    }


def _holders(
    store: TrustStore, grants: Iterable[Grant], now_ms: int, name_of: Callable[[bytes], str]
) -> Iterator[_Holder]:
    for entry in store:
        if store.lookup(entry.public_key, now_ms):
            yield "node", name_of(entry.public_key), entry.rights
    for fleet in store.fleets.values():
        for line in fleet.lines:
            yield "tag", f"@{line.tag}", line.rights
    for grant in grants:
        yield "node", name_of(grant.links[0].holder), grant.links[0].rights
