"""Install, update and roll back packaged agents. A failed change is undone."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Concatenate, Final

import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.limits import with_default_limits
from akshi_mesh.errors import OperatorError, Refused, UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.preview import (
    denied_permissions,
    load,
    missing_rights,
    requested_permissions,
    settings_of,
)
from akshi_mesh.features.agents.changes.rights import (
    add_rights,
    choose_labels,
    drop_rights,
    label_after_grant,
    set_approval_timeout,
    set_budget,
)
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.operations import (
    HELD,
    HELD_AT_START,
    AgentWishes,
    DoesNotStart,
    InstalledAgent,
    MountAdded,
)
from akshi_mesh.features.agents.packages.format import AgentPackage, Manifest, table_of
from akshi_mesh.features.agents.packages.records import (
    AgentVersion,
    RecordUnreadable,
    VersionChange,
)
from akshi_mesh.features.agents.packages.store import PackageStore
from akshi_mesh.features.agents.rights import entry, read_allowed, refuse_inheritance
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.config_change import commit, undo
from akshi_mesh.process.home import Home
from identity.errors import AkshiError
from sandbox.agent_spec import PACKAGE_MEMORY_MB, AgentSpec
from sandbox.errors import InvalidAgent, JailMissing
from sandbox.runtimes.native.runner.code import RunnerCode

READY_S: Final = 120.0  # time for the first worker to start; the test run already compiled it
_POLL_S: Final = 0.05


@dataclass(frozen=True, slots=True, kw_only=True)
class Terms:
    """The owner's options for installing an agent package, such as its permissions and budget."""

    signer: str | None
    allow: Sequence[str]
    budget: str | None
    settings: bool
    trial: bool
    deployer: str
    labels: bool | None
    approval_s: int | None = None
    deny: Sequence[str] = ()
    tier: int | None = None
    mounts: Sequence[str] = ()
    databases: Sequence[str] = ()
    buckets: Sequence[str] = ()
    url_env: Sequence[str] = ()
    default_limits: Mapping[str, int] = field(default_factory=dict)


@dataclass(eq=False)
class _Unprepared(Exception):
    """A change has passed its checks, and now needs its tier 2 code to be installed."""

    spec: AgentSpec
    code: RunnerCode
    trial: bool


async def apply[**P](
    node: EditedNode,
    change: Callable[Concatenate[EditedNode, str, P], InstalledAgent],
    /,
    *args: P.args,
    **kwargs: P.kwargs,
) -> InstalledAgent:
    """Run `add`, `update` or `rollback`, whose second argument is the CID that is prepared.

    Other edits proceed while tier 2 code is prepared, so the change then starts over.
    """
    prepared = ""
    while True:
        try:
            return await node.run(change, prepared, *args, **kwargs)
        except _Unprepared as needed:
            from akshi_mesh.features.agents.changes.libraries import prepare

            await prepare(node, needed.spec, needed.code, trial=needed.trial)
            prepared = needed.code.cid


def _require_prepared(node: EditedNode, prepared: str, spec: AgentSpec, *, trial: bool) -> None:
    from akshi_mesh.authoring.environments.store import CodeStore

    code = CodeStore(node.home).copy(spec)
    if code.cid != prepared:
        raise _Unprepared(spec, code, trial)


def add(
    node: EditedNode, prepared: str, upload: str, name: str | None, terms: Terms, *, inherits: bool
) -> InstalledAgent:
    """Unpack a package, add its agent to runtime.toml and start it."""
    package = load(node, upload, terms.signer)
    name = name or package.manifest.name
    refuse_taken(node, name)
    store = PackageStore(node.home, name)
    edit = node.edit()
    if not inherits:
        refuse_inheritance(node, name, store.source_of(package))
    edit.append(("agents",), entry(name, package.manifest.main or name, {}))
    if terms.deployer:
        for key, rules in node.on_loop(node.records.rules, name).items():
            edit.set((*edit.agent(name), key), rules)
    else:
        set_approval_timeout(edit, name, terms.approval_s)
        if terms.labels is None and package.manifest.signer != node.me():
            terms = replace(terms, labels=True)
    if terms.url_env:
        edit.set((*edit.agent(name), "url_env"), list(terms.url_env))
    if terms.deployer:
        edit.set((*edit.agent(name), "deployed"), True)
    return _install(node, edit, name, package, terms, old=None, prepared=prepared)


