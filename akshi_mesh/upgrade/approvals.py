"""Give the stored approvals of release 0.3, whose reasons are only text, today's fields."""

import json
import re
from contextlib import suppress
from dataclasses import replace
from typing import Final

from sandbox.errors import MalformedApproval
from sandbox.rules import destinations
from sandbox.rules.approvals import WHY_BYTES_MAX, Approval, ApprovalState
from sandbox.rules.objections import Objection
from sync.storage.database import Database

_ALWAYS: Final = "always: "
_READ: Final = "it has read "
_OUTSIDE: Final = "what others wrote"
_PRIVATE: Final = "private data"
_WANTS: Final = "; now it wants to "
_STORES: Final = re.compile(r"; the label stays with its ([a-z ]{1,40}) until: ")


def add_reason_fields(database: Database) -> None:
    """Rewrite this node's approvals and its copies of its peers', in the caller's transaction."""
    for table in filter(database.has_table, ("approvals", "approvals_seen")):
        # The table's name is a constant.
        find = f"SELECT id, record FROM {table} WHERE instr(record, ?) OR instr(record, ?)"  # noqa: S608
        update = f"UPDATE {table} SET record = ? WHERE id = ? AND record = ?"  # noqa: S608
        for approval_id, record in database.rows(find, (_READ.encode(), _ALWAYS.encode())):
            with suppress(MalformedApproval):  # the record stays as it is
                upgraded = with_reason_fields(Approval.decode(record)).encode()
                Approval.decode(upgraded)  # it may have outgrown a limit
                database.execute(update, (upgraded, approval_id, record))


def with_reason_fields(approval: Approval) -> Approval:
    """Fill in the fields of `approval` that release 0.3 stored only as text in `why`."""
    why = approval.why
    if approval.objection or approval.always or approval.state is ApprovalState.WITHDRAWN:
        return approval
    if why.startswith(_READ):
        return replace(approval, objection=_objection_in(approval))
    if why.startswith(_ALWAYS):
        return replace(approval, always=why.removeprefix(_ALWAYS))
    return approval


def _objection_in(approval: Approval) -> Objection:
    why = approval.why[:WHY_BYTES_MAX]
    read, _, wish = why.partition(_WANTS)
    stores = _STORES.search(wish)
    outside = _list_after(_OUTSIDE, read)
    # Long lists were truncated, so the sources of private data may be missing.
    private = _list_after(_PRIVATE, read) or (() if wish.startswith("act at ") else ("others",))
    return Objection(
        outside=outside,
        private=private,
        is_steered=not private,
        place="".join(wish.split(" ")[2:3]).removesuffix(";"),
        values=_values_of(approval),
        is_reading=any(rated.field == "mcp.reads" for rated in approval.judged),
        stores=tuple(stores[1].split(" and ")) if stores else (),
    )


def _list_after(kind: str, read: str) -> tuple[str, ...]:
    listed = read.partition(f"{kind} (")[2].partition(f") and {_PRIVATE} (")[0]
    return tuple(listed.removesuffix(")").split(", ")) if listed else ()


def _values_of(approval: Approval) -> tuple[str, ...]:
    """Return the destinations, such as recipients, in an MCP tool call that awaits approval.

    Other kinds of call have none. Unparsable arguments yield `destinations.ANY`, so that no "always
    allow" rule is derived from them.
    """
    if approval.subject.function != "mcp.call-tool":
        return ()
    try:
        values, _ = destinations.split(json.loads(json.loads(approval.shown)[3]))
    except ValueError, TypeError, LookupError, AttributeError, RecursionError:
        return (destinations.ANY,)
    return tuple(dict.fromkeys(values))
