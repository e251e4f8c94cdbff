"""Start and stop a node's agents, report their permissions, and track their approved code.

An agent's first component is approved automatically, as is one pinned with `wasm_cid`. If the file
changes later, the agent does not start until the owner runs `akshi-node agents reload NAME --cid
CID`. The Python runtime and SDK ship with the node, so a change to them needs no approval and is
only recorded in the audit log. A Python agent serves its approved copy in the meantime.
"""

import os
from collections.abc import (
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Mapping,
    MutableMapping,
    Sequence,
)
from contextlib import closing, suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from akshi_mesh.api.errors import BadRequest, Unavailable
from akshi_mesh.api.readiness import Lack
from akshi_mesh.api.shapes import AgentInfo, Done
from akshi_mesh.authoring.specs import allowance, spec_of, with_mounts
from akshi_mesh.config.limits import with_default_limits
from akshi_mesh.features.agents import log_store
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.database_status import database_infos
from akshi_mesh.features.agents.history import erase_history
from akshi_mesh.features.agents.labels.store import LABELS_SCHEMA, LabelStore
from akshi_mesh.features.agents.operations import (
    HELD,
    HELD_AT_START,
    AgentBuild,
    AgentCaps,
    LogLine,
    NativeStart,
    PackedAgent,
)
from akshi_mesh.features.agents.packages.files import AgentFiles, files_offline
from akshi_mesh.features.agents.packages.records import TABLE as RECORDS
from akshi_mesh.features.agents.packages.records import AgentRecords
from akshi_mesh.features.agents.rights import read_allowed, refuse_program_folder, with_agent
from akshi_mesh.features.agents.tables import CODE_TABLES, REQUESTS
from akshi_mesh.process.config_change import config_file
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.audit_log import AuditLog
from identity.auto_ids import AUTO_MARK
from identity.keys import Did
from identity.permissions import POSTGRES
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, with_stable_paths
from sandbox.audit import AuditEvent
from sandbox.capabilities.spend import budget
from sandbox.errors import AuditUnavailable, InvalidAgent, ModuleRefused, UnknownAgent
from sandbox.ports import ModuleProblem
from sandbox.rules.names import NAME_PATTERN
from sandbox.runtimes.python.source import shared_digest
from sync.errors import DatabaseDamaged, StorageUnavailable, StoreError
from sync.storage.database import Database
from sync.tasks.conversations import ConversationTable

if TYPE_CHECKING:  # commands that only read files need no supervisor
    from akshi_mesh.context.stopped_node import StoppedNode
    from akshi_mesh.features.agents.changes.local import EditedNode
    from akshi_mesh.features.agents.running.agent_log import AgentLog
    from sandbox.agents.agent import AgentStatus
    from sandbox.agents.supervisor import Supervisor
    from sandbox.runtimes.base import Image

