"""Check an update against a record's counters and sets."""

import json
from collections.abc import Mapping

from sync.errors import JournalError
from sync.journal.redaction import Redaction
from sync.records.accumulator import member_size
from sync.records.amounts import decimal_of
from sync.records.merge import MergedRecord
from sync.records.operations import OperationKind, PatchOperation, fitting_kinds
from sync.records.patch import FieldValue


def plan_operation(
    record_id: str, record: MergedRecord, name: str, given: FieldValue, redaction: Redaction
) -> FieldValue:
    """Return the operation to write for a field. Raises JournalError if it does not fit.

    An operation must not compute with a secret that `redaction` hides from the caller. A total
    that is one more than a secret is not redacted. An operation on a set would show whether its
    member equals the secret. A patch's text is sorted, which would allow a bisection, so the
    operation that excludes such a member may name no other.
    """
    kind, operand = PatchOperation.parse(given)
    value = json.loads(record.winner(name).text)
    failure = f"could not update record {record_id!r}: the field {name!r}"
    accumulator = record.accumulators.get(name)
    if not (accumulator.accepts(kind) if accumulator else kind in fitting_kinds(value)):
        expected = (
            "a number of up to 20 digits" if kind is OperationKind.ADD else "a list of strings"
        )
        raise JournalError(f"{failure} is not {expected}", hint="set the field to one first")
    if kind is OperationKind.ADD:
        if redaction.finds(value):
            raise JournalError(f"{failure} contains a secret", hint="set the field instead")
        return given
    if not redaction.finds(value):
        return given
    hidden = {member: redaction.data(member) for member in value if redaction.finds(member)}
    if not hidden or operand != dict.fromkeys(hidden.values(), False):
        hint = "exclude only the members that show [redacted], or set the whole field with force"
        raise JournalError(f"{failure} contains a secret", hint=hint)
    return PatchOperation(kind, operand | dict.fromkeys(hidden, False)).encode()


def only_excludes(operations: Mapping[str, FieldValue]) -> bool:
    """Return whether there are operations, and all they do is take members out of sets."""
    return bool(operations) and all(
        kind is OperationKind.MEMBERS and not any(operand.values())
        for kind, operand in map(PatchOperation.parse, operations.values())
    )


def members_growth(record: MergedRecord, operations: Mapping[str, FieldValue]) -> int:
    """Return by how many bytes `operations` change the size of the record's sets."""
    growth = 0
    for name, value in operations.items():
        kind, operand = PatchOperation.parse(value)
        if kind is not OperationKind.MEMBERS:
            continue
        known = record.accumulators[name].above.members if name in record.accumulators else {}
        for member, is_included in operand.items():
            if is_included != (member in known and known[member].is_included):
                growth += member_size(member) if is_included else -member_size(member)
    return growth


def is_same_total(record: MergedRecord, name: str, given: FieldValue) -> bool:
    """Return whether `given` is a field's total, apart from its spelling or its members' order."""
    if not record.is_total(name):
        return False
    total = json.loads(record.winner(name).text)
    value = json.loads(given.text)
    if isinstance(total, list):
        return fitting_kinds(value) == (OperationKind.MEMBERS,) and set(value) == set(total)
    number = decimal_of(value)
    return number is not None and number == decimal_of(total)
