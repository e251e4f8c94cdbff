"""Report wasmtime security advisories as findings, for `doctor` and `advisories check`."""

import hashlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Final

from akshi_mesh.api.shapes import Finding
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from identity.errors import AkshiError
from sandbox.advisories.engine import buildable_engine, installed_engine
from sandbox.advisories.status import (
    NO_USERS,
    OLD_DAYS,
    AdvisoryStatus,
    FeatureUsers,
    compare,
    read_catalog,
)
from sandbox.agent_spec import AgentSpec
from sandbox.errors import MalformedInput
from sandbox.kernel import seccomp
from sandbox.worker import engine_library
from sync.errors import StorageUnavailable
from sync.storage.database import Database

REFRESH: Final = "akshi-node advisories refresh"
REPLACE: Final = (
    f"delete the advisory file if it is in the home, or otherwise reinstall the package; {REFRESH}"
)
BUILD: Final = "akshi-node advisories build-engine"
_BUILD_ADVICE: Final = (
    "; if you run agents that you do not trust, build the patched engine (needs Rust)"
)
UPGRADE: Final = "upgrade akshi-mesh, and run only agents that you trust until then"


def today() -> date:
    return datetime.fromtimestamp(wall_ms() / 1000, UTC).date()


def note_features(database: Database, agent: str, features: Collection[str]) -> None:
    """Record which optional WebAssembly features an agent uses, for `feature_users`."""
    names = " ".join(sorted(features))
    sql = "SELECT names FROM agent_features WHERE agent = ?"
    with suppress(StorageUnavailable):  # retried at the next start
        if names != (database.value(sql, (agent,)) or ""):
            with database.transaction():
                row = (agent, names)
                database.execute("INSERT OR REPLACE INTO agent_features VALUES (?, ?)", row)


def feature_users(home: Home, agents: Iterable[AgentSpec]) -> FeatureUsers:
    """Map each agent's name to the optional WebAssembly features that it enables or has used."""
    used: dict[str, str] = {}
    # The table may not exist yet, and `doctor` reports a corrupt database separately.
    path = str(home.database_path)
    with suppress(AkshiError), closing(Database.read_only(path, as_found=True)) as database:
        if database.has_table("agent_features"):
            used = dict(database.rows("SELECT agent, names FROM agent_features"))
    return {spec.name: {*spec.wasm_features, *used.get(spec.name, "").split()} for spec in agents}


def is_engine_exposed(home: Home, agents: Iterable[AgentSpec]) -> bool:
    """Return whether a crafted component might escape the engine, and then meet no kernel jail.

    This blocks. Raises MalformedInput if the list of advisories is damaged.
    """
    if seccomp.available():
        return False
    catalog = read_catalog(home.advisories_path)
    return bool(compare(catalog, installed_engine(), feature_users(home, agents)).reaching)


def doctor_finding(home: Home, agents: Sequence[AgentSpec]) -> Finding:
    """Report all advisories in one finding, which passes if no agent runs in the engine."""
    users = feature_users(home, agents)
    finding, *details = advisory_findings(home.advisories_path, users, warn_if_fixable=True)
    if not details:
        return finding
    if all(agent.is_native or agent.url for agent in agents):
        why = f"{finding['why'].removesuffix(_BUILD_ADVICE)}; no agent runs in WebAssembly"
        return {"what": finding["what"], "ok": True, "why": why, "remedy": ""}
    return {**finding, "why": f"{finding['why']}; for details: akshi-node advisories check"}


def advisory_findings(
    own: Path | None,
    users: FeatureUsers = NO_USERS,
    *,
    age_days_max: int | None = None,
    warn_if_fixable: bool = False,
) -> Iterator[Finding]:
    """Check the WebAssembly engine against known security advisories, and yield the findings.

    The first finding is a summary, followed by one for each advisory that affects this node. The
    summary fails if the node is affected, or if the advisory list is older than `age_days_max`.

    `own` is a local advisory file to merge with the bundled list. `users` says which agents use
    optional WebAssembly features. With `warn_if_fixable`, a vulnerability that
    `advisories build-engine` fixes is a warning instead of a failure.
    """
    try:
        catalog = read_catalog(own)
    except MalformedInput as wrong:
        yield {"what": "advisories", "ok": False, "why": str(wrong), "remedy": REPLACE}
        return
    status = compare(catalog, installed_engine(), users)
    after_build = compare(catalog, buildable_engine(), users).reaching
    unfixed = {name for exposure in after_build for name in (exposure.id, *exposure.aliases)}

    def finding(what: str, why: str, remedy: str) -> Finding:
        if warn_if_fixable and remedy == BUILD:
            return {"what": what, "ok": True, "why": why, "remedy": remedy, "is_warning": True}
        return {"what": what, "ok": not remedy, "why": why, "remedy": remedy}

    details = []
    for advisory in status.reaching:
        fix = f"engine {advisory.fixed_in} has the fix" if advisory.fixed_in else "no fix is known"
        why = f"{advisory.summary} ({advisory.why}; {fix})"
        remedy = UPGRADE if advisory.id in unfixed else BUILD
        details.append(finding(f"advisory {advisory.id}", why, remedy))
    remedies = {detail["remedy"] for detail in details}
    if age_days_max is not None and status.age_days(today()) > age_days_max:
        remedies.add(REFRESH)
    remedy = next((remedy for remedy in (REFRESH, UPGRADE, BUILD) if remedy in remedies), "")
    why = summary(status, old_days=OLD_DAYS if age_days_max is None else age_days_max)
    if remedy == BUILD:
        why += _BUILD_ADVICE
    yield finding("advisories", why, remedy)
    yield from details


def engine_finding() -> Finding:
    """Report which WebAssembly engine this process's workers load, and where it comes from."""
    built = engine_library.selected()
    why = f"wasmtime {installed_engine()}, {'built from source' if built else 'from the wheel'}"
    if built and not _is_intact(built):
        why = f"{why}, but {built.path} has changed since it was verified"
        return {"what": "engine", "ok": False, "why": why, "remedy": BUILD}
    if not built and (unused := engine_library.read_manifest()):
        why += f"; the engine built for wasmtime {unused.wheel} is not in use"
    return {"what": "engine", "ok": True, "why": why, "remedy": ""}


def _is_intact(built: engine_library.BuiltEngine) -> bool:
    with suppress(OSError), built.path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest() == built.sha256
    return False


def summary(status: AdvisoryStatus, *, old_days: int = OLD_DAYS) -> str:
    """Summarize the wasm engine's known security advisories, and the list's date, in one line."""
    affecting = sum(exposure.state != "not affected" for exposure in status.exposures)
    counts = f"{len(status.exposures)} known, {affecting} in engine {status.engine}"
    age_days = status.age_days(today())
    old = f", which is {age_days} days old: {REFRESH}" if age_days > old_days else ""
    return f"{counts}, {len(status.reaching)} affecting this node; list dated {status.as_of}{old}"
