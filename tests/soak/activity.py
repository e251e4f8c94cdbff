"""Count the work that each feature did, because a soak without work would pass every check."""

from collections.abc import Iterator

from tests.soak.record import ANALYST, CASHIER, VISITOR, Record


def work_done(record: Record) -> dict[str, int]:
    edits = [edit for edit in record.edits.values() if edit.confirmed_ms]
    files = [edit for edit in edits if edit.sha256]
    erased_files = sum(edit.order in record.erased_orders for edit in files)
    runs = [run for key, runs in record.runs.items() if key.startswith(ANALYST) for run in runs]
    counts = {
        "edits confirmed": len(edits),
        "edits that resolved a conflict": sum(len(edit.seen) > 1 for edit in edits if edit.field),
        "orders deleted": sum(edit.field is None for edit in edits),
        "files kept": len(files) - erased_files,
        "files erased": erased_files,
        "runs with a library": len(runs),
        "kills of the broker": record.events.count("broker killed"),
        "rows in PostgreSQL": sum(
            key.startswith(CASHIER) for key in record.runs if record.runs[key]
        ),
        "stops of PostgreSQL": record.events.count("database stopped"),
        "movements confirmed": sum(bool(item.confirmed_ms) for item in record.movements.values()),
        f"movements accepted from the {VISITOR}": len(record.visitors_accepted),
        "pages checked during the faults": record.queries,
        "hints followed": record.events.count("hint followed"),
        "tasks seen posted as mail": len(record.posted),
    }
    for restore in record.restores:
        later = sum(node == restore.node and at_ms > restore.lost_ms for node, at_ms in runs)
        counts[f"runs with a library on the restored {restore.node}"] = later
    return counts


def idle_features(record: Record) -> Iterator[str]:
    return (f"there were no {what}" for what, count in work_done(record).items() if not count)