def update(
    node: EditedNode,
    prepared: str,
    upload: str,
    name: str | None,
    terms: Terms,
    *,
    replaces: str | None,
) -> InstalledAgent:
    """Replace an existing agent's code with the uploaded package."""
    package = load(node, upload, terms.signer)
    spec = node.spec(name or package.manifest.name)
    before = PackageStore(node.home, spec.name).manifest(spec.path)
    if spec.builtin or spec.command or spec.url:
        kind = "a built-in agent" if spec.builtin else "a native program or a remote server"
        raise UsageError(f"{spec.name} is {kind}, so a package cannot replace it")
    if replaces not in (None, spec.path):
        raise UsageError(f"{spec.name} has changed since the preview; review the package again")
    if terms.deployer and not {*spec.filesystem_mounted} <= {*terms.mounts}:
        raise MountAdded(f"{spec.name} has a new mounted folder; review the package again")
    if terms.deployer and not {*spec.postgres_caps} <= {*terms.databases}:
        raise MountAdded(f"{spec.name} has a new database; review the package again")
    if terms.deployer and not {*spec.bucket_caps} <= {*terms.buckets}:
        raise MountAdded(f"{spec.name} has a new bucket; review the package again")
    if terms.signer is None and (before is None or before.signer != package.manifest.signer):
        raise Refused(
            f"the installed agent {spec.name} did not come from this signer, whose code would "
            "get the agent's permissions and data; if you trust the signer, add --signer "
            f"{package.manifest.did}"
        )
    edit = node.edit()
    drop_rights(edit, spec.name, terms.deny)
    if terms.deployer:  # re-enabling a capability must not revive its old allowlist
        drop_rights(edit, spec.name, read_allowed(terms.allow).keys() - spec.capabilities)
    if terms.settings and before:
        _drop_settings(edit, spec.name, before)
    return _install(node, edit, spec.name, package, terms, old=spec, prepared=prepared)


def refuse_taken(node: EditedNode, name: str) -> None:
    """Raise UsageError if `name` is invalid or already used by an agent."""
    spec_of(name, "agent.py", {})  # validates the name
    names = [spec.name for spec in node.last_config().agents]
    names += [agent["name"] for agent in node.call(operations.list_)] if node.is_running else []
    if name.lower() in map(str.lower, names):
        raise UsageError(
            f"agent {name} already exists; update it, or choose another --name",
            hint=f"akshi-node agents update {name} FILE",
        )


def run_new(
    node: EditedNode, edit: ConfigEdit, name: str, cid: str, source: Path
) -> InstalledAgent:
    """Save the configuration `edit`, and start the new agent if the node is running.

    `cid` is the content ID of the agent's code in `source`. The edit is undone on failure.
    """
    _switch(node, edit, name, cid, back=None)
    return InstalledAgent(
        name, version="", old_version="", cid=cid, source=str(source), lacks=AgentWishes(), note=""
    )


def with_tier(home: Home, edit: ConfigEdit, name: str, tier: int) -> AgentSpec:
    """Move an agent to `tier` in `edit`, and return its new spec. Raises UsageError."""
    spec = edit.check().agent(name)
    if not spec.is_own_python or PackageStore(home, name).manifest(spec.path):
        raise UsageError(f"{name} cannot change its tier: it was not added from Python SDK source")
    edit.set((*edit.agent(name), "tier"), tier)
    edit.remove((*edit.agent(name), "default_limits"))  # they were meant for the other tier
    return edit.check().agent(name)


def set_tier(node: EditedNode, name: str, tier: int, cid: str) -> None:
    """Run an agent's code with content ID `cid` in `tier`. On failure, the agent stays as it is."""
    edit = node.edit()
    with_tier(node.home, edit, name, tier)
    if tier == 1:
        _refuse_unfinished(node, name)
    _switch(node, edit, name, cid, back=_current(node, node.spec(name)))


def _refuse_unfinished(node: EditedNode, name: str) -> None:
    if node.is_running:
        info = node.call(operations.show, name)
        if info["tasks_running"] or info["tasks_waiting"]:
            why = f"{name} has unfinished tasks, which tier 1 cannot resume; wait, or cancel them"
            raise UsageError(why, hint="akshi-node task list")


