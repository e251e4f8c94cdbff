"""Ask the node for the records that the rows of a file would update."""

import json
from collections.abc import Mapping
from typing import Final

from akshi_mesh.client import Client
from akshi_mesh.client.record_batches import REQUEST_BYTES_MAX
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.operations import PAGE_MAX, ImportObstacle, RecordState
from sync.records.patch import FieldValue

_LONG_IDS_MAX: Final = 50  # per request, which then fits whatever their length


def stored_records(
    node: Client,
    journal: str,
    record_ids: list[str],
    versions: Mapping[str, str],
    *,
    with_imports: bool = False,
) -> dict[str, ImportObstacle]:
    """Return those of the records that the journal has or had. `versions` are their rows'."""
    found: dict[str, ImportObstacle] = {}
    pending = list(dict.fromkeys(record_ids))
    step = _LONG_IDS_MAX if len(json.dumps(pending)) > REQUEST_BYTES_MAX else PAGE_MAX
    while asked := pending[:step]:
        shown = {key: versions[key] for key in asked if versions.get(key)}
        page = node.call(
            operations.obstacles, journal, asked, versions=shown, with_imports=with_imports
        )
        found |= {record["id"]: record for record in page}
        # An answer ends early if its records are large.
        del pending[: asked.index(page[-1]["id"]) + 1 if page else step]
    return found


def exported_state(record: ImportObstacle, version: str) -> RecordState | None:
    """Return the record at the version of its row, or None if the node does not know that."""
    is_current = version == record["version"] and record["state"] not in {"deleted", "erased"}
    return record if is_current else record["base"]


def is_same_value(value: object, other: object) -> bool:
    """Compare as the node does, for which 1, 1.0 and true differ."""
    if value != other or type(value) is not type(other):
        return False
    return not isinstance(value, list | dict) or FieldValue.of(value) == FieldValue.of(other)
