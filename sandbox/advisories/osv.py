"""Parse OSV advisories, and decide whether they apply to an engine version.

This follows "Evaluation" in the OSV schema, https://ossf.github.io/osv-schema/. To fail safe, a
range that cannot be parsed matches every version.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final, Self

from sandbox.errors import MalformedInput

PACKAGE: Final = {"ecosystem": "crates.io", "name": "wasmtime"}
BYTES_MAX: Final = 16 << 20  # a record has a few KB, and wasmtime has about a hundred

_ID: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,99}")
_VERSION: Final = re.compile(r"(\d{1,9})(?:\.(\d{1,9}))?(?:\.(\d{1,9}))?(-[^+]+)?(?:\+.+)?")
# If two events have the same version, the one listed later here wins.
_EVENTS: Final = ("fixed", "introduced", "last_affected")

_Version = tuple[int, int, int, bool]  # False sorts a pre-release before its release


@dataclass(frozen=True, slots=True)
class Advisory:
    """A security advisory in OSV format. `record` is its complete, unmodified JSON record."""

    id: str
    names: frozenset[str]  # `id` and its aliases
    summary: str
    published: datetime
    modified: datetime
    record: Mapping[str, Any]

    @classmethod
    def parse(cls, record: object) -> Self:
        """Parse an advisory from a JSON value. Raises `MalformedInput`."""
        if not isinstance(record, dict) or not _is_id(record.get("id")):
            raise MalformedInput("an advisory has no valid 'id'")
        name = record["id"]
        try:
            modified = _time(record["modified"])
            published = _time(record.get("published") or record["modified"])
        except (KeyError, TypeError, ValueError, OverflowError) as wrong:
            raise MalformedInput(
                f"advisory {name} has no valid 'modified' or 'published' timestamp"
            ) from wrong
        names = frozenset({name, *filter(_is_id, _list(record.get("aliases")))})
        summary = " ".join(str(record.get("summary") or record.get("details") or "").split())
        return cls(name, names, summary[:200], published, modified, record)

    @property
    def is_about_wasmtime(self) -> bool:
        return bool(self._entries())

    def affects(self, engine: str) -> bool:
        """Return whether the engine version `engine` is vulnerable."""
        if self.record.get("withdrawn"):
            return False
        return any(_entry_has(entry, engine) for entry in self._entries())

    def fixed_after(self, engine: str) -> str | None:
        """Return the oldest version after `engine` that has the fix, if there is one."""
        fixes = [
            (version, event["fixed"])
            for entry in self._entries()
            for events in _ranges(entry)
            for event in events
            if isinstance(event, dict) and (version := _version(event.get("fixed")))
        ]
        own = _version(engine)
        return next((text for version, text in sorted(fixes) if own and version > own), None)

    def _entries(self) -> list[dict[str, Any]]:
        return [
            entry
            for entry in _list(self.record.get("affected"))
            if isinstance(entry, dict)
            and isinstance(entry.get("package"), dict)
            and all(entry["package"].get(key) == value for key, value in PACKAGE.items())
        ]


def read_json(data: bytes) -> Any:
    """Parse JSON encoded as UTF-8, UTF-16 or UTF-32. Raises `MalformedInput`."""
    if len(data) > BYTES_MAX:
        raise MalformedInput(f"the advisory data is larger than {BYTES_MAX >> 20} MiB")
    try:
        return json.loads(data)
    except (ValueError, RecursionError) as wrong:
        raise MalformedInput("the advisory data is not JSON") from wrong


def read_advisories(value: object) -> list[Advisory]:
    """Return the wasmtime advisories in an OSV API response, a list of records, or one record.

    Raises:
        MalformedInput: `value` has none of these forms, or a record is invalid.
    """
    if isinstance(value, dict):
        value = [value] if "id" in value else value.get("vulns", [])
    if not isinstance(value, list):
        raise MalformedInput("the advisory data is not in OSV format")
    return [advisory for advisory in map(Advisory.parse, value) if advisory.is_about_wasmtime]


def _entry_has(entry: dict[str, Any], engine: str) -> bool:
    ranges = _ranges(entry)
    versions = _list(entry.get("versions"))
    if engine in versions or not (ranges or versions):
        return True
    return any(_range_has(events, engine) for events in ranges)


def _ranges(entry: dict[str, Any]) -> list[list[Any]]:
    """Return the `events` list of each version range in an OSV entry, skipping git ranges."""
    ranges = [item if isinstance(item, dict) else {} for item in _list(entry.get("ranges"))]
    return [_list(item.get("events")) for item in ranges if item.get("type") != "GIT"]


def _range_has(events: list[Any], engine: str) -> bool:
    own = _version(engine)
    steps = []
    for event in events:
        if not isinstance(event, dict) or len(event) != 1:
            return True
        ((kind, text),) = event.items()
        if kind == "limit":  # it can only narrow the range
            continue
        version = _version(text)
        if kind not in _EVENTS or version is None:
            return True
        steps.append((version, _EVENTS.index(kind), kind))
    if own is None or all(kind != "introduced" for _, _, kind in steps):
        return True
    is_affected = False
    for version, _, kind in sorted(steps):
        if version < own or (version == own and kind != "last_affected"):
            is_affected = kind == "introduced"
    return is_affected


def _version(text: object) -> _Version | None:
    found = _VERSION.fullmatch(text) if isinstance(text, str) else None
    if found is None:
        return None
    return int(found[1]), int(found[2] or 0), int(found[3] or 0), found[4] is None


def _time(text: str) -> datetime:
    time = datetime.fromisoformat(text)
    return time.astimezone(UTC) if time.tzinfo else time.replace(tzinfo=UTC)


def _is_id(value: object) -> bool:
    return isinstance(value, str) and _ID.fullmatch(value) is not None


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []
