"""Point out a `list` that was probably meant differently. Its result stays the same.

`where` only tests equality, and a missing field sorts first. So the syntax of another database, or
a misspelled name, gives an empty or unsorted list instead of an error.
"""

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from akshi_mesh.api.notices import OF_QUERY
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.features.records.operations import RecordInfo
from sync.journal.redaction import MARK
from sync.records.queries import RecordQuery
from sync.sql import SqlConnection

_USE_FIND: Final = 'to compare, use `find` with a condition such as ("qty", "<", 5)'
# MongoDB's operators in a value, and Django's operators after a name.
_OPERATOR: Final = re.compile(r"\$(?:[gl]te?|eq|ne|n?in|regex|exists|all|not|elemMatch)")
_SUFFIX: Final = re.compile(r"__(?:[gl]te?|ne|in|range|isnull|i?(?:exact|contains|startswith))$")


def unseen_fields(query: RecordQuery, listed: Sequence[RecordInfo]) -> list[str]:
    """Return the fields that `query` relies on, and that none of the `listed` records has."""
    wanted = {name for name, value in json.loads(query.where).items() if value is not None}
    return [
        name
        for name in sorted((wanted | {query.order_by}) - {""})
        if MARK not in name and not any(name in record["value"] for record in listed)
    ]


def unknown_fields(query: RecordQuery, names: Sequence[str], database: SqlConnection) -> list[str]:
    """Return the `names` that no record has, if there are records. Call it in a thread."""
    visible = "WHERE journal = ? AND r.value NOT NULL"
    if not database.value(f"SELECT 1 FROM journal_records r {visible} LIMIT 1", (query.journal,)):  # noqa: S608
        return []
    sql = f"SELECT 1 FROM journal_records r, json_each(r.value) {visible} AND key = ? LIMIT 1"  # noqa: S608
    # No reader is shown a name that has a secret, so the answer must not confirm a guess.
    return [
        name
        for name in names
        if query.redaction.finds(name) or not database.value(sql, (query.journal, name))
    ]


def list_notices(query: RecordQuery, unknown: Collection[str], *, is_empty: bool) -> Iterator[Note]:
    where: Mapping[str, Any] = json.loads(query.where)
    for name in unknown:
        hint = "check its spelling"
        if name == "id" and name in where:
            hint = "the ID is not a field; read one record with `get`"
        elif name == "id":
            hint = "the ID is not a field; a list without an order is sorted by ID"
        elif name in where and _SUFFIX.search(name):
            hint = _USE_FIND
        text = f"no record of {query.journal!r} has the field {name!r:.80}"
        yield {"text": text, "hint": hint, "subject": f"{OF_QUERY}field:{name:.80}"}
    for name, value in where.items() if is_empty else ():
        if isinstance(value, dict) and any(map(_OPERATOR.fullmatch, value)):
            text = f"`where` has no operators, so it looked for an equal object in {name!r}"
            yield {"text": text, "hint": _USE_FIND, "subject": f"{OF_QUERY}operator:{name}"}
