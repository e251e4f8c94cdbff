"""Convert trust store entries to and from the JSON objects in security/trust.json.

The parsers raise only Malformed.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from identity import strict_json
from identity.errors import Malformed
from identity.keys import Did
from identity.permissions import CapRight, DailySpend, Right, Scope
from identity.trust_entries import (
    Fleet,
    RemovalState,
    TagLine,
    Trusted,
    UpstreamRemoval,
    check_tags,
)

JSON_LENGTH_MAX: Final = 16 << 20  # about 50,000 peers; a larger file is rejected
VERSION_MAX: Final = 11  # always written; each earlier format is a subset of it
_JOURNAL_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,63}")  # docs/spec/journal.md §2
_PLACE: Final = re.compile(r"[0-9a-f]{32}:(?:0|[1-9][0-9]{0,12})")
INVITED_SINCE: Final = 11  # the first format that records which keys this node has invited


def trusted_to_object(trusted: Trusted) -> dict[str, Any]:
    fields = {
        "did": str(trusted.did),
        "petname": trusted.petname,
        "address": trusted.address,
        "rights": sorted(map(str, trusted.rights)),
        "until_ms": trusted.until_ms,
        "given_ms": trusted.given_ms,
        **_scope_fields(trusted.scope),
        "tags": sorted(trusted.tags) or None,
        "as_member": trusted.as_member or None,
        "approves": trusted.approves or None,
        "rate": trusted.rate,
        "aliases": sorted(trusted.aliases) or None,
        "invited": trusted.is_invited or None,
    }
    return _present(fields)


def fleet_to_object(fleet: Fleet) -> dict[str, Any]:
    lines = [
        _present(
            {"tag": line.tag, "rights": sorted(map(str, line.rights)), **_scope_fields(line.scope)}
        )
        for line in fleet.lines
    ]
    return _present({"did": str(fleet.did), "name": fleet.name, "lines": lines})


def removal_to_object(removal: UpstreamRemoval) -> dict[str, Any]:
    fields = {
        "by": str(Did(removal.by)),
        "after_ms": removal.after_ms,
        "ruling": removal.ruling,
        "journals": removal.journals,
        "state": removal.state,
    }
    return _present(fields)


def _scope_fields(scope: Scope) -> dict[str, Any]:
    return {
        "caps": sorted(map(str, scope.caps)) or None,
        "spend": str(scope.spend) if scope.spend else None,
    }


def _present(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


_FIELD_TYPES: Final = {
    "did": str,
    "rights": list,
    "petname": str,
    "address": str,
    "until_ms": int,
    "given_ms": int,
    "caps": list,
    "spend": str,
    "tags": list,
    "as_member": bool,
    "approves": bool,
    "rate": str,
    "aliases": list,
    "invited": bool,
}
_FLEET_TYPES: Final = {"did": str, "lines": list, "name": str}
_REMOVAL_TYPES: Final = {"by": str, "state": str, "ruling": str, "journals": list, "after_ms": int}
_LINE_TYPES: Final = {"tag": str, "rights": list, "caps": list, "spend": str}


def trusted_from_object(value: object) -> Trusted:
    entry = _object(value, "an entry", _FIELD_TYPES)
    with _as_trust_error():
        public_key = Did.parse(entry["did"]).public_key
        rights, scope = _permissions(entry)
        tags = check_tags(_text(tag, "a tag") for tag in entry.get("tags", []))
    return Trusted(
        public_key,
        entry.get("petname"),
        entry.get("address"),
        rights,
        entry.get("until_ms"),
        scope,
        entry.get("given_ms"),
        tags,
        entry.get("as_member", False),
        entry.get("approves", False),
        rate=entry.get("rate"),
        aliases=frozenset(_text(name, "an alias") for name in entry.get("aliases", [])),
        is_invited=entry.get("invited", False),
    )


def fleet_from_object(value: object) -> Fleet:
    entry = _object(value, "a fleet", _FLEET_TYPES)
    objects = [_object(line, "a tag entry", _LINE_TYPES) for line in entry["lines"]]
    with _as_trust_error():
        lines = [TagLine(line["tag"], *_permissions(line)) for line in objects]
        lines.sort(key=lambda line: line.tag)
        return Fleet(Did.parse(entry["did"]).public_key, entry.get("name"), tuple(lines))


def read_removals(value: object) -> dict[bytes, UpstreamRemoval]:
    if type(value) is not dict:
        raise Malformed("trust", "removals must be an object")
    with _as_trust_error():
        return {Did.parse(did).public_key: _removal(item) for did, item in value.items()}


def _removal(value: object) -> UpstreamRemoval:
    entry = _object(value, "a removal", _REMOVAL_TYPES)
    if entry["state"] not in RemovalState:
        raise Malformed("trust", f"the state of a removal must be one of {', '.join(RemovalState)}")
    is_complete = "journals" in entry and _PLACE.fullmatch(entry.get("ruling", ""))
    if not is_complete or entry.get("after_ms", 0) < 0:
        raise Malformed("trust", "a removal needs journals, a ruling, and no time before 1970")
    return UpstreamRemoval(
        Did.parse(entry["by"]).public_key,
        entry.get("after_ms"),
        entry["ruling"],
        tuple(_text(name, "a journal") for name in entry["journals"]),
        RemovalState(entry["state"]),
    )


def _object(value: object, what: str, types: Mapping[str, type]) -> dict[str, Any]:
    """Validate a JSON object against `types`, which maps field names to their types.

    The first two fields in `types` are required.
    """
    first, second, *others = types
    if type(value) is not dict or not {first, second} <= value.keys() <= types.keys():
        may = ", ".join(sorted(others))
        raise Malformed("trust", f"{what} must have {first} and {second}, and may have {may}")
    for name, item in value.items():
        if type(item) is not types[name]:
            raise Malformed("trust", f"{name} has the wrong type")
    return value


def _permissions(entry: Mapping[str, Any]) -> tuple[frozenset[Right], Scope]:
    rights = [Right.parse(_text(right, "a right")) for right in entry["rights"]]
    caps = [CapRight.parse(_text(cap, "a capability")) for cap in entry.get("caps", [])]
    spend = DailySpend.parse(entry["spend"]) if "spend" in entry else None
    scope = Scope(frozenset(caps), spend)
    if len(set(rights)) != len(rights) or len(set(caps)) != len(caps):
        raise Malformed("trust", "a permission or capability is listed twice")
    return frozenset(rights), scope


@contextmanager
def _as_trust_error() -> Iterator[None]:
    try:
        yield
    except Malformed as failure:
        if failure.what == "trust":
            raise
        raise Malformed("trust", str(failure)) from failure


def read_dids(value: object, where: str) -> frozenset[bytes]:
    if type(value) is not list:
        raise Malformed("trust", f"{where} must be an array")
    texts = [_text(item, where) for item in value]
    try:
        keys = frozenset(Did.parse(text).public_key for text in texts)
    except Malformed as failure:
        raise Malformed("trust", f"{where}: {failure}") from failure
    if len(keys) != len(value):
        raise Malformed("trust", f"{where}: a DID is listed twice")
    return keys


def read_device_journals(value: object) -> dict[str, bool]:
    if type(value) is not dict or any(type(flag) is not bool for flag in value.values()):
        raise Malformed("trust", "device_journals must map journal names to true or false")
    for name in value:
        if not _JOURNAL_NAME.fullmatch(name):
            raise Malformed("trust", f"device_journals: {name[:80]!r} is not a journal name")
    return value


def _text(value: object, where: str) -> str:
    if type(value) is not str:
        raise Malformed("trust", f"{where}: expected text")
    return value


def read_document(text: str) -> dict[str, Any]:
    """Parse the text of trust.json. Raises Malformed if it is too long or not a JSON object."""
    if len(text) > JSON_LENGTH_MAX:
        raise Malformed("trust", f"the trust store is longer than {JSON_LENGTH_MAX} characters")
    try:
        document = strict_json.loads(text)
    except Malformed as failure:
        raise Malformed("trust", str(failure)) from failure
    if type(document) is not dict:
        raise Malformed("trust", "expected an object")
    return document
