"""Count the work that each feature did, because a soak without work would pass every check."""

import math
from collections.abc import Iterator

from tests.soak.record import ANALYST, CASHIER, TOP, VISITOR, Record, Sale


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
    counts |= _tree_work(record) | _decisions(record)
    for restore in record.restores:
        later = sum(node == restore.node and at_ms > restore.lost_ms for node, at_ms in runs)
        counts[f"runs with a library on the restored {restore.node}"] = later
    return counts


def _tree_work(record: Record) -> dict[str, int]:
    transfers = [transfer for transfer in record.transfers.values() if transfer.confirmed_ms]
    forged = sum(transfer.is_forged for transfer in transfers)
    removals = [f"removal with --undo-after on {name}" for name in (TOP, "hub")]
    return {
        "honest transfers in the tree": len(transfers) - forged,
        "forged transfers in the tree": forged,
        "records erased in the tree": len(record.erased_shelves),
        **{event.replace("removal", "removals"): record.events.count(event) for event in removals},
    }


def _decisions(record: Record) -> dict[str, int]:
    decided = [sale for sale in record.sales.values() if sale.decided_ms]
    approved = sum(sale.is_approved for sale in decided)

    def waited_through(sale: Sale, *, is_restore: bool) -> bool:
        return any(
            (outage.name, outage.is_restore) == (sale.seller, is_restore)
            and 0 < sale.asked_ms < outage.began_ms < (sale.answered_ms or math.inf)
            for outage in record.outages
        )

    return {
        "decisions approved": approved,
        "decisions denied": len(decided) - approved,
        "decisions answered after waiting through an outage": sum(
            waited_through(sale, is_restore=False) for sale in decided
        ),
        "decisions waiting at a restore": sum(
            waited_through(sale, is_restore=True) for sale in record.sales.values()
        ),
    }


def idle_features(record: Record, unattended_count: int = 0) -> Iterator[str]:
    """Each of the `unattended_count` devices must also have been restored from its own copy."""
    yield from (f"there were no {what}" for what, count in work_done(record).items() if not count)
    automatic_count = sum(restore.is_automatic for restore in record.restores)
    if automatic_count < unattended_count:
        yield f"only {automatic_count} of {unattended_count} restores used an automatic copy"
