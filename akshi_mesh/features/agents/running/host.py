"""Construct the ports, runtimes and supervisor that run a node's agents.

This is separate from `service.py` so that commands on a stopped node do not have to import it.
"""

import hashlib
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from pathlib import Path
from secrets import token_bytes
from typing import Protocol

import structlog
import trio

from akshi_mesh.api.code_review import CodeReview
from akshi_mesh.api.readiness import Lack
from akshi_mesh.api.shapes import AgentInfo
from akshi_mesh.config.model import Config
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.log_store import LogStore
from akshi_mesh.features.agents.operations import HELD
from akshi_mesh.features.agents.packages.files import AgentFiles
from akshi_mesh.features.agents.packages.records import AgentRecords
from akshi_mesh.features.agents.rights import ConfiguredAgents
from akshi_mesh.features.agents.running import removed, standing_rules
from akshi_mesh.features.agents.running.agent_log import AgentLog
from akshi_mesh.features.agents.running.attempts import Attempts
from akshi_mesh.features.agents.running.call_log import CallLog, CleanupAdapter, ParkingAdapter
from akshi_mesh.features.agents.running.deadlocks import DeadlockCheck
from akshi_mesh.features.agents.running.journal_adapter import EntrySearch, JournalAdapter
from akshi_mesh.features.agents.running.journal_tags import warn_of_journal_as_tag
from akshi_mesh.features.agents.running.lock_origins import UNCHECKED, LockOrigins
from akshi_mesh.features.agents.running.needs import AgentNeeds
from akshi_mesh.features.agents.running.own_journals import OwnJournals
from akshi_mesh.features.agents.running.pauses import PauseAdapter
from akshi_mesh.features.agents.running.redaction import SecretRedactor
from akshi_mesh.features.agents.running.runner_codes import RunnerCodes
from akshi_mesh.features.agents.running.subtasks import TaskAdapter
from akshi_mesh.features.agents.running.task_codes import TaskCodes
from akshi_mesh.features.agents.service import AgentService, ApprovedComponents
from akshi_mesh.process.advisories import note_features
from akshi_mesh.process.config_change import config_file
from akshi_mesh.process.containment import contained
from akshi_mesh.process.home import shared_cache
from akshi_mesh.process.machine_clock import now, settled_ms, wall_ms
from akshi_mesh.storage.audit_log import as_store_error
from identity.trust import Scope
from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent_context import HostContext
from sandbox.agents.databases import Databases
from sandbox.agents.readers import Readers
from sandbox.agents.supervisor import Supervisor
from sandbox.audit import AuditEvent
from sandbox.errors import JailMissing, SandboxError, UnknownAgent
from sandbox.formats.a2a.profile import Profile
from sandbox.pacing.spans import Tracer
from sandbox.ports import ApprovalPort, PermissionsPort, Ports
from sandbox.runtimes.base import Image
from sandbox.runtimes.native.microvm import MicrovmHost
from sandbox.runtimes.native.runtime import NativeRuntime
from sandbox.runtimes.tiered import TieredRuntime
from sandbox.runtimes.wasm.compiler import Compiler
from sandbox.runtimes.wasm.kept import KeptCode
from sandbox.runtimes.wasm.runtime import WasmRuntime
from sandbox.runtimes.wasm.schemas import SchemaQueries
from sandbox.runtimes.wasm.zygote import Zygote
from sync.errors import StorageUnavailable
from sync.tasks.events import AgentReady, AgentRemoved
from sync.tasks.running import Recordings
from sync.tasks.store import count_unfinished

log = structlog.get_logger()

CACHE_KEY = b"akshi-mesh aot 1"
HASH_SEED_KEY = b"akshi-mesh hash seed 1"


class TaskPermissions(PermissionsPort, Protocol):
    """Determines a task's permissions from its chain of senders."""

    def scope_of(
        self, agent: str, originator: str, chain: tuple[str, ...], scope: Scope | None
    ) -> Scope | None: ...


class KnownValues(SecretRedactor, Protocol):
    """Detects and redacts the node's secret values."""

    def is_in(self, data: bytes) -> bool: ...


