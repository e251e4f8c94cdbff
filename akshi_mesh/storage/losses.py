"""Decide what goes on hold when tables of node.db are lost.

Only a table that `FORBIDS` matters, because losing any other one allows nothing new. Such a table
holds everything, unless it is listed here. The peers in trust.json are never in doubt: that file
is outside the database, and has its own list of revoked keys.
"""

from collections.abc import Iterable
from typing import Final

from akshi_mesh.process.home import Home
from akshi_mesh.storage.catalog import CATALOG, FORBIDS
from akshi_mesh.storage.hold import EVERYTHING, AccessKind, place_hold
from identity.files import replace_file
from sync.errors import store_error

GUARDED: Final[dict[str, AccessKind | None]] = {
    "agent_modules": AccessKind.AGENTS,
    "agent_records": AccessKind.AGENTS,
    "client_journals": AccessKind.AGENTS,
    "mcp_pins": AccessKind.AGENTS,
    "store_labels": AccessKind.AGENTS,
    "task_labels": AccessKind.AGENTS,
    "clients_without_images": AccessKind.TOKENS,
    "secret_revocations": AccessKind.SECRETS,
    "fleet_lines": AccessKind.MEMBERS,
    "fleet_papers": AccessKind.MEMBERS,
    "fleet_revoked_logins": AccessKind.MEMBERS,
    "fleet_roll": AccessKind.MEMBERS,
    "fleet_uses": AccessKind.MEMBERS,
    "revocations": AccessKind.MEMBERS,
    "revoked_strangers": AccessKind.MEMBERS,
    # The features of these tables take a precaution that a confirmation does not undo; see
    # `HomeHooks.on_loss`. Earlier grants end, and payments are halted until `spend resume`.
    "grants_withdrawn": None,
    "spend_counts": None,
    "spend_reservations": None,
    "spend_switch": None,
    # These decide which entries and tasks are taken from peers that are trusted anyway. Peers
    # send their signed erasures and forks again, which a hold on links would only delay.
    "declined_offers": None,
    "erasures": None,
    "journal_forks": None,
    "retired_records": None,
    "tasks_restores": None,
    "tree_rulings": None,
}


def guarded_by(tables: Iterable[str]) -> set[AccessKind]:
    """Return the kinds of access that may be too wide if `tables` have lost rows."""
    kinds: set[AccessKind] = set()
    for table in tables:
        if table not in CATALOG or FORBIDS not in CATALOG[table].authority:
            continue
        if table not in GUARDED:
            kinds |= EVERYTHING
        elif kind := GUARDED[table]:
            kinds.add(kind)
    return kinds


def hold_lost_database(home: Home) -> None:
    """Put a node that has lost its database on hold, once for each loss. Raises StoreError.

    The file node.lost stays until `spend resume`, so it notes that the hold has been placed.
    """
    try:
        if home.has_lost_database and not (home.lost_path.exists() and home.lost_path.read_bytes()):
            kinds = guarded_by(CATALOG) - {AccessKind.TOKENS}  # those are gone with the database
            place_hold(home.hold_path, kinds, "its database was lost")
            replace_file(home.lost_path, b"held\n")
    except OSError as failure:
        raise store_error(str(home.hold_path), failure) from failure
