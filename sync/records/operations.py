"""The two operations on a field: {"add": AMOUNT} and {"members": {MEMBER: IS_INCLUDED}}."""

import json
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final, NamedTuple, Self

from sync.records.amounts import is_amount
from sync.records.patch import FieldValue

NEEDS: Final = "0.11"  # release 0.10 shows an operation's object, so the object explains itself


class OperationKind(StrEnum):
    ADD = "add"
    MEMBERS = "members"
    UNKNOWN = "unknown"  # malformed, or from a later release; it fits no value


class PatchOperation(NamedTuple):
    """An operation. `operand` is an amount, or maps each member to whether it is included."""

    kind: OperationKind
    operand: Any = None

    @classmethod
    def of(cls, given: object) -> Self:
        """Interpret JSON data that has no key `needs`."""
        if isinstance(given, Mapping) and len(given) == 1:
            if is_amount(given.get(OperationKind.ADD)):
                return cls(OperationKind.ADD, given[OperationKind.ADD])
            members = given.get(OperationKind.MEMBERS)
            if isinstance(members, Mapping) and all(
                type(member) is str and type(is_included) is bool
                for member, is_included in members.items()
            ):
                return cls(OperationKind.MEMBERS, dict(members))
        return cls(OperationKind.UNKNOWN)

    @classmethod
    def parse(cls, value: FieldValue) -> Self:
        given = json.loads(value.text)
        if isinstance(given, dict):
            given.pop("needs", None)
        return cls.of(given)

    def encode(self) -> FieldValue:
        """Return the value that a patch sets. Raises ValueError for a lone surrogate."""
        return FieldValue.of({self.kind.value: self.operand, "needs": NEEDS})


def fitting_kinds(value: object) -> tuple[OperationKind, ...]:
    """Return the kinds of operation that fit a plain JSON value, in order of precedence."""
    if value is None:
        return (OperationKind.ADD, OperationKind.MEMBERS)
    if isinstance(value, list):
        return (OperationKind.MEMBERS,) if all(type(item) is str for item in value) else ()
    return (OperationKind.ADD,) if is_amount(value) else ()
