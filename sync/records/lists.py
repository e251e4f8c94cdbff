"""Express a `list` as a query of `find`, without I/O. The mock host shares this module.

`where` only tests equality, and the ID is not a field. The syntax of another database would
therefore give an empty list, so it is refused, unless the records really have such fields.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from sync.errors import JournalError
from sync.records.conditions import Query, SortPlace

_USE_FIND: Final = 'to compare, use `find` with a condition such as ("qty", "<", 5)'
# MongoDB's operators in a value, and Django's operators after a name.
_OPERATOR: Final = re.compile(r"\$(?:[gl]te?|eq|ne|n?in|regex|exists|all|not|elemMatch)")
_SUFFIX: Final = re.compile(r"__(?:[gl]te?|ne|in|range|isnull|i?(?:exact|contains|startswith))$")


def list_query(
    journal: str,
    where: Mapping[str, Any],
    order_by: str,
    *,
    conflicts: bool,
    defaults: Mapping[str, object] | None = None,
    nullable: Sequence[str] = (),
) -> Query:
    """Check a caller's arguments. Raises JournalError."""
    conditions = [(name, "==", value) for name, value in where.items()]
    query = Query.of(journal, conditions, order_by=order_by, defaults=defaults, nullable=nullable)
    return replace(query, conflicts=conflicts)


def listed_place(query: Query, info: Mapping[str, Any], key_id: str) -> SortPlace | None:
    """Return the place of a redacted `RecordInfo` if it matches, apart from `ranges`."""
    if (query.conflicts and not info["conflicts"]) or not query.matches(info["value"]):
        return None
    return query.place_of(info["value"], key_id)


def check_syntax(query: Query, unknown: Collection[str], *, is_empty: bool) -> None:
    """Raise JournalError if `where` was meant differently. No record has the `unknown` fields."""
    failure = f"could not list {query.journal!r}"
    for name, _, value, _ in query.conditions:
        if name in unknown and name == "id":
            hint = "read one record with `get`"
            raise JournalError(f"{failure}: the ID is not a field", hint=hint)
        has_suffix = name in unknown and _SUFFIX.search(name)
        has_operator = is_empty and isinstance(value, dict) and any(map(_OPERATOR.fullmatch, value))
        if has_suffix or has_operator:
            why = f"`where` only tests equality, but its condition on {name!r} has an operator"
            raise JournalError(f"{failure}: {why}", hint=_USE_FIND)
