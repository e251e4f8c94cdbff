"""Decide which fields an update writes, and turn them into patches.

A caller usually reads a record, changes one field and passes all of them back. Writing every field
would overwrite concurrent edits, and cause conflicts in fields that nobody changed. So an update is
compared with its *base*: the record at the caller's version, or else the current record.
`plan_update` does this in order:

1. It refuses if the record was deleted since the base, or is deleted and the caller did not force.
2. It undoes what reading did to the values: it puts back redacted secrets, and turns the
   description of a field's own file into that file (`_as_meant`).
3. It drops the fields that equal the base, unless the caller forces (`_edits`). With `replace`, it
   adds a null for each other field. If nothing is left, nothing is written.
4. It refuses as stale if one of the remaining fields was written since the base. Other fields may
   have changed.
5. Without a version or force, it refuses to overwrite a conflict or a total, because the caller has
   not shown that it has seen them.

`make_patches` then gives the changes a rank above every patch that the writer has, and lists in
`seen` the writes that they replace. Any other writer's write stays current beside the new one,
which is how concurrent edits become a conflict (`register.py`).
"""

import json
import re
from collections.abc import Collection, Mapping
from decimal import Decimal
from types import MappingProxyType
from typing import Any, Final

from sync.errors import JournalError, RecordRefused, TotalRefused
from sync.journal.entry import TAG_CHARS_MAX
from sync.journal.redaction import MARK, NO_REDACTION, Redaction
from sync.records.merge import RECORD_BYTES_MAX, MergedRecord
from sync.records.operations import OperationKind, PatchOperation
from sync.records.patch import (
    APPLY,
    DELETE,
    DELETED,
    NULL,
    PATCH_BYTES_MAX,
    RANK_MAX,
    RESET,
    USER_NAME,
    FieldValue,
    Patch,
    is_field_name,
)
from sync.records.register import size_of
from sync.records.totals import is_same_total, members_growth, only_excludes, plan_operation

OLDER_MAX: Final = 8  # logs that a patch names for a field, besides its current writes' logs
_ID: Final = re.compile(r"[^\x00-\x1f\ud800-\udfff]+")
FieldValues = Mapping[str, FieldValue]
NO_OPERATIONS: Final[FieldValues] = MappingProxyType({})


def is_id(tag: str) -> bool:
    return len(tag) <= TAG_CHARS_MAX and bool(_ID.fullmatch(tag))


def check_id(record_id: str) -> str:
    if not is_id(record_id):
        why = f"expected 1 to {TAG_CHARS_MAX} characters, without control characters"
        raise JournalError(f"invalid record ID {record_id[:80]!r}: {why}")
    return record_id


def check_by(by: str | None) -> str | None:
    if by is not None and not USER_NAME.fullmatch(by):
        why = "expected 1 to 64 characters, without control characters"
        raise JournalError(f"invalid by {by[:80]!r}: {why}")
    return by


def checked_values(fields: Mapping[str, object]) -> dict[str, FieldValue]:
    """Encode a caller's fields, whose values are JSON data or `EntryFile`s. Raises JournalError."""
    values = {}
    for name, value in fields.items():
        if not is_field_name(name):
            why = "expected 1 to 64 printable characters that do not start with _"
            if name == DELETED:
                why = "to keep the record, update it with force and no fields; otherwise delete it"
            raise JournalError(f"invalid field name {name[:80]!r}: {why}")
        try:
            values[name] = FieldValue.of(value)
        except (ValueError, TypeError, RecursionError) as failure:
            raise JournalError(f"could not store the field {name!r}: {failure}") from failure
    return values


def checked_operations(given: Mapping[str, object]) -> dict[str, FieldValue]:
    """Encode a caller's operations, by field. Raises JournalError."""
    encoded = {}
    for name, value in given.items():
        checked_values({name: None})
        operation = PatchOperation.of(value)
        if operation.kind is OperationKind.UNKNOWN:
            raise JournalError(
                f"invalid operation for the field {name!r}",
                hint='use {"add": AMOUNT} with a number or decimal text of up to 20 digits before '
                'the point and 18 after it, or {"members": {TEXT: true or false}}',
            )
        try:
            encoded[name] = operation.encode()
        except ValueError as failure:
            raise JournalError(f"could not store the field {name!r}: {failure}") from failure
    return encoded


