"""Convert an update from its JSON form, which the API and the host calls share, to a request."""

from collections.abc import Mapping
from typing import Any

from sync.records.changes import check_by, check_id, checked_operations, checked_values
from sync.records.writing import ChangeRequest


def change_request(update: Mapping[str, Any]) -> ChangeRequest:
    """Convert an update whose keys have the declared types. Raises JournalError."""
    return ChangeRequest(
        check_id(update["id"]),
        checked_values(update["fields"]),
        version=update.get("version"),
        force=update.get("force", False),
        unchanged=frozenset(update.get("unchanged", ())),
        cleared=frozenset(update.get("cleared", ())),
        apply=checked_operations(update.get("apply", {})),
        replace=update.get("replace", False),
        initial=checked_values(update.get("initial", {})),
        derived=checked_values(update.get("derived", {})),
        by=check_by(update.get("by")),
    )
