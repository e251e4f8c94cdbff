"""Split many updates or erasures into requests, each of which is one transaction."""

import hashlib
import json
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from akshi_mesh.client.uploads import File, description_of
from akshi_mesh.features.records.operations import UPDATES_MAX, BatchErasure, RecordUpdate

REQUEST_BYTES_MAX: Final = 250_000  # the node accepts 1 MiB, which leaves space for defaults
_LATER_KEYS_BYTES: Final = 40  # for the keys `unchanged` and `cleared` themselves


def batches_of(updates: Iterable[RecordUpdate]) -> Iterator[list[RecordUpdate]]:
    """Group `updates` in order, with space to list each field as unchanged afterwards.

    The groups do not depend on the stored records, so a retry sends the same ones.
    """
    batch: list[RecordUpdate] = []
    batch_bytes = 0
    for update in updates:
        fixed = {key: value for key, value in update.items() if key != "unchanged"}
        text = json.dumps([fixed, *update["fields"]], default=_as_uploaded)
        size_bytes = len(text) + _LATER_KEYS_BYTES
        if batch and (len(batch) == UPDATES_MAX or batch_bytes + size_bytes > REQUEST_BYTES_MAX):
            yield batch
            batch = []
            batch_bytes = 0
        batch.append(update)
        batch_bytes += size_bytes
    if batch:
        yield batch


def _as_uploaded(file: File) -> object:
    """Return JSON that is at least as long as what the request will say about `file`."""
    return description_of(file) | {"sha256": "0" * 64}


def batch_key(idempotency_key: str | None, number: int) -> str | None:
    """Return the idempotency key of one batch. The first has the caller's own."""
    if idempotency_key is None or number == 0:
        return idempotency_key
    return hashlib.sha256(f"{number} {idempotency_key}".encode()).hexdigest()


def joined_erasures(journal: str, parts: Sequence[BatchErasure]) -> BatchErasure:
    """Return one report for several calls. A peer has confirmed only if it did so in each."""
    keeping = {peer["name"]: peer for part in parts for peer in part["keeping"]}
    confirmed = [
        name
        for name in (parts[0]["confirmed"] if parts else ())
        if all(name in part["confirmed"] for part in parts)
    ]
    notes = {note["text"]: note for part in parts for note in part["notes"]}
    return BatchErasure(
        ids=[record_id for part in parts for record_id in part["ids"]],
        journal=journal,
        erased=sum(part["erased"] for part in parts),
        confirmed=confirmed,
        keeping=list(keeping.values()),
        notes=list(notes.values()),
    )