def plan_update(
    record_id: str,
    record: MergedRecord,
    shown: MergedRecord | None,
    values: FieldValues,
    *,
    apply: FieldValues = NO_OPERATIONS,
    replace: bool = False,
    force: bool = False,
    unchanged: Collection[str] = (),
    cleared: Collection[str] = (),
    redaction: Redaction = NO_REDACTION,
) -> FieldValues | None:
    """Return the values and operations to write, or None if the update changes nothing.

    `shown` is the record at the caller's version, if the caller gave one. `apply` comes from
    `checked_operations`, and `replace` clears all other fields. `unchanged` names the fields that a
    typed caller has found equal after converting them, and `cleared` those whose null differs from
    a missing field, because the caller's class has a default. `redaction` is what the caller's
    reads apply. Raises RecordRefused, or another JournalError if an operation does not fit.
    """
    if both := values.keys() & apply.keys():
        why = f"the field {min(both)!r} has both a value and an operation"
        raise JournalError(f"could not update record {record_id!r}: {why}", hint="give only one")
    base = record if shown is None else shown
    is_deleted = bool(record.fields) and not record.is_visible
    force = force or (replace and is_deleted)  # the caller cannot read what it replaces
    if record.deletes() - base.deletes() or (is_deleted and not force):
        raise RecordRefused(record_id, "deleted")
    changes = _as_meant(base, values, unchanged if force else (), redaction)
    if base.fields and not force:
        changes = _edits(base, changes, unchanged, cleared, has_version=shown is not None)
    if replace:
        changes |= _cleared_others(record_id, record, {*values, *apply}, redaction, force=force)
    if base.fields and not (force or changes or apply):
        return None
    if stale := [name for name in changes if _is_newer(record, base, name)]:
        raise RecordRefused(record_id, "stale", stale)
    if shown is None and not force:
        if contested := record.conflicts().keys() & {DELETED, *changes}:
            raise RecordRefused(record_id, "conflict", sorted(contested))
        if totals := sorted(filter(record.is_total, changes)):
            raise TotalRefused(record_id, totals)
    operations = {
        name: plan_operation(record_id, record, name, given, redaction)
        for name, given in apply.items()
    }
    _check_size(record_id, record, changes, operations)
    return changes | operations


def _as_meant(
    base: MergedRecord, values: FieldValues, unchanged: Collection[str], redaction: Redaction
) -> dict[str, FieldValue]:
    """Return `values` with the secrets and the files that the caller has only passed back."""
    hidden = _redacted_fields(base, redaction) if any(MARK in name for name in values) else set()
    changes = {
        name: _as_read(base, name, _unredacted(base, name, value, redaction))
        for name, value in values.items()
        if name in base.fields or (name, value) not in hidden
    }
    # A typed caller's class may have respelled the mark, as in a URL's password.
    winners = {name: base.winner(name) for name in changes.keys() & unchanged}
    kept = {name: old for name, old in winners.items() if redaction.finds_in_text(old.text)}
    return changes | kept


def _edits(
    base: MergedRecord,
    values: FieldValues,
    unchanged: Collection[str],
    cleared: Collection[str],
    *,
    has_version: bool,
) -> dict[str, FieldValue]:
    """Return the `values` that differ from `base`."""

    def is_edited(name: str, value: FieldValue) -> bool:
        if name in cleared and name not in base.fields:
            return True
        old = base.winner(name)
        if value == old or name in unchanged or is_same_total(base, name, value):
            return False
        return not (has_version and _has_same_numbers(value, old))

    return {name: value for name, value in values.items() if is_edited(name, value)}


def _cleared_others(
    record_id: str,
    record: MergedRecord,
    given: Collection[str],
    redaction: Redaction,
    *,
    force: bool,
) -> dict[str, FieldValue]:
    """Return a null for each field that has a value, and that the caller has not named.

    Patches and refusals sort their fields, so a redacted name among guesses would be bisected.
    """
    contested = record.conflicts() if force else {}
    others = {
        name: NULL
        for name, write in record.winners().items()
        if write.value != NULL or name in contested
        if name not in given and redaction.data(name) not in given
    }
    if any(map(redaction.finds, others)):
        raise JournalError(
            f"could not replace record {record_id!r}: the name of a field contains a secret",
            hint="give that field as it is shown, or update the record without replace",
        )
    return others


def _is_newer(record: MergedRecord, base: MergedRecord, name: str) -> bool:
    """Return whether a field has been written since `base`, which has some of the same patches."""
    if record is base:
        return False
    if record.current(name) != base.current(name):
        return True
    if record.operations(name) != base.operations(name):
        return True
    # A late plain write can change a total even if a known operation has replaced it.
    return bool(record.operations(name)) and (
        record.accumulators[name].below.current != base.accumulators[name].below.current
    )


def _check_size(
    record_id: str, record: MergedRecord, changes: FieldValues, operations: FieldValues
) -> None:
    if not changes and only_excludes(operations):
        return
    written = {**changes, **operations}
    replaced = (write.value for name in written for write in record.current(name))
    growth = sum(map(size_of, written.values())) - sum(map(size_of, replaced))
    growth += members_growth(record, operations)
    for name in changes.keys() & record.accumulators.keys():  # a new cut replaces that state
        growth += size_of(changes[name]) - record.accumulators[name].size_bytes
    if growth > 0 and record.size_bytes + growth > RECORD_BYTES_MAX // 2:  # conflicts need space
        raise JournalError(
            f"could not update record {record_id!r}: it would exceed 512 KiB or about 1,300 fields",
            hint="split it into several records, or attach long values as files",
        )


