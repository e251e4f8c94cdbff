"""A dated catalog of security advisories, with assessments of their impact on a node.

The file format is an OSV API response, `{"vulns": [...]}`, with three extra keys. Assessments are
stored apart from the records, so a downloaded record cannot declare itself harmless.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from datetime import date
from typing import Any, Self

from sandbox.advisories.osv import Advisory, read_advisories, read_json
from sandbox.errors import MalformedInput


@dataclass(frozen=True, slots=True)
class Assessment:
    """Whether a wasmtime vulnerability applies to the way that nodes use wasmtime, and why."""

    reaches: bool
    why: str
    while_off: tuple[str, ...] = ()  # settings that must be disabled for this assessment to hold

    @classmethod
    def parse(cls, value: Any) -> Self:
        """Parse an assessment from a JSON value. Raises `MalformedInput`."""
        match value:
            case {"reaches": bool(reaches), "why": str(why)} if why.strip():
                settings = value.get("while_off", [])
                if isinstance(settings, list):
                    return cls(reaches, why, tuple(map(str, settings)))
        raise MalformedInput(
            "a security advisory's assessment needs 'reaches' (true or false) and 'why' (text)"
        )


@dataclass(frozen=True, slots=True)
class Catalog:
    """The wasmtime security advisories known on the date `as_of`, as obtained from `source`."""

    as_of: date
    source: str
    advisories: tuple[Advisory, ...]
    assessments: Mapping[str, Assessment]  # keyed by advisory ID or alias

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """Parse the contents of a catalog file. Raises `MalformedInput`."""
        match read_json(data):
            case {
                "as_of": str(day),
                "source": str(source),
                "assessments": dict(assessments),
                "vulns": list(records),
            }:
                try:
                    as_of = date.fromisoformat(day)
                except ValueError as wrong:
                    raise MalformedInput("the advisory catalog's 'as_of' is not a date") from wrong
                assessed = {name: Assessment.parse(entry) for name, entry in assessments.items()}
                return cls(as_of, source, tuple(read_advisories(records)), assessed)
        raise MalformedInput(
            "an advisory catalog needs 'as_of', 'source', 'assessments' and 'vulns'"
        )

    def encode(self) -> bytes:
        """Serialize the catalog in the format that `parse` reads."""
        value = {
            "as_of": self.as_of.isoformat(),
            "source": self.source,
            "assessments": {
                name: asdict(entry) for name, entry in sorted(self.assessments.items())
            },
            "vulns": [advisory.record for advisory in self.advisories],
        }
        return json.dumps(value, indent=1).encode() + b"\n"

    def updated(self, advisories: Iterable[Advisory], *, as_of: date, source: str) -> Self:
        """Return a catalog with `advisories` added.

        If an ID occurs twice, the newer record wins.
        """
        known = {advisory.id: advisory for advisory in self.advisories}
        for advisory in advisories:
            if advisory.id not in known or advisory.modified >= known[advisory.id].modified:
                known[advisory.id] = advisory
        dated = replace(self, as_of=as_of, source=source) if as_of >= self.as_of else self
        return replace(dated, advisories=tuple(known[name] for name in sorted(known)))

    def joined(self, other: Catalog) -> Self:
        """Merge two catalogs. This catalog's assessments take precedence."""
        both = self.updated(other.advisories, as_of=other.as_of, source=other.source)
        return replace(both, assessments={**other.assessments, **self.assessments})

    def faults(self) -> list[list[Advisory]]:
        """Group the advisories by vulnerability, since each database assigns its own ID."""
        groups: list[tuple[frozenset[str], list[Advisory]]] = []
        for advisory in self.advisories:
            same = [group for group in groups if group[0] & advisory.names]
            groups = [group for group in groups if not group[0] & advisory.names]
            names = advisory.names.union(*(names for names, _ in same))
            groups.append((names, [*(old for _, members in same for old in members), advisory]))
        return [members for _, members in groups]
