"""Decide what goes on hold when tables of node.db are lost.

Losing a row is dangerous if the row was a restriction, such as a revocation, because the revoked
access would work again. The catalog marks such tables with `FORBIDS`. Losing any other table cannot
undo a restriction by the owner, and needs no hold (`hold.py`).

`GUARDED` maps each such table to the kind of access that it restricts, or to None if its loss needs
no hold. A `FORBIDS` table that is missing from `GUARDED` puts everything on hold, so forgetting to
list a new table is safe.

No listed table puts the peers in trust.json on hold. That file is outside the database, and has its
own list of revoked keys.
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
    # These need no hold, because their features take a precaution that `trust confirm` does not
    # undo (`HomeHooks.on_loss`): earlier grants end, and payments are halted until `spend resume`.
    "grants_withdrawn": None,
    "spend_counts": None,
    "spend_reservations": None,
    "spend_switch": None,
    # These only filter the entries and tasks of peers that are trusted anyway. Peers send their
    # signed erasures and forks again, and a hold on links would only delay that.
    "declined_offers": None,
    "erasures": None,
    "journal_forks": None,
    "retired_records": None,
    "tasks_restores": None,
    "tree_rulings": None,
}


def guarded_by(tables: Iterable[str]) -> set[AccessKind]:
    """Return the kinds of access to put on hold if `tables` have lost rows."""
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

    The marker node.lost stays until `spend resume`, which may come after `trust confirm`. So that
    the next start does not place the same hold again, this function writes "held" into the marker.
    `Home.mark_database` empties the marker if the database is lost a second time.
    """
    try:
        if home.has_lost_database and not (home.lost_path.exists() and home.lost_path.read_bytes()):
            kinds = guarded_by(CATALOG) - {AccessKind.TOKENS}  # tokens were in the database
            place_hold(home.hold_path, kinds, "its database was lost")
            replace_file(home.lost_path, b"held\n")
    except OSError as failure:
        raise store_error(str(home.hold_path), failure) from failure