LOST_APPROVAL: Final = "lost"  # in place of the CID that a repair could not read
_OWN_TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS agent_modules (
    agent TEXT PRIMARY KEY,
    cid TEXT NOT NULL,
    approved_ms INTEGER NOT NULL
) STRICT
""",
    # The file or directory that each agent name last ran from.
    "CREATE TABLE IF NOT EXISTS agent_paths (agent TEXT PRIMARY KEY, path BLOB NOT NULL) STRICT",
    # The `shared_digest` of the Python runtime that agents last ran with.
    "CREATE TABLE IF NOT EXISTS python_runtimes (digest BLOB PRIMARY KEY) STRICT",
    RECORDS,
    # The WebAssembly features enabled for each agent's component, separated by spaces.
    "CREATE TABLE IF NOT EXISTS agent_features (agent TEXT PRIMARY KEY, names TEXT) STRICT",
)
TABLES: Final = (*_OWN_TABLES, *LABELS_SCHEMA, *CODE_TABLES, REQUESTS, *log_store.TABLES)
LINES_PER_STEP: Final = 16
CHANGED_FILES_MAX: Final = 8  # named in one line of `status`


# --- approved components --------------------------------------------------------------------------


def module_problem(spec: AgentSpec, cid: str, *, approved: str | None) -> ModuleProblem | None:
    """Return why an agent may not run the code with content ID `cid`, or None if it may.

    `approved` is the content ID of the agent's approved code, if there is any.
    """
    if spec.wasm_cid is not None:
        if cid == spec.wasm_cid:
            return None
        why = f"its file is {cid}, but the configuration requires {spec.wasm_cid}"
        remedy = f'to allow this file, set wasm_cid = "{cid}" in the configuration'
        return ModuleProblem(f"{why} (wasm_cid)", remedy)
    if approved is None or approved == cid or spec.ships_with_node:
        return None
    what = "its source" if spec.source else "its file"
    if spec.uses_runner:  # revoking a grant must not add private data without the owner knowing
        what = "its lock or its source (which includes any subfolder that is not granted to it)"
    why = f"{what} has changed: {approved} was approved, but it is now {cid}"
    if approved == LOST_APPROVAL:
        why = "the approval of its code was lost, and the code may have changed since"
    return ModuleProblem(why, f"akshi-node agents reload {spec.name} --cid {cid}")


def _program_spec(
    name: str, folder: Path, allow: Sequence[str], native: NativeStart, node: EditedNode
) -> AgentSpec:
    """Return the settings that `agents add` would give a native agent, without saving them."""
    if native.workspace:
        raise BadRequest("native: expected no workspace")
    if native.command:  # other agents only see a copy of their source
        refuse_program_folder(node.home, folder)
    return with_agent(node.edit(), name, folder, read_allowed(allow), **native.settings)


async def _hash_code(spec: AgentSpec) -> str:
    import trio  # loaded late: commands that only read files need no event loop

    return await trio.to_thread.run_sync(file_cid, spec)


def _last_path(database: Database, agent: str) -> str | None:
    """Return the file or directory that the agent with this name last ran from."""
    if not database.has_table("agent_paths"):
        return None
    found = database.value("SELECT path FROM agent_paths WHERE agent = ?", (agent,))
    return None if found is None else os.fsdecode(found)


def _has_stored_code(database: Database, agent: str) -> bool:
    sql = "SELECT code FROM agent_codes WHERE agent = ?"
    return database.has_table("agent_codes") and bool(database.value(sql, (agent,)))


def _may_fall_back(spec: AgentSpec, last_path: str | None) -> bool:
    """Return whether an agent serves its approved copy while its files differ from it.

    Another `source` is another agent, for which the owner does not expect the old code.
    """
    if last_path is None or not spec.is_own_python or spec.is_pinned:
        return False
    return with_stable_paths(last_path) == with_stable_paths(spec.path)


def _changed_files(home: Home, spec: AgentSpec, cid: str) -> tuple[str, ...]:
    """Name the first files of a tier 2 Python agent that differ from its stored version `cid`."""
    from akshi_mesh.authoring.environments.source import SourceVersion

    try:
        old = SourceVersion.parse((home.sources_path / f"{cid}.json").read_bytes(), cid)
        new = SourceVersion.read(spec)
    except InvalidAgent, OSError:
        return ()
    names = sorted({name for name, _ in old.files.items() ^ new.files.items()})
    if old.lock != new.lock:
        names.insert(0, "its lock")
    if len(names) > CHANGED_FILES_MAX:
        names[CHANGED_FILES_MAX:] = [f"{len(names) - CHANGED_FILES_MAX} more"]
    return tuple(names)


def problems_offline(path: Path, agents: Sequence[AgentSpec]) -> dict[str, ModuleProblem]:
    """Map the name of each agent whose code on disk is not approved to the reason and a fix.

    `path` is the node's database, which stores the approvals. The node need not be running.
    """
    approved: dict[str, str] = {}
    if path.exists():
        with closing(Database.read_only(str(path))) as database:
            if database.has_table("agent_modules"):
                approved = dict(database.rows("SELECT agent, cid FROM agent_modules"))
            agents = [  # the others serve their approved copy
                spec
                for spec in agents
                if approved.get(spec.name) == LOST_APPROVAL
                or not _may_fall_back(spec, _last_path(database, spec.name))
                or not _has_stored_code(database, spec.name)
            ]
            paths = {spec.name: spec.path for spec in agents}
            for name, change in AgentRecords(database, Home(path.parent)).changes().items():
                # The next start approves the configured one.
                for version in (change.old, change.new):
                    if version and version.path == paths.get(name):
                        approved[name] = version.cid
    found = {
        spec.name: module_problem(spec, file_cid(spec), approved=approved.get(spec.name))
        for spec in agents
    }
    return {name: problem for name, problem in found.items() if problem is not None}


@dataclass(eq=False, repr=False)
class ApprovedComponents:
    """Stores the content ID (CID) of the code that each agent is approved to run.

    `first_problem` returns why an agent that is new in this home may not start.
    """

    database: Database
    audit: AuditLog
    _: KW_ONLY
    wall_ms: Callable[[], int]
    first_problem: Callable[[AgentSpec], ModuleProblem | None] = lambda _spec: None

    def __post_init__(self) -> None:
        self.database.create(_OWN_TABLES)

    def changed(self, spec: AgentSpec, cid: str) -> ModuleProblem | None:
        """Return why an agent may not run the code with content ID `cid`, or None if it may.

        Any code is accepted if none has been approved or pinned for this agent yet.
        """
        approved = self.approved(spec.name)
        is_new = approved is None and self._path(spec.name) is None
        if is_new and (problem := self.first_problem(spec)):
            return problem
        return module_problem(spec, cid, approved=approved)

    def problem(self, spec: AgentSpec, cid: str) -> ModuleProblem | None:
        """Return why an agent may not run the code with content ID `cid`, or None if it may.

        If no code has been approved or pinned for this agent yet, this code is approved.

        Raises:
            AuditUnavailable: the approval could not be stored.
        """
        if problem := self.changed(spec, cid):
            return problem
        if self.approved(spec.name) is None and spec.wasm_cid is None:
            self.approve(spec.name, cid)
        if spec.is_python:
            self._note_runtime(spec.name)
        if self._path(spec.name) != spec.path:
            # On failure, this is retried at the next start.
            with suppress(StorageUnavailable), self.database.transaction():
                row = (spec.name, os.fsencode(spec.path))
                self.database.execute("INSERT OR REPLACE INTO agent_paths VALUES (?, ?)", row)
        return None

    def fallback_cid(self, spec: AgentSpec) -> str | None:
        """See `ModulePort.fallback_cid`."""
        approved = self.approved(spec.name) if spec.is_own_python else None
        is_known = approved not in (None, LOST_APPROVAL)
        return approved if is_known and _may_fall_back(spec, self._path(spec.name)) else None

    def settle(self, records: AgentRecords, specs: Iterable[AgentSpec]) -> None:
        """Resolve interrupted agent updates by approving the code that `specs` now configures."""

        def approve(agent: str, cid: str) -> None:
            if self.approved(agent) != cid:
                self.approve(agent, cid)

        records.settle(specs, approve)

    def was_another(self, agent: str, path: str, *, purged_path: str | None) -> bool:
        """Return whether the last agent with this name ran from a path other than `path`.

        A purge keeps shared secrets and journals, so a purged agent counts too.
        """
        last = self._path(agent) or purged_path
        if not last:
            return last is not None or self.approved(agent) is not None
        return with_stable_paths(last) != with_stable_paths(path)

    def _path(self, agent: str) -> str | None:
        return _last_path(self.database, agent)

    def _note_runtime(self, agent: str) -> None:
        """Store the hash of the Python runtime and SDK, and write an audit record if it changed."""
        digest = shared_digest()
        before = [stored for (stored,) in self.database.rows("SELECT digest FROM python_runtimes")]
        if before == [digest]:
            return
        # On failure, this is retried at the next start.
        with suppress(StorageUnavailable), self.database.transaction():
            if before:
                detail = f"Python agents run with the runtime and SDK {digest.hex()}"
                self.audit.note(AuditEvent.AGENT, subject=agent, detail=detail, code="runtime")
            self.database.execute("DELETE FROM python_runtimes")
            self.database.execute("INSERT INTO python_runtimes VALUES (?)", (digest,))

    def approved(self, agent: str) -> str | None:
        try:
            found = self.database.value("SELECT cid FROM agent_modules WHERE agent = ?", (agent,))
        except DatabaseDamaged:
            raise
        except StoreError as error:
            raise AuditUnavailable(why=str(error)) from error
        return None if found is None else str(found)

    def approve(self, agent: str, cid: str) -> None:
        """Approve the code with content ID `cid` for `agent`, replacing any earlier approval.

        Raises:
            AuditUnavailable: the approval could not be stored, and nothing has changed.
        """
        try:
            with self.database.transaction(fsync=True):
                self.audit.note(AuditEvent.AGENT, subject=agent, detail=cid, code="approved")
                self.database.execute(
                    "INSERT INTO agent_modules VALUES (?1, ?2, ?3)"
                    " ON CONFLICT (agent) DO UPDATE SET cid = ?2, approved_ms = ?3",
                    (agent, cid, self.wall_ms()),
                )
        except DatabaseDamaged:
            raise
        except StoreError as error:
            raise AuditUnavailable(why=str(error)) from error


# --- for the owner --------------------------------------------------------------------------------


@dataclass(eq=False, repr=False)
class StoppedAgents:
    """The operations on agents that also work while the node is stopped."""

    specs: MutableMapping[str, AgentSpec]
    components: ApprovedComponents
    files: AgentFiles | None = field(default=None, kw_only=True)  # only `pack` and `purge` need it
    conversations: ConversationTable | None = field(default=None, kw_only=True)  # for `purge`
    count_open: Callable[[str], int] = field(default=lambda _: 0, kw_only=True)  # an agent's tasks
    local: EditedNode = field(init=False)  # edits runtime.toml; set after construction

    async def pack(
        self, name: str, version: str | None, include: Sequence[str], memory_mb: int | None
    ) -> PackedAgent:
        """Build a signed package from an agent's current files, and write an audit log entry.

        Raises BadRequest if the agent cannot be packed, for example because a file holds a secret.
        """
        assert self.files is not None
        spec = self._spec(name)
        written = await self.local.run(lambda node: node.written(name))
        packed = await self.files.pack(spec, written, version, include, memory_mb)
        detail = f"{packed.version} {packed.digest}"
        self.components.audit.note(AuditEvent.AGENT, subject=name, code="packed", detail=detail)
        return packed

    async def purge(self, name: str) -> list[str]:
        """Delete a removed agent's files and history, and return the kinds of files deleted.

        Raises:
            BadRequest: the agent still exists, or the name is invalid.
        """
        from akshi_mesh.storage.catalog import purge_agent  # loaded late: few commands need it

        if name in self.specs or not NAME_PATTERN.fullmatch(name):
            raise BadRequest(
                f"cannot purge agent data: {name[:80]!r} is not the name of a removed agent"
            )
        self.components.audit.note(AuditEvent.AGENT, subject=name, code="purged")
        assert self.files is not None
        assert self.conversations is not None
        found = self.files.purge(name)
        database = self.components.database
        path = _last_path(database, name) or self.local.records.purged_path(name) or ""
        with database.transaction(fsync=True):
            purge_agent(database, name)
            self.local.records.set_purged(name, path)
        label_store = LabelStore(database)
        label_store.keep_for_others(name, self.local.last_config().agents)
        label_store.purge(name)
        await erase_history(database, self.conversations, name)
        return found

    async def approve(self, name: str, cid: str) -> None:
        """Approve an agent's current code, which must match `cid`.

        Raises:
            UnknownAgent: there is no such agent.
            ModuleRefused: the file or the configuration has a different CID.
            AuditUnavailable, OSError: the approval could not be stored.
        """
        await self.approve_code(self._spec(name), cid)

    async def approve_code(self, spec: AgentSpec, cid: str) -> None:
        """Approve the code of the agent `spec`, even if that agent is not in runtime.toml yet.

        Raises ModuleRefused unless the code on disk has the content ID `cid`.
        """
        name = spec.name
        found = await _hash_code(spec)
        if found != cid:
            raise ModuleRefused(name, why=f"the CID of its code on disk is {found}, not {cid}")
        if (problem := module_problem(spec, cid, approved=None)) is not None:
            raise ModuleRefused(name, why=problem.why, hint=problem.hint)
        self.components.approve(name, cid)

    def _spec(self, name: str) -> AgentSpec:
        if name not in self.specs:
            raise UnknownAgent(name)
        return self.specs[name]


@dataclass(eq=False, repr=False)
class AgentService(StoppedAgents):
    """Starts, stops, reloads and reports on the agents of a running node.

    Methods that need an existing agent raise UnknownAgent for an unknown name.
    """

    supervisor: Supervisor
    kept_log: AgentLog
    _: KW_ONLY
    did_of: Callable[[str], Did]  # returns the DID of an agent, by name
    audit: AuditLog  # records the commands of the owner
    unfinished: Callable[[str], int]  # returns the number of unfinished tasks of an agent
    parked: Callable[[str], int] = lambda _: 0  # returns an agent's number of parked tasks
    on_stop: Callable[[str], None]  # called with the name of an agent that is stopped
    save_stopped: Callable[[str, bool], None] = lambda _name, _is_stopped: None
    saved_stops: Callable[[], Collection[str]] = tuple  # the agents that the owner has stopped
    on_removed: Callable[[str, str], None] = lambda _name, _why: None
    schedules: Callable[[], Mapping[str, object]]  # returns the schedules by agent name
    configured: Callable[[str], AgentSpec | None]  # reads an agent from runtime.toml on disk
    drop_stale_rules: Callable[[AgentSpec], list[str]] = lambda _: []  # blocks; returns notes
    run_agent: Callable[[AgentSpec], Awaitable[None]]  # starts a new or reconfigured agent
    prepare_draft: Callable[[AgentSpec], Awaitable[Image]]  # compiles the code on disk
    cleaned: Callable[[str], str]  # redacts secrets from a string
    lacks: Callable[[AgentSpec], list[Lack]] = lambda _: []  # returns missing prerequisites
    early_call: Callable[[str], str] = lambda _: ""  # see `WasmRuntime.early_call`
    reading: Callable[[str], str] = lambda _: ""  # returns document indexing progress
    schemas: Callable[[str], dict[str, Any]] = lambda _: {}  # see `Profile.parsed_schemas`
    import_failure: Callable[[tuple[str, str]], str | None] = lambda _: None  # by name and CID
    schema_problem: Callable[[str], str | None] = lambda _: None  # by content ID

    def __post_init__(self) -> None:
        self._developed: set[str] = set()  # agents that are not in runtime.toml

    def all(self) -> list[AgentInfo]:
        """Return all agents, ordered by name."""
        return [self._info(status) for status in self.supervisor.status()]

    def info(self, name: str) -> AgentInfo:
        return self._info(self.supervisor.agent(name).status)

    def caps(self, name: str) -> AgentCaps:
        spec = self._spec(name)
        granted = {
            str(capability): allowed
            for capability in sorted(spec.used_capabilities)
            if (allowed := allowance(spec, capability)) is not None
        }
        covers = {key: list(allowed.covers) for key, allowed in granted.items()}
        approval = {key: allowed.approval for key, allowed in granted.items()}
        if spec.postgres:
            covers[POSTGRES] = [grant.name for grant in spec.postgres]
            approval[POSTGRES] = "never"
        always = {str(key): rule.allow for key, rule in spec.approval.items()}
        always["labels"] = spec.labels.allow if spec.labels else ()
        return AgentCaps(
            name,
            self.did_of(name),
            capabilities=covers,
            denied=sorted(str(c) for c in Capability if c not in spec.used_capabilities),
            approval=approval,
            rates={key: allowed.rate for key, allowed in granted.items() if allowed.rate},
            budget=budget(spec),
            workspace=spec.workspace,
            always={key: list(rules) for key, rules in always.items() if rules},
        )

    def start(self, name: str) -> AgentInfo:
        """Start a stopped or failed agent."""
        runner = self.supervisor.agent(name)
        self._note(name, "started")
        self.save_stopped(name, False)
        runner.start()
        return self._info(runner.status)

    def stop(self, name: str, *, why: str = HELD, hint: str = "") -> AgentInfo:
        """Kill an agent's workers immediately. Its tasks wait until `start`.

        The owner's stop outlasts a restart of the node. A stop with another `why` does not, because
        the node checks its cause again at each start.

        Raises:
            Unavailable: The agent has stopped, but that could not be saved.
        """
        runner = self.supervisor.agent(name)
        # Stop first and write the audit record later, so that a full disk cannot prevent the stop.
        runner.hold(why, hint=hint or f"akshi-node agents start {name}")
        self.on_stop(name)
        try:
            if why == HELD and name not in self._developed:
                self.save_stopped(name, True)
        except StorageUnavailable as failure:
            raise Unavailable(
                f"agent {name} has stopped, but will run again if the node restarts: {failure}",
                hint=f"when the node can write again: akshi-node agents stop {name}",
            ) from failure
        self._note(name, "stopped")
        return self._info(runner.status)

    async def restart(self, name: str) -> AgentInfo:
        """Gracefully replace an agent's workers, and rerun its interrupted tasks."""
        runner = self.supervisor.agent(name)
        self._note(name, "restarted")
        await runner.restart_in_order(lambda: self.on_stop(name))
        if runner.status.why != HELD:  # the owner may have stopped it again in the meantime
            self.save_stopped(name, False)
        return self._info(runner.status)

    async def reload(self, name: str, *, cid: str | None, trial: bool) -> AgentInfo:
        """Load an agent's current code if it is approved. Passing `cid` approves that version."""
        import trio

        self.kept_log.warn_again(name)
        spec = await trio.to_thread.run_sync(self.configured, name)
        if trial and spec is not None and spec.is_own_python:
            await self._refuse_broken_import(spec, cid)
        if spec is not None and spec != self.specs.get(name):
            return await self._restart_agent(spec, cid)
        runner = self.supervisor.agent(name)
        taken = await runner.reload(approved=cid)
        self._note(name, "reloaded", detail=taken)
        # The command may have spent minutes on libraries before it called the node, so an earlier
        # stop can be the owner's last word. Only a hold that the node itself has set is lifted.
        if runner.status.why not in (HELD, HELD_AT_START):
            if name in self.saved_stops():  # the node's hold has replaced the owner's
                runner.hold(HELD, hint=f"akshi-node agents start {name}")
            else:
                runner.start()
        return self._info(runner.status)

    async def _refuse_broken_import(self, spec: AgentSpec, cid: str | None) -> None:
        """Try the code that a reload would switch to. Code that is not approved never runs."""
        from akshi_mesh.features.agents.changes.import_check import refuse_broken_import

        found = await _hash_code(spec)
        is_approved = found == cid if cid else self.components.changed(spec, found) is None
        is_running = (
            spec.name in self.specs and self.supervisor.agent(spec.name).status.cid == found
        )
        if is_approved and not is_running:
            await refuse_broken_import(self.local, spec)

    async def _restart_agent(self, spec: AgentSpec, cid: str | None) -> AgentInfo:
        """Start an agent that is new, or whose configuration has changed.

        Raises:
            ModuleRefused: its code is not approved; the agent keeps its old configuration.
        """
        import trio

        if cid is not None:
            await self.approve_code(spec, cid)
        found = await _hash_code(spec)
        if (problem := self.components.changed(spec, found)) is not None:
            raise ModuleRefused(spec.name, why=problem.why, hint=problem.hint)
        if notes := await trio.to_thread.run_sync(self.drop_stale_rules, spec):
            newer = await trio.to_thread.run_sync(self.configured, spec.name) or spec
            spec = replace(spec, approval=newer.approval, labels=newer.labels)
        await self.run_agent(spec)
        self._developed.discard(spec.name)
        self._note(spec.name, "reloaded", detail=cid or "")
        info = self.info(spec.name)
        if notes:
            info["notes"] = notes
        return info

    async def develop(
        self,
        name: str,
        source: str,
        *,
        allow: Sequence[str],
        tier: int = 1,
        mount: Sequence[str] = (),
        writable_journals: Sequence[str] = (),
        native: NativeStart | None = None,
    ) -> AgentInfo:
        """Approve and run `source` as a temporary agent that is not in runtime.toml.

        Raises:
            BadRequest: another agent has this name.
            InvalidAgent, MalformedInput: not a valid agent.
        """
        if name in self.specs and name not in self._developed:
            raise BadRequest(f"agent {name} already exists; choose another --name")
        if not Path(source).is_absolute():
            raise BadRequest(
                "expected the absolute path of a file or directory with the agent's code"
            )
        if tier not in (1, 2):
            raise BadRequest(f"tier: expected 1 or 2, not {tier}")
        spec = with_default_limits(spec_of(name, source, read_allowed(allow)), tier)
        if native is not None:
            spec = await self.local.run(partial(_program_spec, name, Path(source), allow, native))
        spec = replace(spec, journals_writable=tuple(writable_journals))
        if mount:
            spec = await self.local.run(lambda node: with_mounts(spec, mount, node.home.path))
        await self.approve_code(spec, await _hash_code(spec))
        self._developed.add(name)
        self.kept_log.warn_again(name)
        await self.run_agent(spec)
        self._note(name, "developed", detail=" ".join(allow))
        return self.info(name)

    async def load_draft(self, name: str, cid: str) -> str:
        """Load a configured agent's code on disk as its draft, and return a message ID for it.

        Changed settings in runtime.toml are applied, as by `reload`. The code is not approved.

        Raises:
            ModuleRefused: the code on disk is not `cid`, or the configuration requires other code.
            InvalidAgent, StartFailed, OSError: the files are not a valid agent.
        """
        import trio

        from sandbox.agents.draft import draft_message_id

        self.kept_log.warn_again(name)
        spec = await trio.to_thread.run_sync(self.configured, name) or self._spec(name)
        if (problem := module_problem(spec, cid, approved=None)) is not None:
            raise ModuleRefused(name, why=problem.why, hint=problem.hint)
        if spec != self.specs.get(name):
            await self.run_agent(spec)
            self._developed.discard(name)
            self._note(name, "reloaded")
        runner = self.supervisor.agent(name)
        if runner.module_problem is None:
            runner.try_again()  # in case earlier code stopped it
        image = await self.prepare_draft(spec)
        try:
            if image.cid != cid or self.specs.get(name) != spec:
                raise ModuleRefused(name, why="it changed while it was being loaded; try again")
            self._note(name, "developed", detail=cid)
        except BaseException:
            image.close()
            raise
        self.supervisor.agent(name).tasks.draft.replace(image)
        return draft_message_id(cid, os.urandom(8).hex() + AUTO_MARK)

    def of_file(self) -> tuple[AgentSpec, ...]:
        """Return the active settings of all agents, except temporary ones from `agents dev`."""
        return tuple(spec for name, spec in self.specs.items() if name not in self._developed)

    async def change(self, agents: Sequence[AgentSpec]) -> None:
        """Add, update and remove running agents to match the new configuration `agents`.

        Temporary agents from `agents dev` are not removed. Updates and removals take effect before
        the first await. Agents that failed to start are retried, because their files may exist now.
        """
        names = {spec.name for spec in agents}
        for gone in [spec.name for spec in self.of_file() if spec.name not in names]:
            self._end(gone, "the agent is no longer in runtime.toml")
        new = []
        for spec in agents:
            self._developed.discard(spec.name)
            if spec.name not in self.specs:
                new.append(spec)
            elif spec != self.specs[spec.name]:
                self.specs[spec.name] = spec
                self.supervisor.agent(spec.name).change(spec)
            else:
                self.supervisor.agent(spec.name).try_again()
        for spec in new:
            await self.run_agent(spec)

    def _end(self, name: str, why: str) -> None:
        self.supervisor.remove(name, why)
        self.on_removed(name, why)  # first, because its settings tell if its tasks had cleanups
        self.specs.pop(name, None)  # missing if it could not start

    def forget(self, name: str) -> Done:
        """Remove a temporary agent from `agents dev`, or the draft of a configured agent."""
        if name not in self._developed:
            with suppress(UnknownAgent):
                self.supervisor.agent(name).tasks.draft.replace(None)
            return {"note": f"{name} keeps running"}
        self._developed.discard(name)
        self._end(name, "`agents dev` has exited")
        self._note(name, "stopped")
        return {"note": f"{name} was stopped"}

    async def build(self, name: str) -> AgentBuild:
        """Hash the agent's code on disk, and report whether it is approved."""
        import trio

        spec = self._spec(name)
        running = self.supervisor.agent(name).status.cid
        has_copy = self.components.fallback_cid(spec) == running
        try:
            found = await _hash_code(spec)
        except (InvalidAgent, OSError) as unreadable:
            return AgentBuild(
                name, running, found="", why=str(unreadable), can_approve=False, has_copy=has_copy
            )
        problem = self.components.changed(spec, found)
        files: tuple[str, ...] = ()
        if problem and has_copy and spec.uses_runner:
            files = await trio.to_thread.run_sync(_changed_files, self.local.home, spec, running)
        return AgentBuild(
            name,
            running,
            found=found,
            why=problem.why if problem else "",
            can_approve=problem is not None and spec.wasm_cid is None,
            has_copy=has_copy,
            changed_files=files,
        )

    async def changed(self, *, thorough: bool) -> list[AgentBuild]:
        """Return the running agents whose code on disk is no longer approved."""
        found = []
        for spec in self.of_file():
            with suppress(UnknownAgent):  # it was removed concurrently
                is_stopped = self.supervisor.agent(spec.name).status.condition == "stopped"
                if not is_stopped and (thorough or not spec.command):
                    found.append(await self.build(spec.name))
        return [build for build in found if build.why and (build.found or build.has_copy)]

    async def logs(
        self, name: str, *, after: int, task: str, wait_s: float, limit: int | None
    ) -> list[LogLine]:
        """Return an agent's recent log lines, with secrets redacted."""
        import trio

        self._spec(name)
        lines = []
        kept = await self.kept_log.read(name, after=after, task_prefix=task, wait_s=wait_s)
        for line in kept if limit is None else kept[-limit:]:
            text = self.cleaned(line.text)
            remedy = self.cleaned(line.remedy)
            task_id = line.task_id.hex()
            command = "" if name in self._developed else self.cleaned(line.command)
            lines.append(
                LogLine(line.number, line.at_ms, task_id, line.kind, text, remedy, command)
            )
            # Redaction is slow, so yield to the event loop regularly.
            if not len(lines) % LINES_PER_STEP:
                await trio.lowlevel.checkpoint()
        return lines

    def _note(self, name: str, code: str, *, detail: str = "") -> None:
        self.audit.note(AuditEvent.AGENT, subject=name, code=code, detail=detail, agent=name)

    def _info(self, agent: AgentStatus) -> AgentInfo:
        spec = self._spec(agent.name)
        usage = agent.usage
        # Accepted tasks wait in the database until a worker is free.
        unfinished = self.unfinished(agent.name)
        info: AgentInfo = {
            "name": agent.name,
            "did": str(self.did_of(agent.name)),
            "state": agent.condition.value,
            "why": agent.why,
            "hint": agent.hint,
            "wasm_cid": agent.cid,
            "capabilities": spec.listed_caps,
            "writable_journals": list(spec.journals_writable),
            "schedule": str(self.schedules().get(agent.name, "")),
            "restarts": agent.restarts,
            "tasks_waiting": max(agent.waiting, unfinished - agent.running),
            "tasks_running": agent.running,
            "tasks_parked": self.parked(agent.name),
            "tasks_completed": usage.completed,
            "tasks_failed": usage.failed,
            "memory_bytes": agent.memory_bytes,
            "memory_bytes_max": spec.memory_mb << 20,
            "fuel_used": usage.fuel,
            "fuel_used_last": usage.fuel_last,
            "fuel_max": spec.fuel,
            "run_seconds": round(usage.run_s, 3),
            "wall_clock_s_max": spec.wall_clock_s,
            "calls": dict(sorted(usage.calls.items())),
            "calls_refused": dict(sorted(usage.refused.items())),
            "log_lines_left_out": usage.unlogged,
            "early_call": self.early_call(agent.cid),
            "version": spec.version,
            "mcp_servers": [server.name for server in spec.mcp_servers],
            "folders": list(spec.filesystem_allowed),
            "writable": list(spec.filesystem_writable),
            "timezone": spec.timezone,
            "lacks": self.lacks(spec),
            "failed_in_row": usage.failed_in_row,
            "reading": self.cleaned(self.reading(agent.name)),
            "tier": spec.tier,
        }
        if spec.filesystem_mounted:
            info["mounted"] = list(spec.filesystem_mounted)
        if spec.postgres:
            failures = self.supervisor.agent(agent.name).login_failures
            info["databases"] = database_infos(spec, failures)
        if schemas := self.schemas(agent.name):
            info["input_schema"] = schemas["input_schema"]
            info["output_schema"] = schemas["output_schema"]
        if failure := agent.import_failure or self.import_failure((agent.name, agent.cid)):
            info["import_failure"] = self.cleaned(failure)
            info["early_call"] = ""  # the failure is what interrupted the imports
        if problem := agent.schema_problem or self.schema_problem(agent.cid):
            info["schema_problem"] = self.cleaned(problem)
        return info


