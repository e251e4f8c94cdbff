"""Notices: the notes that a client logs, and never turns into warnings.

Released clients turn a result's `notes` into Python warnings, which can raise. Newer notes
therefore travel in the optional key `notices`, which those clients ignore. Each notice has a
`subject`, which stays the same while a count in its text changes. A note with the same subject is
the older and less precise way to say it, so whoever displays both leaves that note out.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

NOTICES: Final = "notices"
OF_QUERY: Final = "query:"  # starts a subject that applies to one query, and not to every read


def with_notices[ResultT: Mapping[str, Any]](
    result: ResultT, notices: Sequence[Mapping[str, Any]]
) -> ResultT:
    """Return `result` with `notices`. Without any, the key is absent."""
    return cast("ResultT", {**result, NOTICES: notices}) if notices else result


def notes_to_show(result: Mapping[str, Any]) -> list[Any]:
    """Return the notices of `result`, and then its notes, unless they repeat a notice."""
    notices = result.get(NOTICES, ())
    subjects = {notice["subject"] for notice in notices}
    notes = result.get("notes", ())
    return [*notices, *(note for note in notes if note.get("subject") not in subjects)]