def _write_tier(
    node: EditedNode, edit: ConfigEdit, name: str, tier: int, *, is_deployed: bool
) -> None:
    """Give an agent the tier of its next version, and the default limits of that tier."""
    agent = edit.agent(name)
    if tier == edit.get((*agent, "tier"), 1):
        return
    old = node.find(name)
    before = PackageStore(node.home, name).manifest(old.path) if old else None
    requested_mb = table_of(before.limits).get("memory_mb") if before else None
    if edit.get((*agent, "limits", "memory_mb"), 0) in (PACKAGE_MEMORY_MB, requested_mb):
        edit.remove((*agent, "limits", "memory_mb"))  # it was meant for the other tier
    if tier == 1:
        _refuse_unfinished(node, name)
    edit.set((*agent, "tier"), tier)
    if is_deployed:  # the other values come from the sender's ceiling, and hold in both tiers
        edit.remove((*agent, "default_limits", "memory_mb"))
    else:
        edit.remove((*agent, "default_limits"))


def _limit_deployed(edit: ConfigEdit, name: str, lowered: Mapping[str, int]) -> None:
    """Keep the limits that a package does not request within its sender's ceiling.

    `lowered` has the ceiling's limits that are below the defaults.
    """
    agent = edit.agent(name)
    if lowered:
        written = edit.get((*agent, "default_limits"), {})
        edit.remove((*agent, "default_limits"))
        edit.set((*agent, "default_limits"), {**lowered, **written}, inline=True)
    spec = edit.check().agent(name)
    if spec.tier == 1 and spec.renews_fuel:
        # Default fuel resets on progress, so only an explicit value bounds a task.
        edit.set((*agent, "limits", "fuel"), min(spec.fuel, lowered.get("fuel", spec.fuel)))


def _require_consent(tier: int, terms: Terms, old: AgentSpec | None) -> None:
    accepted = terms.tier or (old.tier if old and not terms.deployer else 1)
    if tier != accepted:
        why = f"the package runs in tier {tier}, not in tier {accepted}"
        raise UsageError(why, hint=f"to accept that, run the command with --tier {tier}")


def rollback(node: EditedNode, prepared: str, name: str) -> InstalledAgent:
    """Restore the code that the agent had before its last update or rollback. Raises UsageError."""
    spec = node.spec(name)
    store = PackageStore(node.home, name)
    edit = node.edit()
    previous = node.on_loop(node.records.previous, name)
    if previous is None:
        raise UsageError(f"{name} has no earlier version: it has not been updated on this node")
    current = _current(node, spec)
    manifest = store.manifest(previous.path)
    tier = manifest.tier if manifest else _tier_of_source(spec, previous)
    if not spec.command:
        deployer, _ = node.on_loop(node.records.deployer, name)
        _write_tier(node, edit, name, tier, is_deployed=bool(deployer))
    _write_version(edit, name, previous, spec)
    if tier == 2:
        _require_prepared(node, prepared, edit.check().agent(name), trial=False)
    _switch(node, edit, name, previous.cid, back=current)
    return _installed(node, name, previous.cid, spec, manifest)


def _tier_of_source(spec: AgentSpec, version: AgentVersion) -> int:
    """Return the tier of a version that was not packaged. The tiers' CIDs always differ."""
    with suppress(AkshiError, OSError):  # the switch reports files that are missing or changed
        native = with_default_limits(spec_of(spec.name, version.path, {}), 2)
        native = replace(
            native, filesystem_allowed=spec.filesystem_allowed, mcp_servers=spec.mcp_servers
        )
        if file_cid(native) == version.cid:
            return 2
    return 1


def _install(
    node: EditedNode,
    edit: ConfigEdit,
    name: str,
    package: AgentPackage,
    terms: Terms,
    *,
    prepared: str,
    old: AgentSpec | None,
) -> InstalledAgent:
    manifest = package.manifest
    store = PackageStore(node.home, name)
    agent = edit.agent(name)
    denied = denied_permissions(node, manifest, name) if terms.deployer else AgentWishes()
    if {*denied.rights} & {*terms.allow} or (denied.daily and terms.budget):
        raise UsageError(
            f"a permission of {name} was denied during the deployment; deploy the package again"
        )
    _require_consent(manifest.tier, terms, old)
    _write_tier(node, edit, name, manifest.tier, is_deployed=bool(terms.deployer))
    add_rights(node, edit, name, terms.allow)
    choose_labels(edit, name, terms.labels)
    if terms.budget:
        set_budget(edit, name, terms.budget)
    elif terms.budget is not None:
        edit.remove((*agent, "spend"))
    if terms.settings:
        for key, value in table_of(manifest.limits).items():
            edit.set((*agent, "limits", key), value)
        if manifest.schedule:
            edit.remove((*agent, "schedule"))
            edit.set((*agent, "schedule"), table_of(manifest.schedule))
    current = _current(node, old) if old else None
    with _unpacked(node, store, package) as new:
        _write_version(edit, name, new, old)
        if terms.deployer:
            _limit_deployed(edit, name, terms.default_limits)
            if edit.get((*agent, "utc")) is None:  # the time zone hints at the owner's location
                edit.set((*agent, "utc"), True)
        has_new_labels = label_after_grant(
            node, edit, name, old, is_deployment=bool(terms.deployer)
        )
        spec = edit.check().agent(name)
        if spec.uses_runner:
            _require_prepared(node, prepared, spec, trial=terms.trial)
        note = _test_run(node, spec) if terms.trial and not spec.uses_runner else ""
        _switch(node, edit, name, new.cid, back=current, deployer=terms.deployer)
    notes = [note, "labels are now on" if has_new_labels else ""]
    return _installed(node, name, new.cid, old, manifest, notes=notes)


