"""Decide which fields an update writes, and turn them into patches."""

import json
import re
from collections.abc import Collection, Mapping
from decimal import Decimal
from typing import Any, Final

from sync.errors import JournalError, RecordRefused
from sync.journal.entry import TAG_CHARS_MAX
from sync.journal.redaction import MARK, NO_REDACTION, Redaction
from sync.records.merge import RECORD_BYTES_MAX, MergedRecord, size_of
from sync.records.patch import (
    DELETE,
    DELETED,
    PATCH_BYTES_MAX,
    RANK_MAX,
    FieldValue,
    Patch,
    is_field_name,
)

OLDER_MAX: Final = 8  # logs that a patch names for a field, besides its current writes' logs
_ID: Final = re.compile(r"[^\x00-\x1f\ud800-\udfff]+")
FieldValues = Mapping[str, FieldValue]


def is_id(tag: str) -> bool:
    return len(tag) <= TAG_CHARS_MAX and bool(_ID.fullmatch(tag))


def check_id(record_id: str) -> str:
    if not is_id(record_id):
        why = f"expected 1 to {TAG_CHARS_MAX} characters, without control characters"
        raise JournalError(f"invalid record ID {record_id[:80]!r}: {why}")
    return record_id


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


def plan_update(
    record_id: str,
    record: MergedRecord,
    shown: MergedRecord | None,
    values: FieldValues,
    *,
    force: bool = False,
    unchanged: Collection[str] = (),
    cleared: Collection[str] = (),
    redaction: Redaction = NO_REDACTION,
) -> FieldValues | None:
    """Return the fields to write, or None if the update changes nothing. Raises RecordRefused.

    `shown` is the record at the caller's version, if the caller gave one. `unchanged` names the
    fields that a typed caller has found equal after converting them, and `cleared` those whose
    null differs from a missing field, because the caller's class has a default. `redaction` is what
    the caller's reads apply.
    """
    base = record if shown is None else shown
    is_deleted = bool(record.fields) and not record.is_visible
    if record.deletes() - base.deletes() or (is_deleted and not force):
        raise RecordRefused(record_id, "deleted")
    hidden = _redacted_fields(base, redaction) if any(MARK in name for name in values) else set()
    changes = {
        name: _as_read(base, name, _unredacted(base, name, value, redaction))
        for name, value in values.items()
        if name in base.fields or (name, value) not in hidden
    }
    if force:  # a typed caller's class may have respelled the mark, as in a URL's password
        winners = {name: base.winner(name) for name in changes.keys() & unchanged}
        changes |= {name: old for name, old in winners.items() if redaction.finds_in_text(old.text)}
    if shown is not None and not force:
        reformatted = (
            name for name in changes if _has_same_numbers(changes[name], base.winner(name))
        )
        unchanged = {*unchanged, *reformatted}
    if base.fields and not force:
        changes = {
            name: value
            for name, value in changes.items()
            if (value != base.winner(name) and name not in unchanged)
            or (name in cleared and name not in base.fields)
        }
        if not changes:
            return None
    if stale := [name for name in changes if record.current(name) != base.current(name)]:
        raise RecordRefused(record_id, "stale", stale)
    contested = record.conflicts().keys() & {DELETED, *changes}
    if contested and shown is None and not force:
        raise RecordRefused(record_id, "conflict", sorted(contested))
    replaced = (write.value for name in changes for write in record.current(name))
    growth = sum(map(size_of, changes.values())) - sum(map(size_of, replaced))
    if growth > 0 and record.size_bytes + growth > RECORD_BYTES_MAX // 2:  # conflicts need space
        raise JournalError(
            f"could not update record {record_id!r}: it would exceed 512 KiB or about 1,300 fields",
            hint="split it into several records, or attach long values as files",
        )
    return changes


def plan_delete(record_id: str, record: MergedRecord, version: str | None) -> FieldValues | None:
    """Return the fields of a delete, or None if there is nothing to delete."""
    if version not in {None, record.version}:
        raise RecordRefused(record_id, "stale")
    return DELETE if record.is_visible else None


def _unredacted(
    record: MergedRecord, name: str, value: FieldValue, redaction: Redaction
) -> FieldValue:
    """Put back the secrets that `value` lacks only because the caller was not shown them."""
    if value.is_file or MARK not in value.text:
        return value
    stored = [json.loads(write.value.text) for write in sorted(record.current(name), reverse=True)]
    return FieldValue.of(redaction.restored(json.loads(value.text), stored))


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
    as_file = value._replace(is_file=True)
    return as_file if any(write.value == as_file for write in record.current(name)) else value


def make_patches(
    record_id: str, record: MergedRecord, changes: FieldValues, *, own_log: str, floor: int
) -> list[Patch]:
    """Return the patches that write `changes`. Each file gets its own, so that it can be erased.

    Args:
        record_id: For error messages.
        record: Everything that the writer has.
        changes: The result of `plan_update` or `plan_delete`.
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
        _fitted(record_id, record, values, own_log, rank)
        for rank, values in enumerate(parts, highest + 1)
    ]


def _fitted(
    record_id: str, record: MergedRecord, values: FieldValues, own_log: str, rank: int
) -> Patch:
    """Return a patch that names as many older logs as it has space for."""
    fields = {name: record.fields[name] for name in record.fields.keys() & {DELETED, *values}}
    for older_max in range(OLDER_MAX, -1, -1):
        seen = {name: merged.seen(own_log, older_max) for name, merged in fields.items()}
        patch = Patch(rank, values, {name: logs for name, logs in seen.items() if logs})
        size_bytes = len(str(patch).encode())
        if size_bytes <= PATCH_BYTES_MAX:
            return patch
    raise JournalError(
        f"could not update record {record_id!r}: the change has {size_bytes:,} bytes, and at most "
        f"{PATCH_BYTES_MAX:,} fit",
        hint="set fewer fields at a time, or attach a long value as a file",
    )
