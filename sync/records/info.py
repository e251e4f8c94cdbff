"""Describe a merged record as the API's `RecordInfo`."""

import json
from collections.abc import Callable
from typing import Any

from sync.journal.redaction import SortedMembers
from sync.records.merge import MergedRecord
from sync.records.register import FieldWrite

# Returns the `author`, `writer` and `at_ms` of the entry with a log ID and an index.
SignerOf = Callable[[str, int], tuple[str, str, int]]


def record_info(
    journal: str, record_id: str, merged: MergedRecord, signer: SignerOf
) -> dict[str, Any]:
    winners = merged.winners().items()
    info: dict[str, Any] = {
        "id": record_id,
        "journal": journal,
        "value": {name: json.loads(write.value.text) for name, write in winners},
        "version": merged.version,
        "conflicts": {
            name: [_field_info(signer, write) for write in writes]
            for name, writes in merged.conflicts().items()
        },
        "files": {name: write.place for name, write in winners if write.value.is_file},
    }
    for name in filter(merged.is_total, merged.accumulators):
        if isinstance(members := info["value"][name], list):
            info["value"][name] = SortedMembers(members)
            if name in info["conflicts"]:
                info["conflicts"][name][0]["value"] = SortedMembers(members)
    return info


def _field_info(signer: SignerOf, write: FieldWrite) -> dict[str, Any]:
    author, writer, at_ms = signer(write.log, write.seq)
    info = {
        "value": json.loads(write.value.text),
        "is_file": write.value.is_file,
        "author": author,
        "writer": writer,
        "place": write.place,
        "at_ms": at_ms,
    }
    return info | {"is_operation": True} if write.is_operation else info
