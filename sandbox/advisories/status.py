"""Compare the known advisories with the installed engine and its settings."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Final, Literal

from sandbox.advisories.catalog import Catalog
from sandbox.advisories.engine import EngineVersion
from sandbox.advisories.osv import BYTES_MAX, Advisory
from sandbox.errors import MalformedInput
from sandbox.worker import settings

SHIPPED: Final = Path(__file__).with_name("wasmtime.json")
OLD_DAYS: Final = 30  # wasmtime has a release each month, and advisories about as often

State = Literal["reaches", "does not reach", "not affected"]
FeatureUsers = Mapping[str, Collection[str]]  # optional WebAssembly features, by agent
NO_USERS: Final[FeatureUsers] = {}


@dataclass(frozen=True, slots=True)
class Exposure:
    """How one wasmtime vulnerability affects this node.

    `fixed_in` is the next wasmtime version that has a fix, if this node needs one and one is known.
    """

    id: str
    aliases: tuple[str, ...]
    published: str
    summary: str
    state: State
    why: str
    fixed_in: str | None


@dataclass(frozen=True, slots=True)
class AdvisoryStatus:
    """All known wasmtime vulnerabilities, newest first, evaluated against `engine`."""

    engine: EngineVersion
    as_of: date
    source: str
    exposures: tuple[Exposure, ...]

    @property
    def reaching(self) -> tuple[Exposure, ...]:
        return tuple(exposure for exposure in self.exposures if exposure.state == "reaches")

    def age_days(self, today: date) -> int:
        return (today - self.as_of).days


def read_catalog(own: Path | None = None) -> Catalog:
    """Return the bundled advisory catalog, merged with the file `own` if that exists.

    Raises:
        MalformedInput: A catalog is corrupt or unreadable, or the bundled one is empty.
    """
    shipped = _read(SHIPPED)
    if not shipped.advisories:
        raise MalformedInput(f"{SHIPPED}: the bundled advisory catalog is empty")
    return shipped if own is None else shipped.joined(_read(own, absent=shipped))


def compare(
    catalog: Catalog, engine: EngineVersion, users: FeatureUsers = NO_USERS
) -> AdvisoryStatus:
    """Determine how each vulnerability in `catalog` affects the wasmtime version `engine`.

    `users` lists the optional WebAssembly features that each agent uses, because some
    vulnerabilities apply only if such a feature is enabled.
    """
    exposures = [_exposure(fault, catalog, engine.number, users) for fault in catalog.faults()]
    exposures.sort(key=lambda exposure: (exposure.published, exposure.id), reverse=True)
    return AdvisoryStatus(engine, catalog.as_of, catalog.source, tuple(exposures))


def _exposure(
    fault: list[Advisory], catalog: Catalog, engine: str, users: FeatureUsers
) -> Exposure:
    names = {name for advisory in fault for name in advisory.names}
    affecting = [advisory for advisory in fault if advisory.affects(engine)]
    shown = max(affecting or fault, key=lambda advisory: advisory.id)  # RUSTSEC before GHSA and CVE
    state: State = "not affected"
    why = "withdrawn" if shown.record.get("withdrawn") else f"engine {engine} is not vulnerable"
    if affecting:
        state, why = _assessed(names, catalog, users)
    return Exposure(
        id=shown.id,
        aliases=tuple(sorted(names - {shown.id})),
        published=shown.published.date().isoformat(),
        summary=shown.summary,
        state=state,
        why=why,
        fixed_in=shown.fixed_after(engine) if affecting else None,
    )


def _assessed(names: set[str], catalog: Catalog, users: FeatureUsers) -> tuple[State, str]:
    found = [catalog.assessments[name] for name in sorted(names & catalog.assessments.keys())]
    if not found:
        return "reaches", "not assessed yet"
    assessment = max(found, key=lambda candidate: candidate.reaches)
    engine = dict(settings.ENGINE)
    if on := [name for name in assessment.while_off if engine.get(name) is not False]:
        return "reaches", f"{', '.join(on)} is not disabled"
    for agent, features in sorted(users.items()):
        engine = settings.engine_with(features)
        if any(engine[name] for name in assessment.while_off):
            return (
                "reaches",
                f"agent {agent} uses the WebAssembly features {', '.join(sorted(features))}",
            )
    return "reaches" if assessment.reaches else "does not reach", assessment.why


def _read(path: Path, *, absent: Catalog | None = None) -> Catalog:
    try:
        with path.open("rb") as file:
            return Catalog.parse(file.read(BYTES_MAX + 1))
    except OSError as failure:
        if absent is not None and isinstance(failure, FileNotFoundError | NotADirectoryError):
            return absent
        raise MalformedInput(f"{path}: {(failure.strerror or 'unreadable').lower()}") from failure
    except MalformedInput as wrong:
        raise MalformedInput(f"{path}: {wrong}") from wrong