@dataclass(eq=False, repr=False)
class AgentHost:
    """Builds and wires together everything that runs a node's agents.

    Attributes:
        zygote: the process that forks workers.
        start_zygote: starts the zygote if it is not running.
        refusal: the reason why no agent may start on this machine, or None.
        record_past_event: writes an audit record, ignoring failures.
        on_added: called when an agent is added or its permissions change.
    """

    node: NodeContext
    zygote: Zygote
    _: KW_ONLY
    start_zygote: Callable[[], Awaitable[object]]
    refusal: str | None
    secrets: KnownValues
    permissions: TaskPermissions
    search: EntrySearch
    approvals: ApprovalPort
    record_past_event: Callable[..., None]
    on_added: Callable[[AgentSpec], Awaitable[None]]

    def __post_init__(self) -> None:
        node = self.node
        self._adding = trio.Lock()  # one agent at a time
        self._log = AgentLog(
            LogStore(node.database), node.cleaned, on_redacted=node.erasure.finish_soon
        )
        self._components = ApprovedComponents(
            node.database, node.audit, wall_ms=wall_ms, first_problem=OwnJournals(node).problem
        )
        self._records = self._open_records()
        self.databases = self._open_databases()
        self.ports = self._ports()
        runtime, self._codes = self._runtime()
        self.supervisor = Supervisor(
            node.config.agents,
            host_context=self._host_context(),
            runtime=runtime,
            codes=self._codes,
            refusal=self.refusal,
        )
        self._hold_stopped()
        self.recordings = Recordings(
            node.database, are_kept=node.config.telemetry.traces, has_secret=self.secrets.is_in
        )
        self.attempts = Attempts(
            node.mesh,
            self.supervisor,
            self.databases,
            self.recordings,
            node.tasks.running,
            clock=now,
            secrets=self.secrets,
            commit=node.router.commit,
            flushed=node.flusher.wait,
            tracer=self.ports.tracer,
            token_of=lambda hop: node.clients.token_of(hop),
            is_unrestricted_device=lambda key: node.devices.is_unrestricted(key),
            approvals=self.approvals,
            pauses=self._pauses,
            is_cleaning_up=lambda task_id: task_id in node.mesh.tasks.cleanups.due(),
        )
        node.mesh.tasks.cleanups.can_clean_up.fill(
            lambda name: name in node.agents and node.agents[name].is_own_python
        )
        self.service = self._service()
        standing_rules.attach(node)
        origins = LockOrigins(
            node.agents,
            hold=lambda agent: self.supervisor.hold_at_start(agent, UNCHECKED),
            release=self._start_checked,
            stop=self._stop_unsafe,
        )
        node.early_runs += origins.hold_unchecked, self.supervisor.run, self.attempts.run
        node.warnings.append(origins.warnings)
        node.runs += origins.run, self._pauses.run
        self._maintain_log()
        node.agent_host = self

    async def precompile(self) -> None:
        """Compile the Python runtime, so that the first Python agent does not wait for it."""
        if self.refusal is not None:
            return
        try:
            if not await trio.to_thread.run_sync(self._compiler.should_precompile):
                return
            async with self._adding:
                if not self.zygote.is_running:
                    await self.start_zygote()
            await self._compiler.precompile()
        except (SandboxError, OSError) as failure:  # the first Python agent tries again
            log.info("python.not_precompiled", why=str(failure))

    def _open_databases(self) -> Databases:
        def audit_error(agent: str, why: str) -> None:
            self.record_past_event(
                AuditEvent.AGENT, subject=agent, code="database", detail=why, agent=agent
            )

        node = self.node
        return Databases(
            node.home.databases_path,
            self.zygote,
            spec_of=node.agents.get,
            durability=node.config.mesh.durability,
            refusal=self.refusal,
            on_error=audit_error,
        )

    def infos(self) -> list[AgentInfo]:
        return self.service.all()

    def lacks_of(self, agent: str) -> Sequence[Lack]:
        return self.service.lacks(self.node.agents[agent])

    def calls_left(self, agent: str) -> dict[str, float]:
        try:
            return self.supervisor.agent(agent).calls_left()
        except UnknownAgent:
            return {}

    def code_of(self, agent: str) -> str:
        try:
            return self.supervisor.agent(agent).module_cid
        except UnknownAgent:
            return ""

    def capacity_of(self, agent: str) -> int:
        return self.supervisor.capacity(agent)

    def prefetch_capacity_of(self, agent: str) -> int:
        return self.supervisor.task_slots(agent)

    def is_configured(self, agent: str) -> bool:
        """Return whether runtime.toml has the agent. `node.config` may lack one that is new."""
        return any(spec.name == agent for spec in self.service.of_file())

    def has_records(self, agent: str) -> bool:
        return self._records.has(agent)

    async def review(self, agent: str, package: Path, file: str | None, offset: int) -> CodeReview:
        from akshi_mesh.features.agents.running.code_review import review_stored

        spec = self.node.agents.get(agent)
        code_id = self._codes.code_of(agent)
        running = (code_id, spec.path) if spec and code_id else None
        review = partial(review_stored, self.node.home, package, running, file, offset)
        return await trio.to_thread.run_sync(review)

    def failures_of(self, agent: str) -> tuple[int, float]:
        with suppress(UnknownAgent):  # it is being added
            usage = self.supervisor.agent(agent).usage
            return usage.failed_in_row, usage.failed_s
        return 0, 0.0

    def _open_records(self) -> AgentRecords:
        """Open the store of agent versions, and recover from updates interrupted by a crash."""
        node = self.node
        records = AgentRecords(node.database, node.home)
        with as_store_error():
            self._components.settle(records, node.config.agents)
        node.warnings.append(lambda: (f"{error}; {error.hint}" for error in records.unreadable()))
        return records

    def _hold_stopped(self) -> None:
        """Keep the agents that the owner has stopped from starting with the node."""
        configured = {spec.name for spec in self.node.config.agents}
        for agent in self._records.stopped():
            if agent in configured:
                self.supervisor.hold_at_start(agent, HELD)
            else:  # it was removed while the node was stopped
                with suppress(StorageUnavailable):
                    self._records.set_stopped(agent, False)

    def _ports(self) -> Ports:
        """Build the sandbox's ports to the node. Other features add their own ports later."""
        node = self.node
        tracer = Tracer()
        readers = Readers([str(node.home.path)])
        node.early_runs.append(readers.run)

        def workers_of(agent: str) -> int:
            return node.agents[agent].workers if agent in node.agents else 0

        def blocks_others(task_id: bytes) -> bool:
            return self.supervisor.blocks_others(task_id)

        calls = CallLog(node.mesh, node.tasks.running, node.flusher.wait)
        self._pauses = PauseAdapter(
            node.mesh,
            node.tasks,
            calls,
            secrets=self.secrets,
            unpin=lambda task_id: self._codes.unpin(task_id),
            add_post=lambda post: node.posts.add(post),
            wall_ms=wall_ms,
            forget_approvals=lambda task_id, after: node.approvals.forget_calls(task_id, after),
        )
        return Ports(
            memory=calls,
            tasks=TaskAdapter(
                node.mesh,
                node.tasks,
                node.router,
                now,
                DeadlockCheck(workers_of, blocks_others, lambda id: self.supervisor.holds_turn(id)),
                scope_of=self.permissions.scope_of,
                label_bits=lambda task_id: node.labels.bits_of(task_id),
                is_detached=lambda subtask: node.task.is_detached(subtask),
                unconfirmed=node.mesh.tasks.cleanups.unconfirmed,
                tracer=tracer,
            ),
            journals=JournalAdapter(
                node.mesh,
                self.search,
                node.agent_keys,
                now,
                node.journal.fetch_from_keepers,
                on_own_entry=partial(warn_of_journal_as_tag, node, self._log),
                check_write=node.journal.check_write,
            ),
            audit=node.audit,
            log=self._log,
            modules=self._components,
            approvals=self.approvals,
            http=node.http,
            secrets=node.secrets,
            permissions=self.permissions,
            databases=self.databases,
            readers=readers,
            parking=ParkingAdapter(node.tasks),
            pauses=self._pauses,
            cleanups=CleanupAdapter(node.mesh),
            tracer=tracer,
        )

    def _host_context(self) -> HostContext:
        node = self.node

        def resolve(petname: str) -> str | None:
            trusted = node.trust.store.by_petname(petname)
            return str(trusted.did) if trusted else None

        def use(config: Config) -> None:
            if config.risks.items() != host_context.risks.items():
                host_context.risks = config.risks

        host_context = HostContext(
            self.ports,
            me=str(node.did),
            resolve=resolve,
            wall_ms=wall_ms,
            settled_ms=settled_ms,
            random_bytes=token_bytes,
            risks=node.config.risks,
            did_of=lambda name: str(node.agent_key(name).did),
            hidden=[str(node.home.path)],
            is_packaged=node.home.is_in_packages,
        )

        def wake(key: bytes) -> None:
            host_context.wake(key)
            if node.tasks.parked.has_woken:
                node.router.flush_soon()

        node.follow(use)
        node.tasks.parked.on_wake.fill(wake)
        return host_context

    def _runtime(self) -> tuple[TieredRuntime, TaskCodes]:
        node = self.node
        shared = shared_cache(os.environ)
        cache_key = hashlib.blake2b(CACHE_KEY, key=node.key.seed, digest_size=32).digest()
        compiler = self._compiler = Compiler(
            self.zygote, directory=node.home.cache_path / "aot", key=cache_key, shared=shared
        )
        self._runner_codes = RunnerCodes(
            node.home,
            node.agents,
            needed=lambda: self._approved_cids() | codes.runner_cids(),
            announce=lambda agent, problem: node.notify.announce_problem(agent, problem),
        )
        node.warnings.append(self._runner_codes.warnings)
        native = self._native = NativeRuntime(
            code=self._runner_codes,
            requires_microvm=node.config.sandbox.minimum == "microvm",
            warm_memory_mb=node.config.sandbox.warm_memory_mb,
            microvms=MicrovmHost(shared, allow_emulation=node.config.sandbox.allow_emulation),
            lines=self._log,
            hash_key=hashlib.blake2b(HASH_SEED_KEY, key=node.key.seed, digest_size=32).digest(),
            hidden=[str(node.home.path)],
            routes=lambda: node.models.names,
            traits=lambda agent, name: node.models.traits(agent, name),
            on_card=lambda agent, card: node.directory.keep_card(agent, card),
        )
        kept = KeptCode(node.home.code_path)
        on_features = partial(note_features, node.database)
        self._schemas = SchemaQueries(
            lambda agent, schemas: node.directory.keep_card(agent, Profile(schemas=schemas))
        )
        wasm = self._wasm = WasmRuntime(
            self.zygote, compiler, kept, on_features=on_features, schemas=self._schemas
        )
        self._trials = WasmRuntime(self.zygote, compiler)  # test runs do not store their code

        async def runner_image(agent: AgentSpec, cid: str) -> Image:
            return native.image_of(agent, await self._runner_codes.kept(agent, cid))

        codes: TaskCodes = TaskCodes(
            node.database, wasm, node.agents, runner_image, node.tasks.pauses.has_error
        )
        node.early_runs += native.run, codes.run, self._runner_codes.run
        node.programs = native
        self._follow_erasures(native)
        node.warnings.append(lambda: self._failed_imports() if native.runners else ())
        return TieredRuntime(wasm, native), codes

    async def _prepare_draft(self, spec: AgentSpec) -> Image:
        """Prepare the code on disk, without publishing its schemas or its card."""
        if self.refusal is not None:
            raise JailMissing(why=self.refusal)
        if spec.is_native:
            return replace(await self._native.prepare(spec), is_draft=True)
        return await self._trials.prepare(spec)

    def _start_checked(self, agent: str) -> None:
        runner = self.supervisor.agent(agent)
        if runner.status.why == UNCHECKED:
            runner.start()

    def _stop_unsafe(self, agent: str, why: str, hint: str) -> None:
        self.service.stop(agent, why=why, hint=f"{hint}; then: akshi-node agents start {agent}")
        self.node.notify.announce_problem(agent, f"{agent} was stopped: {why}.")

    def _failed_imports(self) -> list[str]:
        return [
            f"agent {agent.name}: its import fails: {self.node.cleaned(agent.import_failure)}"
            for agent in self.supervisor.status()
            if agent.import_failure
        ]

    def _follow_erasures(self, native: NativeRuntime) -> None:
        """End the runner's processes whose globals or temporary files may have erased data."""

        async def forget_task(_peer: bytes, task_id: bytes) -> None:
            if native.runners:
                native.runners.forget_task(task_id)
                if (subtask := self.node.tasks.sent.get(task_id)) and subtask.origin_task:
                    native.runners.forget_task(subtask.origin_task)

        def forget_journal(journal: str) -> None:
            if native.runners:
                native.runners.forget_journal(journal)

        self.node.task_erased.append(forget_task)
        self.node.hooks.on_journal_removed.append(forget_journal)

    def _maintain_log(self) -> None:
        """Store the agents' log lines, and delete those that may quote erased data."""
        node = self.node

        async def erase_task(_peer: bytes, task_id: bytes) -> None:
            if received := node.tasks.received.get(task_id):
                self._log.erase_task(task_id, received.agent)
            elif not node.tasks.sent.get(task_id):
                self._log.erase_task(task_id, None)

        def erase_agent(name: str) -> None:
            self._log.erase_agent(name)
            with node.database.transaction():
                node.tasks.pauses.erase_errors(name)

        def erase_readers(journal: str) -> None:
            for name, spec in node.agents.items():
                if name == journal or spec.may_read_journal(journal):
                    erase_agent(name)

        async def run(*, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
            with contained("agent.log_unsaved"):
                await self._log.delete_old(node.agents)
            task_status.started()
            await self._log.run()

        node.early_runs.append(run)
        node.task_erased.append(erase_task)
        node.hooks.on_journal_removed.append(erase_readers)
        node.hooks.on_fact_erased.append(erase_agent)
        node.erasure.steps.append(partial(self._log.delete_old, node.agents))
        node.secrets_changed.append(self._log.note_new_secrets)
        self._log.note_new_secrets()  # one may have been set while the node was stopped

    def _approved_cids(self) -> set[str]:
        """Return the CIDs of all agents, even stopped ones, and of their rollbacks and drafts."""
        cids: set[str | None] = set()
        for name, spec in self.node.agents.items():
            cids |= {spec.wasm_cid, self._components.approved(name)}
            if previous := self._records.previous(name):
                cids.add(previous.cid)
            with suppress(UnknownAgent):  # it is being added
                if draft := self.supervisor.agent(name).tasks.draft.image:
                    cids.add(draft.cid)
        return {cid for cid in cids if cid}

    def _service(self) -> AgentService:
        node = self.node

        def on_stop(name: str) -> None:
            for on_stopped in node.agent_stopped:
                on_stopped(name)

        in_file = ConfiguredAgents(lambda: node.config, node.read_config, node.home)
        service = AgentService(
            node.agents,
            self._components,
            self.supervisor,
            self._log,
            files=AgentFiles(
                node.home, lambda: node.key, lambda: node.cleaned, self.databases.release
            ),
            conversations=node.tasks.conversations,
            count_open=partial(count_unfinished, node.database),
            did_of=lambda name: node.agent_keys[name].did,
            audit=node.audit,
            unfinished=node.tasks.received.unfinished,
            parked=lambda name: node.tasks.parked.counts[name],
            on_stop=on_stop,
            save_stopped=self._records.set_stopped,
            saved_stops=self._records.stopped,
            on_removed=self._end_removed,
            schedules=lambda: node.schedule.rules_by_agent(),
            configured=in_file.find,
            drop_stale_rules=partial(standing_rules.drop_at_reload, node),
            run_agent=self._run_agent,
            prepare_draft=self._prepare_draft,
            cleaned=node.cleaned,
            lacks=AgentNeeds(node.home, node.hooks.needs).lacks,
            reading=lambda agent: node.documents.progress(agent),
            early_call=self._wasm.early_call,
            schemas=lambda agent: node.directory.card_of(agent).parsed_schemas,
            import_failure=self._wasm.import_failures.get,
            schema_problem=self._schemas.problems.get,
        )
        service.local = self._local(service)
        return service

    def _local(self, service: AgentService) -> EditedNode:
        node = self.node

        async def trial(spec: AgentSpec) -> str:
            from akshi_mesh.authoring.start_check import start_failure_reason

            if self.refusal is not None:
                raise JailMissing(why=self.refusal)
            async with self._adding:
                if not self.zygote.is_running:
                    await self.start_zygote()
            return await start_failure_reason(
                self._trials, Path(spec.path), spec.memory_mb, spec.allowed_features
            )

        return EditedNode(
            home=node.home,
            hooks=node.home_hooks,
            path=lambda: config_file(node.config, node.home),
            me=lambda: node.me,
            is_running=True,
            owner_call=node.call,
            records=self._records,
            settle=partial(self._components.settle, self._records),
            approve=service.approve_code,
            trial=trial,
        )

    def _end_removed(self, agent: str, why: str) -> None:
        with suppress(StorageUnavailable):  # the tasks then fail when they expire
            self.node.mesh.handle_task_event(AgentRemoved(agent, why))
        with suppress(StorageUnavailable):  # the next round of erasure then deletes the lines
            self._log.erase_agent(agent)
        with suppress(StorageUnavailable):  # the next start then deletes the record
            self._records.set_stopped(agent, False)

    async def _run_agent(self, spec: AgentSpec) -> None:
        """Start a new or reconfigured agent on the running node."""
        async with self._adding:
            if not self.zygote.is_running:  # no agent was configured
                await self.start_zygote()
            removed.end_tasks(self.node, self._records)
            self.node.add_agent(spec)
            await self.supervisor.add(spec)
            self.node.mesh.handle_task_event(AgentReady(spec.name))
            for on_added in self.node.agent_added:
                on_added(spec.name)
            await self.on_added(spec)
