"""The tables and files that still name an owner after its removal, and why.

`tests/promises/test_reused_names.py` searches a node after each removal, and allows only these.
"""

from typing import Final

from akshi_mesh.storage.catalog import (
    AGENT,
    CATALOG,
    CLIENT,
    JOURNAL,
    PEER,
    SCHEDULE,
    SECRET,
    Kept,
    Owner,
)

LOGS: Final = {
    "audit": Kept("Its records stay for `audit_retention_days`."),
    "node.log*": Kept("The node's log is never erased."),
}
_EMPTY_LOGS: Final = Kept("The emptied logs still verify, and peers do not send them again.")
_BOOKKEEPING: Final = Kept("They hold only the journal's name, numbers and times.")
_OF_JOURNAL: Final = {
    "journal_attestations": _EMPTY_LOGS,
    "journal_checkpoints": _EMPTY_LOGS,
    "journal_names": _EMPTY_LOGS,
    "journal_removals": _EMPTY_LOGS,
    "journal_marks": _BOOKKEEPING,
    "journal_record_feeds": _BOOKKEEPING,
    "journal_record_runs": _BOOKKEEPING,
    "record_use": Kept("Peers may still have the records, so `keep` stays without effect."),
}
_LEFTOVERS: Final[dict[Owner, dict[str, Kept]]] = {
    AGENT: {
        "agent_records": Kept("One row marks the name as purged, so that a purge can be repeated."),
        **_OF_JOURNAL,
    },
    CLIENT: {
        "client_entries": Kept("Its entries count toward the quota of that name while they exist."),
        "journal_entries": Kept("Its entries are signed, and name it."),
        "tasks_sent": Kept("A new client cannot reuse the IDs of its tasks or conversations."),
        "task_traces": Kept("Its tasks become yours, and their recordings expire with them."),
    },
    JOURNAL: {
        **_OF_JOURNAL,
        "erasures": Kept("Erased records stay erased, so their IDs are kept."),
        "retired_records": Kept("Erased records stay erased, so their IDs are kept."),
        "journal_records": Kept("An ID stays if you edited it with a rank ahead of the clock."),
        "idempotency_keys": Kept("A repeated write is not made again, since peers may have it."),
    },
    PEER: {
        "former_peers": Kept("Its tasks and audit records still show its name."),
        "runtime.toml": Kept("Your rules stay. A new key gets them only with `--inherit`."),
    },
    SCHEDULE: {},
    SECRET: {"secret_revocations": Kept("A ban outlives its target.")},
}


def leftovers(owner: Owner) -> dict[str, Kept]:
    """Return what outlives the removal of `owner`, by its name in `CATALOG` or `IN_HOME`."""
    by_purge = {name: table.purge for name, table in CATALOG.items() if owner is AGENT}
    kept = {name: purge for name, purge in by_purge.items() if isinstance(purge, Kept)}
    return kept | _LEFTOVERS[owner] | LOGS