def plan_delete(record_id: str, record: MergedRecord, version: str | None) -> FieldValues | None:
    """Return the fields of a delete, or None if there is nothing to delete."""
    if version not in {None, record.version}:
        raise RecordRefused(record_id, "stale")
    return DELETE if record.is_visible else None


def _unredacted(
    record: MergedRecord, name: str, value: FieldValue, redaction: Redaction
) -> FieldValue:
    """Restore the secrets that are missing from `value` only because they were redacted."""
    if value.is_file or MARK not in value.text:
        return value
    stored = [json.loads(shown.text) for shown in _shown_values(record, name)]
    return FieldValue.of(redaction.restored(json.loads(value.text), stored))


def _shown_values(record: MergedRecord, name: str) -> list[FieldValue]:
    """Return the value of a field, and then the plain values that it was merged from."""
    return [record.winner(name), *(write.value for write in record.plain_writes(name))]


def _redacted_fields(record: MergedRecord, redaction: Redaction) -> set[tuple[str, FieldValue]]:
    """Return the fields whose names contain a secret, as the caller is shown them."""
    return {
        (redaction.data(name), FieldValue.of(redaction.data(json.loads(record.winner(name).text))))
        for name in filter(redaction.finds, record.fields)
    }


def _has_same_numbers(value: FieldValue, other: FieldValue) -> bool:
    """Return whether two values differ at most in how they spell their numbers.

    JavaScript has one type of number, so a form that it read as 2.0 comes back with 2.
    """
    if value.is_file or other.is_file:
        return False
    return bool(_with_exact_numbers(value) == _with_exact_numbers(other))


def _with_exact_numbers(value: FieldValue) -> Any:
    def number(text: str) -> tuple[Decimal]:
        return (Decimal(text),)  # in a tuple, so that 1 does not equal true

    return json.loads(value.text, parse_int=number, parse_float=number)


def _as_read(record: MergedRecord, name: str, value: FieldValue) -> FieldValue:
    """Return the field's own file if `value` describes it, so that writing it back keeps it."""
    if name not in record.fields:
        return value
    as_file = value._replace(is_file=True)
    return as_file if as_file in _shown_values(record, name) else value


def make_patches(
    record_id: str,
    record: MergedRecord,
    changes: FieldValues,
    applied: Collection[str] = (),
    *,
    own_log: str,
    floor: int,
) -> list[Patch]:
    """Return the patches that write `changes`. Each file gets its own, so that it can be erased.

    Args:
        record_id: For error messages.
        record: Everything that the writer has.
        changes: The result of `plan_update` or `plan_delete`.
        applied: The fields whose changes are operations.
        own_log: The log that will hold the patches, or empty if that is not known yet.
        floor: The clock, but at least every rank that this log has used for the record, because
            `record` omits the erased patches.
    """
    plain = {name: value for name, value in changes.items() if not value.is_file}
    files = [{name: value} for name, value in changes.items() if value.is_file]
    parts = [plain, *files] if plain or not files else files
    highest = max([floor, *(write.rank for write in record.current(DELETED))])
    if highest + len(parts) > RANK_MAX:
        raise RecordRefused(record_id, "frozen")
    return [
        _fitted(record_id, record, values, applied, own_log=own_log, rank=rank)
        for rank, values in enumerate(parts, highest + 1)
    ]


def _marks(
    record: MergedRecord, values: FieldValues, applied: Collection[str]
) -> dict[str, dict[str, int]]:
    """Return the keys of `seen` that name operations, and plain writes that follow operations."""
    had_ranks = {
        name: max((write.rank for write in record.current(name)), default=0)
        for name in values
        if name in applied
    }
    resets = {name: 0 for name in values if name not in applied and record.operations(name)}
    return {APPLY: had_ranks, RESET: resets}


def _fitted(
    record_id: str,
    record: MergedRecord,
    values: FieldValues,
    applied: Collection[str],
    *,
    own_log: str,
    rank: int,
) -> Patch:
    """Return a patch that names as many older logs as it has space for."""
    fields = {name: record.fields[name] for name in record.fields.keys() & {DELETED, *values}}
    marks = _marks(record, values, applied)
    for older_max in range(OLDER_MAX, -1, -1):
        seen = {name: merged.seen(own_log, older_max) for name, merged in fields.items()}
        patch = Patch(
            rank, values, {name: logs for name, logs in {**seen, **marks}.items() if logs}
        )
        size_bytes = len(str(patch).encode())
        if size_bytes <= PATCH_BYTES_MAX:
            return patch
    raise JournalError(
        f"could not update record {record_id!r}: the change has {size_bytes:,} bytes, and at most "
        f"{PATCH_BYTES_MAX:,} fit",
        hint="set fewer fields at a time, or attach a long value as a file",
    )