def _drop_settings(edit: ConfigEdit, name: str, before: Manifest) -> None:
    """Remove the limits and schedule that an agent got from its previous package, `before`.

    Values that have been edited since then are kept.
    """
    agent = edit.agent(name)
    for key, value in table_of(before.limits).items():
        if edit.get((*agent, "limits", key)) == value:
            edit.remove((*agent, "limits", key))
    if edit.get((*agent, "schedule")) == table_of(before.schedule):
        edit.remove((*agent, "schedule"))


@contextmanager
def _unpacked(
    node: EditedNode, store: PackageStore, package: AgentPackage
) -> Iterator[AgentVersion]:
    """Unpack an agent package into `store`, and yield a record of the unpacked version.

    On exit, delete the stored versions that are neither configured nor needed for a rollback.
    """
    manifest = package.manifest
    try:
        source = str(store.unpack(package).resolve())
        try:
            cid = file_cid(with_default_limits(spec_of(store.path.name, source, {}), manifest.tier))
        except InvalidAgent as unfit:
            raise DoesNotStart(manifest.name, manifest.version, why=unfit.why) from unfit
        yield AgentVersion(source, cid, manifest.version, manifest.description)
    finally:
        with suppress(RecordUnreadable):  # keep everything: any could be the previous version
            previous = node.on_loop(node.records.previous, store.path.name)
            store.prune(used.path for used in (*node.last_config().agents, previous) if used)


def _test_run(node: EditedNode, spec: AgentSpec) -> str:
    """Test-run the agent. Return a note if the run had to be skipped. Raises DoesNotStart."""
    try:
        why = trio.from_thread.run(node.trial, spec)
    except JailMissing as missing:
        return f"skipped the test run: {missing}"
    if why:
        raise DoesNotStart(spec.name, spec.version, why=why)
    return ""


def _current(node: EditedNode, spec: AgentSpec) -> AgentVersion | None:
    """Return the agent's currently approved version, or None if its files are missing."""
    try:
        cid = node.call(operations.approved, spec.name) or file_cid(spec)
    except InvalidAgent, OSError:
        return None
    return AgentVersion(spec.path, spec.wasm_cid or cid, spec.version, spec.description)


def _write_version(edit: ConfigEdit, name: str, to: AgentVersion, old: AgentSpec | None) -> None:
    agent = edit.agent(name)
    path = Path(to.path)
    folder = edit.path.parent.resolve()
    written = str(path.relative_to(folder) if path.is_relative_to(folder) else path)
    keys = entry(name, written, {}) | {"version": to.version, "description": to.description}
    keys["wasm_cid"] = to.cid if old and old.wasm_cid else ""
    for key in ("source", "wasm_path", "wasm_cid", "version", "description"):
        if keys.get(key):
            edit.set((*agent, key), keys[key])
        else:
            edit.remove((*agent, key))


def _switch(
    node: EditedNode,
    edit: ConfigEdit,
    name: str,
    cid: str,
    *,
    back: AgentVersion | None,
    deployer: str = "",
) -> None:
    """Switch the agent `name` to the code with content ID `cid`, by saving `edit` and starting it.

    On failure, revert to the previous version, `back`, which is None for a new agent. `deployer` is
    the node that sent the new code, if any.
    """
    spec = edit.check().agent(name)
    new = AgentVersion(spec.path, cid, spec.version, spec.description)
    change = VersionChange(new, back, deployer)
    section = node.written(name)
    if not node.find(name):  # an agent of this name may have been deleted from runtime.toml by hand
        node.on_loop(node.records.note_removed, name, had_cleanups=True)
    # Record the intent first, so that recovery after a crash ends on the old or the new version.
    node.on_loop(node.records.begin, name, change)
    try:
        commit(edit)
        _run_or_undo(node, edit, name, change, section)
    except OperatorError, AkshiError, OSError:
        with suppress(OperatorError, AkshiError):  # otherwise it is settled at the next start
            node.on_loop(node.settle, node.last_config().agents)
        raise
    node.on_loop(node.records.finish, name, change)


