"""Name a consumer's batch in a patch, so that a restored node knows what it has added."""

import re
from collections.abc import Sequence
from typing import Final

from sync.journal.tables.handled import REPORTS, EntryRange
from sync.records.patch import BATCH, PATCH_BYTES_MAX, Patch

_RANGE: Final = re.compile(r"([0-9a-f]{32}):([0-9]{1,13})-([0-9]{1,13})")


def with_batch(patch: Patch, batch: Sequence[EntryRange]) -> Patch:
    """Return `patch` with the ranges of `batch`, or unchanged if it cannot name them."""
    if batch[0].log == REPORTS:  # a restored node may number its erasure reports differently
        return patch
    marked = patch.noting(BATCH, *(f"{log.hex()}:{start}-{stop}" for log, start, stop in batch))
    return marked if len(str(marked).encode()) <= PATCH_BYTES_MAX else patch


def batch_of(patch: Patch) -> list[EntryRange]:
    matches = filter(None, map(_RANGE.fullmatch, patch.seen.get(BATCH, ())))
    return [EntryRange(bytes.fromhex(match[1]), int(match[2]), int(match[3])) for match in matches]
