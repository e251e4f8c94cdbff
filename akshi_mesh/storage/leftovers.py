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
    KeptBecause,
    Owner,
)

LOGS: Final = {
    "audit": KeptBecause("Its records stay for `audit_retention_days`."),
    "node.log*": KeptBecause("The node's log is never erased."),
}
_EMPTY_LOGS: Final = KeptBecause("The emptied logs still verify, and peers do not send them again.")
_BOOKKEEPING: Final = KeptBecause("They hold only the journal's name, numbers and times.")
_OF_JOURNAL: Final = {
    "journal_attestations": _EMPTY_LOGS,
    "journal_checkpoints": _EMPTY_LOGS,
    "journal_names": _EMPTY_LOGS,
    "journal_removals": _EMPTY_LOGS,
    "journal_marks": _BOOKKEEPING,
    "journal_record_feeds": _BOOKKEEPING,
    "journal_record_runs": _BOOKKEEPING,
    "record_use": KeptBecause("Peers may still have the records, so `keep` stays without effect."),
}
_LEFTOVERS: Final[dict[Owner, dict[str, KeptBecause]]] = {
    AGENT: {
        "agent_records": KeptBecause(
            "One row marks the name as purged, so that a purge can be repeated."
        ),
        **_OF_JOURNAL,
    },
    CLIENT: {
        "client_entries": KeptBecause(
            "Its entries count toward the quota of that name while they exist."
        ),
        "journal_entries": KeptBecause("Its entries are signed, and name it."),
        "tasks_sent": KeptBecause(
            "A new client cannot reuse the IDs of its tasks or conversations."
        ),
        "task_traces": KeptBecause(
            "Its tasks become yours, and their recordings expire with them."
        ),
    },
    JOURNAL: {
        **_OF_JOURNAL,
        "erasures": KeptBecause("Erased records stay erased, so their IDs are kept."),
        "retired_records": KeptBecause("Erased records stay erased, so their IDs are kept."),
        "journal_records": KeptBecause(
            "An ID stays if you edited it with a rank ahead of the clock."
        ),
        "idempotency_keys": KeptBecause(
            "A repeated write is not made again, since peers may have it."
        ),
    },
    PEER: {
        "former_peers": KeptBecause("Its tasks and audit records still show its name."),
        "runtime.toml": KeptBecause("Your rules stay. A new key gets them only with `--inherit`."),
    },
    SCHEDULE: {},
    SECRET: {"secret_revocations": KeptBecause("A ban outlives its target.")},
}


def leftovers(owner: Owner) -> dict[str, KeptBecause]:
    """Return what outlives the removal of `owner`, by its name in `CATALOG` or `IN_HOME`."""
    by_purge = {name: table.purge for name, table in CATALOG.items() if owner is AGENT}
    kept = {name: purge for name, purge in by_purge.items() if isinstance(purge, KeptBecause)}
    return kept | _LEFTOVERS[owner] | LOGS