def _run_or_undo(
    node: EditedNode, edit: ConfigEdit, name: str, change: VersionChange, section: dict[str, Any]
) -> None:
    """Start an agent whose new configuration, `edit`, has just been saved.

    On failure, restore the agent's previous code and its previous runtime.toml table, `section`.
    """
    try:
        _run(node, name, change.new.cid)
        spec = node.spec(name)
        # Tier 2 code has passed its trial import. Waiting for another would delay `agents deny`.
        if node.is_running and ((change.deployer and not spec.uses_runner) or spec.workspace):
            _wait_ready(node, spec)
    except BaseException as failure:
        with suppress(OperatorError):
            _put_back(node, edit, name, section)
        if not isinstance(failure, OperatorError | AkshiError | OSError):
            raise
        with suppress(OperatorError, AkshiError, OSError):  # the original error is more useful
            if change.old is not None:
                trio.from_thread.run(node.approve, node.spec(name), change.old.cid)
        with suppress(OperatorError, AkshiError):
            node.reload()
        raise


def _put_back(node: EditedNode, edit: ConfigEdit, name: str, section: dict[str, Any]) -> None:
    """Revert a saved configuration `edit` of the agent `name`.

    If the file has changed again since, only reset that agent's table to its old value, `section`.
    """
    now = node.edit()
    if now.text == edit.text:
        undo(edit)
        return
    key_path = now.agent(name)
    if section:
        for key in now.get(key_path).keys() - section.keys():
            now.remove((*key_path, key))
        for key, value in section.items():
            if now.get((*key_path, key)) != value:
                now.set((*key_path, key), value)
    else:
        now.remove(key_path if len(now.get(("agents",))) > 1 else ("agents",))
    commit(now)


def _run(node: EditedNode, name: str, cid: str) -> None:
    """Approve an agent's code, and reload its configuration if the node is running."""
    if node.is_running:
        with suppress(Denied):  # a new budget or schedule requires a full reload
            # The caller has tried the code already, or was told not to.
            node.call(operations.reload, name, cid=cid, trial=False)
            return
    trio.from_thread.run(node.approve, node.spec(name), cid)
    if node.is_running:
        node.call(node_operations.reload)


def _wait_ready(node: EditedNode, spec: AgentSpec) -> None:
    """Wait until the agent is ready or has been stopped by its owner. Raises DoesNotStart."""
    until_s = time.monotonic() + READY_S
    while (info := node.call(operations.show, spec.name))["state"] != "ready":
        if info["why"] in (HELD, HELD_AT_START):
            return
        if info["state"] != "starting" or time.monotonic() > until_s:
            why = info["why"] or f"it was not ready within {READY_S:g} s"
            raise DoesNotStart(spec.name, spec.version, why=why.replace(spec.path, spec.name))
        time.sleep(_POLL_S)


def _installed(
    node: EditedNode,
    name: str,
    cid: str,
    old: AgentSpec | None,
    manifest: Manifest | None,
    *,
    notes: Sequence[str] = (),
) -> InstalledAgent:
    spec = node.spec(name)
    lacks = AgentWishes()
    if manifest is not None:
        wants = requested_permissions(manifest)
        has = settings_of(node, spec)
        lacks = AgentWishes(
            tuple(missing_rights(spec, manifest)),
            "" if has.daily else wants.daily,
            {key: value for key, value in wants.limits.items() if key not in has.limits},
            {} if has.schedule else wants.schedule,
            tuple(server for server in wants.servers if server not in has.servers),
        )
    notes = list(filter(None, notes))
    if old and old.tier != spec.tier:
        notes.append(f"{name} now runs in tier {spec.tier}")
    if spec.filesystem_mounted:
        notes.append(f"this code gets the mount of {', '.join(spec.filesystem_mounted)}")
    if spec.postgres:
        notes.append(f"this code may use {', '.join(spec.postgres_caps)}")
    return InstalledAgent(
        name, spec.version, old.version if old else "", cid, spec.path, lacks, "; ".join(notes)
    )