def build_offline(node: StoppedNode) -> StoppedAgents:
    """Create the service that manages agents while the node is stopped.

    For a running node, the service is created in `running/host.py`.
    """
    from akshi_mesh.features.agents.changes.local import EditedNode

    async def trial(spec: AgentSpec) -> str:
        from akshi_mesh.authoring.start_check import try_start_offline
        from sandbox.kernel import libc
        from sandbox.runtimes.scan import Level

        minimum: Level = node.config.sandbox.for_workers if libc.MACOS else "jail"
        return await try_start_offline(
            Path(spec.path), spec.memory_mb, features=spec.allowed_features, minimum=minimum
        )

    def count_open(name: str) -> int:
        from sync.tasks.store import count_unfinished

        return count_unfinished(node.database, name)

    def forget(name: str) -> None:
        specs.pop(name, None)
        log_store.LogStore(node.database).delete_agent(name)
        node.config = agents.local.last_config()  # `--purge` must see that the agent is gone

    specs = {spec.name: spec for spec in node.config.agents}
    components = ApprovedComponents(node.database, node.audit, wall_ms=wall_ms)
    agents = StoppedAgents(
        specs,
        components,
        files=files_offline(node),
        conversations=ConversationTable(node.database),
        count_open=count_open,
    )
    records = AgentRecords(node.database, node.home)
    if not node.database.is_read_only:
        components.settle(records, specs.values())
    agents.local = EditedNode(
        home=node.home,
        hooks=node.home_hooks,
        path=lambda: config_file(node.config, node.home),
        me=lambda: node.me,
        is_running=False,
        owner_call=node.call,
        records=records,
        settle=partial(components.settle, records),
        approve=agents.approve_code,
        trial=trial,
        forget=forget,
    )
    return agents
