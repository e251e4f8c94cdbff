"""Construct and connect the core services of a running node; other features construct their own.

The services are constructed from top to bottom, each below those that it needs. Where two need each
other, the upper one gets a function that looks the lower one up later. `connect` tells the services
of each other's events, and returns those to run.
"""

import hashlib
import os
import secrets
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

import structlog
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.operation import Operation
from akshi_mesh.config.model import Config
from akshi_mesh.feature import FEATURES, each, has, load
from akshi_mesh.features.agents.agent_log import AgentLog
from akshi_mesh.features.agents.attempts import (
    Attempts,
    CallLog,
    DeadlockCheck,
    JournalAdapter,
    TaskAdapter,
)
from akshi_mesh.features.agents.rights import ConfiguredAgents
from akshi_mesh.features.agents.service import AgentService
from akshi_mesh.features.approvals.rules import RuleFile
from akshi_mesh.features.approvals.service import ApprovalService
from akshi_mesh.features.audit.receipts import ReceiptStore
from akshi_mesh.features.audit.reconcile import Reconciler
from akshi_mesh.features.audit.service import (
    AuditMaintenance,
    AuditService,
    CheckpointSigner,
    Retention,
)
from akshi_mesh.features.grant.service import GrantService, GrantStore
from akshi_mesh.features.journal.config import EmbeddingsConfig
from akshi_mesh.features.journal.embeddings import embedder_of
from akshi_mesh.features.journal.service import JournalSearch, JournalService
from akshi_mesh.features.node.reload import ConfigReload
from akshi_mesh.features.node.service import NodeService, Peers
from akshi_mesh.features.secrets.known import KnownSecrets
from akshi_mesh.features.task.service import TaskService
from akshi_mesh.features.trust.effects import Revocations, TrustEffects
from akshi_mesh.features.trust.permissions import PeerPolicy, WorkPermissions
from akshi_mesh.features.trust.service import TrustService, noting
from akshi_mesh.maintenance import ClockSteps, Maintenance
from akshi_mesh.node_context import NodeContext, Run, Waiting
from akshi_mesh.process.home import Home, shared_cache
from akshi_mesh.process.machine_clock import (
    go_on_from,
    now,
    now_with_sleep,
    settled_ms,
    slept_s,
    wall_ms,
)
from akshi_mesh.router import MessageRouter
from akshi_mesh.services import Services
from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.authenticator import HandshakeTimestamps
from akshi_mesh.transport.links import Links
from akshi_mesh.transport.tcp import TcpTransport, reached_at
from identity.envelope import Author, Kind
from identity.keys import SigningKey
from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent import Supervisor
from sandbox.agents.databases import Databases
from sandbox.agents.task_context import Boundary
from sandbox.audit import AuditEvent
from sandbox.http.fetcher import Fetcher
from sandbox.ports import Ports
from sandbox.runtimes.microvm import MicrovmHost
from sandbox.runtimes.native import NativeRuntime
from sandbox.runtimes.scan import HostReport
from sandbox.runtimes.tiered import TieredRuntime
from sandbox.runtimes.wasm import Compiler, WasmRuntime
from sandbox.runtimes.zygote import Zygote
from sandbox.spans import Tracer
from sync.clock import SettledClock
from sync.engine import SyncEngine
from sync.journal.engine import JournalEngine
from sync.journal.store import JournalStore as JournalTables
from sync.journal.store import has_forked
from sync.journal.view import JournalView
from sync.search import SearchIndex
from sync.storage.database import Database
from sync.tasks.engine import TaskEngine
from sync.tasks.events import AgentReady
from sync.tasks.running import Recordings
from sync.tasks.store import TaskStore

log = structlog.get_logger()

AGENT_GENERATION = 0  # the number of an agent's key; a rotation would increase it
CACHE_KEY = b"akshi-mesh aot 1"
NONCE_BYTES = 16

nonce = partial(secrets.token_bytes, NONCE_BYTES)


class NodeServices(Services):
    """The services of a running node.

    Args:
        home: the home directory of the node; the caller holds its lock.
        config: the configuration.
        read_config: returns the configuration as its file is now; blocks.
        database: the node's database, open for writing, with all `TABLES`.
        key: the node's signing key.
        known: the decrypted secrets.
        host: the isolation features of this machine.
        refusal: the reason why no agent may start here, or None.
        zygote: the process that starts workers.
        start_zygote: starts it if it does not run.
        stopping: called when the node must end, even if its loop hangs.
    """

    clock = staticmethod(now)
    audit: AuditService  # does more than the log that a command uses
    agents: AgentService

    def __init__(
        self,
        home: Home,
        config: Config,
        database: Database,
        *,
        read_config: Callable[[], Config],
        key: SigningKey,
        known: KnownSecrets,
        host: HostReport,
        refusal: str | None,
        zygote: Zygote,
        start_zygote: Callable[[], Awaitable[object]],
        stopping: Callable[[], None],
    ) -> None:
        super().__init__(home, read_config, database)
        self.config = config
        self.key = key
        self.did = key.did
        self.me = key.public_key
        self.known = known
        self.refusal = refusal
        self.zygote = zygote
        self._start_zygote = start_zygote
        self._adding = trio.Lock()  # one agent at a time
        self.network = config.mesh.network
        # Both grow when an agent is added to a running node.
        self.specs = {spec.name: spec for spec in config.agents}
        self.agent_keys = {name: self._agent_key(name) for name in self.specs}
        self.tables = TaskStore(database)
        self.view = JournalView(database)
        go_on_from(self.tables.clock_high_ms())
        # Time passes while the node is stopped: a new day has its new budget at once, and a
        # scheduled task that was missed starts at once.
        start_ms = max(wall_ms(), self.tables.clock_high_ms())
        self.passed_ms = SettledClock(now_with_sleep, start_ms=start_ms).ms
        self.started = now()
        self.warnings: list[str] = []  # about the clock
        self._random = Random(secrets.randbits(128))  # noqa: S311 - no secret depends on it
        self.router = MessageRouter(me=self.me)
        self._make_audit()
        self._make_trust()
        self._make_engines()
        self._make_links()
        self._make_journals()
        self._make_capabilities()
        self._make_features()
        self._make_agents()
        self._make_task_service()
        self._make_node_service(host, stopping)

    def connect(self) -> list[Run]:
        """Tell the services of each other's events, and return those to run, in order."""
        self.revocations.restore()  # before anybody is linked
        self.trust.listen(self.effects.changed)
        self.router.connect(self.mesh, self.links, self.attempts)
        self.router.handle(Kind.APPROVAL_REQUEST, Kind.APPROVAL, by=self.approvals.take)
        self.router.handle(Kind.RECONCILE, Kind.RECONCILED, by=self.reconciler.take)
        self.router.on_revocation = self.revocations.take
        self.router.on_fork = self.audit.note_fork
        self.router.observe_links(self.revocations, self.approvals, *self.context.observers)
        self.context.client_removed.insert(0, self.task.release)
        self.secrets.start()
        for start in self.context.starts:
            start()
        return [
            self.audit_maintenance.run,
            self.fetcher.run,
            self.native.run,
            self.supervisor.run,
            self.router.window.run,
            self.attempts.run,
            self.router.run,
            self.maintenance.run,
            self.clock_steps.run,
            self.journal_search.run,
            self.effects.run,
            self.secrets.broker.run,
            self.approvals.run,
            *self.context.runs,
        ]

    def operations(self) -> list[tuple[Operation[..., object], object]]:
        """Return every operation with the service that performs it."""
        return [
            (operation, getattr(self, operation.feature))
            for module in each("operations")
            for operation in module.operations
        ]

    # --- the services, each below those that it needs ---------------------------------------------

    def _make_audit(self) -> None:
        self.checkpoint_signer = CheckpointSigner(self.database, self.key, wall_ms=wall_ms)
        self.audit = AuditService(
            self.database,
            signer=self.checkpoint_signer,
            reconciler=lambda: self.reconciler,
            peer_of=self._other_node,
            agents=self.agent_keys,
            draw=secrets.token_bytes,
            wall_ms=wall_ms,
            reserve=self.reserve,
            cleaned=self.known.cleaned,
        )
        self.receipts = ReceiptStore(self.database, self.audit, me=self.me, wall_ms=wall_ms)
        self.reconciler = Reconciler(
            self.key,
            self.database,
            self.receipts,
            self.router.send,
            network=self.network,
            nonce=nonce,
            wall_ms=wall_ms,
        )
        days = self.config.identity.audit_retention_days
        self.retention = Retention(self.database, self.audit, days=days, settled_ms=settled_ms)
        self.audit_maintenance = AuditMaintenance(
            self.audit,
            self.checkpoint_signer,
            self.retention,
            self.reserve,
            self.receipts,
            did=str(self.did),
        )

    def _make_trust(self) -> None:
        def withdraw(key: bytes) -> bool:
            return self.grant.withdraw_key(key)  # looked up late, since `grant` needs `trust`

        self.grant_store = GrantStore(
            self.database, me=self.me, network=self.network, reserve=self.reserve
        )
        self.grant_store.load()
        self.trust = TrustService(
            self.home.path,
            now_ms=wall_ms,
            stored_ms=self.tables.clock_high_ms(),
            network=lambda: self.network,
            withdraw=withdraw,
            pass_on=self.router.revoked,
            has_forked=partial(has_forked, self.database),
            me=self.me,
            grants=self.grant_store,
        )
        self.trust.reserve = self.reserve
        self.trust.precede(self._withdraw_of_removed)
        self.trust.precede(noting(self.audit))
        self.grant = GrantService(
            self.key,
            self.grant_store,
            self.trust,
            lambda: self.effects,
            self.audit,
            network=self.network,
            nonce=nonce,
            wall_ms=wall_ms,
        )
        self.work = WorkPermissions(self.did, self.trust, client_of=self.tables.sent.client_of)
        self.policy = PeerPolicy(
            self.specs,
            journals=self.config.journals,
            me=self.me,
            trust=self.trust,
        )

    def _make_engines(self) -> None:
        keys = (self.key, *self.agent_keys.values())
        self.authors = authors = {key.public_key: self._author(key) for key in keys}
        epoch = nonce()
        with self.database.transaction():
            journals = JournalEngine(
                JournalTables(self.database, network=self.network),
                me=self.me,
                network=self.network,
                run=epoch,
                policy=self.policy,
                authors=authors.get,
                random=secrets.SystemRandom(),
                now=now(),
            )
        tasks = TaskEngine(
            store=self.tables,
            author=authors[self.me],
            policy=self.policy,
            random=self._random,
            observer=self.receipts,
            settled_ms=settled_ms,
        )
        self.mesh = SyncEngine(
            me=self.me,
            network=self.network,
            epoch=epoch,
            database=self.database,
            tasks=tasks,
            journals=journals,
            output=self.router,
            clock=now,
        )

    def _make_links(self) -> None:
        self.addresses = AddressBook()
        self.links = Links(
            key=self.key,
            network=self.network,
            addresses=self.addresses,
            transports=[TcpTransport],
            is_trusted=self.trust.is_trusted,
            timestamps=HandshakeTimestamps(self.database, clock_us=lambda: time.time_ns() // 1_000),
            sink=self.router,
            wall_ms=wall_ms,
            random=self._random,
            is_useful=self._is_useful,
            sponsor_of=self.trust.sponsor_of,
            passes_on=self.config.mesh.relay,
            slept_s=slept_s,
            grants=self.grant,
        )
        self.effects = TrustEffects(
            me=self.me,
            mesh=self.mesh,
            links=self.links,
            addresses=self.addresses,
            trust=self.trust,
            settled_ms=settled_ms,
        )
        self.revocations = Revocations(
            self.database,
            self.trust,
            tell=self.router.send,
            linked=self.router.is_linked,
            is_author=self.view.is_author,
        )

    def _make_journals(self) -> None:
        embedder = embedder_of(self.config.section(EmbeddingsConfig).model_path)
        self.journal_search = JournalSearch(
            self.database, SearchIndex.at(self.home.cache_path, embedder)
        )
        self.journal = JournalService(
            self.database,
            self.journal_search,
            self.config.journals,
            network=self.network,
            clock=now,
            name_of=self._author_name,
            mesh=self.mesh,
            trust=self.trust,
            agents=self.specs,
        )
        self.maintenance = Maintenance(
            self.database,
            self.mesh,
            self.journal_search,
            self.specs.values(),
            key=self.key,
            agent_keys=self.agent_keys,
            network=self.network,
            nonce=nonce,
            wall_ms=wall_ms,
        )
        self.clock_steps = ClockSteps(
            stored_ms=self.tables.clock_high_ms(),
            warnings=self.warnings,
            on_step=self.maintenance.attest_anew,
        )

    def _make_capabilities(self) -> None:
        """Construct the services behind the capabilities of agents."""
        self.approvals = ApprovalService(
            self.database,
            self.audit,
            self.config.approval,
            key=self.key,
            network=self.network,
            is_trusted=self.trust.has_entry,
            send=self.router.send,
            clock=now,
            stored_ms=self.tables.clock_high_ms(),
            settled_ms=settled_ms,
            nonce=nonce,
            draw=secrets.token_bytes,
            name_of=self.name_of,
            key_of=self.trust.find,
            client_of=self.tables.sent.client_of,
            rules=RuleFile(Path(self.config.source or self.home.config_path)),
        )
        self.fetcher = Fetcher(self.secrets.broker)
        self.tracer = Tracer()
        self.databases = Databases(
            self.home.databases_path,
            self.zygote,
            durability=self.config.mesh.durability,
            refusal=self.refusal,
            on_trouble=self._note_database,
        )

    def _make_features(self) -> None:
        """Let the features construct their services that need no more than a `NodeContext`."""
        self.running = self.tables.running
        self.agent_log = AgentLog()
        self.context = NodeContext(
            home=self.home,
            config=self.config,
            key=self.key,
            author=self.authors[self.me],
            agents=self.specs,
            agent_keys=self.agent_keys,
            database=self.database,
            reserve=self.reserve,
            audit=self.audit,
            mesh=self.mesh,
            trust=self.trust,
            router=self.router,
            links=self.links,
            addresses=self.addresses,
            reached_at=self._reached_at,
            tasks=self.tables,
            running=self.running,
            passed_ms=self.passed_ms,
            secrets=self.secrets.broker,
            cleaned=self.known.cleaned,
            cleaned_for_others=self.known.cleaned_for_others,
            status=lambda: self.node.status(),  # noqa: PLW0108 - constructed later
            find_agent=lambda name: self.task.find(name),  # noqa: PLW0108 - constructed later
            may_share=self._may_share,
            waiting=self._waiting_questions,
            wait_changed=self.router.wait_changed,
            http=self.fetcher,
            ports=self._ports(),
        )
        for name in FEATURES:
            if has(name, "service") and hasattr(service := load(name, "service"), "build"):
                setattr(self, name, service.build(self.context))

    def _make_agents(self) -> None:
        self.boundary = Boundary(
            self.context.ports,
            me=str(self.did),
            resolve=self._did_of_petname,
            wall_ms=wall_ms,
            settled_ms=settled_ms,
            random_bytes=secrets.token_bytes,
            risks=self.config.risks,
            did_of=lambda name: str(self._agent_key(name).did),
            hidden=[str(self.home.path)],
        )
        cache_key = hashlib.blake2b(CACHE_KEY, key=self.key.seed, digest_size=32).digest()
        shared = shared_cache(os.environ)
        compiler = Compiler(
            self.zygote, directory=self.home.cache_path / "aot", key=cache_key, shared=shared
        )
        self.native = NativeRuntime(
            microvms=MicrovmHost(shared, allow_emulation=self.config.sandbox.allow_emulation),
            lines=self.agent_log,
            hidden=[str(self.home.path)],
            routes=lambda: self.context.model_routes,
        )
        self.supervisor = Supervisor(
            self.config.agents,
            boundary=self.boundary,
            runtime=TieredRuntime(WasmRuntime(self.zygote, compiler), self.native),
            refusal=self.refusal,
        )
        self.policy.places = self.supervisor.places
        self.agents = AgentService(
            self.specs,
            self.components,
            self.supervisor,
            self.agent_log,
            did_of=lambda name: self.agent_keys[name].did,
            audit=self.audit,
            unfinished=self.tables.received.unfinished,
            on_stop=self._agent_stopped,
            schedules=self.context.schedules,
            configured=ConfiguredAgents(lambda: self.config, self.home).find,
            run_agent=self._run_agent,
            cleaned=self.known.cleaned,
        )
        self.traces = Recordings(
            self.database, are_kept=self.config.telemetry.traces, has_secret=self.known.is_in
        )
        self.attempts = Attempts(
            self.mesh,
            self.supervisor,
            self.databases,
            self.traces,
            self.running,
            clock=now,
            secrets=self.known,
            commit=self.router.commit,
            tracer=self.tracer,
        )

    def _ports(self) -> Ports:
        """Return what agents can reach; features add the ports that they implement."""
        return Ports(
            memory=CallLog(self.mesh, self.running),
            tasks=TaskAdapter(
                self.mesh,
                self.tables,
                self.router,
                now,
                DeadlockCheck(self._workers_of),
                scope_of=self.work.scope_of,
                tracer=self.tracer,
            ),
            journals=JournalAdapter(self.mesh, self.journal_search, self.agent_keys, now),
            audit=self.audit,
            log=self.agent_log,
            modules=self.components,
            approvals=self.approvals.local,
            http=self.fetcher,
            secrets=self.secrets.broker,
            bounds=self.work,
            databases=self.databases,
            tracer=self.tracer,
        )

    def _make_task_service(self) -> None:
        self.task = TaskService(
            self.database,
            self.mesh,
            self.supervisor,
            self.running,
            self.traces,
            trust=self.trust,
            did=self.did,
            agents=self.specs,
            operators=lambda: self.config.approval.operators,
            questions=self.approvals.local.table.open_of_task,
            links=self.links.links,
            entries=self._entries_of,
            blobs=self.context.ports.blobs,
            wait_changed=self.router.wait_changed,
            commit=self.router.commit,
            name_of=self.name_of,
            clock=now,
            tracer=self.tracer,
        )

    def _make_node_service(self, host: HostReport, stopping: Callable[[], None]) -> None:
        peers = Peers(
            self.links,
            self.addresses,
            self.trust,
            self.mesh,
            clock=now,
            name_of=self.name_of,
            looks_around=self.context.looks_around,
        )
        self.node = NodeService(
            self.home,
            self.did,
            self.config,
            isolation={
                "level": host.level,
                "minimum": self.config.sandbox.minimum,
                "why": self.refusal or host.why,
            },
            database=self.database,
            mesh=self.mesh,
            peers=peers,
            supervisor=self.supervisor,
            databases=self.databases,
            running=self.running,
            agents=self.agents.all,
            journals=self.journal.listed,
            approvals_waiting=self.approvals.views.waiting,
            refusals=self.router.refusals,
            warnings=self._warnings,
            reload=ConfigReload(
                self._read_config,
                self._running_config,
                self.check_peers,
                self._change_config,
                self.audit,
            ),
            started=self.started,
            clock=now,
            stopping=stopping,
        )

    async def _run_agent(self, spec: AgentSpec) -> None:
        """Run an agent that is new or has other rights, while the node runs."""
        async with self._adding:
            if not self.zygote.is_running:  # no agent was configured
                await self._start_zygote()
            if spec.name not in self.agent_keys:
                key = self._agent_key(spec.name)
                self.agent_keys[spec.name] = key
                self.authors[key.public_key] = self._author(key)
            self.specs[spec.name] = spec
            await self.supervisor.add(spec)
            self.mesh.tell_tasks(AgentReady(spec.name))
            self.maintenance.attest_anew()

    # --- a changed configuration ------------------------------------------------------------------

    def check_peers(self, config: Config) -> None:
        """Raise Denied if a configured peer was never trusted: connecting never adds trust."""
        for wanted in config.mesh.peers:
            key = wanted.peer.public_key
            # A peer that revokes its key, or a wrong clock, must not keep this node from starting.
            if self.trust.lookup(key) is None and not self.trust.store.is_on_file(key):
                hint = f"akshi-node trust add {wanted.peer}"
                raise Denied(f"not trusted: {wanted.peer}", hint=hint)

    def take_addresses(self, config: Config) -> None:
        """Use the addresses of the peers in `config`, and no more those of the one in force."""
        for before in self.config.mesh.peers:
            self.addresses.suggest(before.peer.public_key, None, source="configuration")
        for wanted in config.mesh.peers:
            if wanted.address is not None:
                key = wanted.peer.public_key
                self.addresses.suggest(key, wanted.address, source="configuration")

    def _running_config(self) -> Config:
        """Return the configuration in force; `agents reload` may have changed an agent."""
        return replace(self.config, agents=self.agents.of_file())

    async def _change_config(self, config: Config) -> None:
        """Give each service its part of another configuration.

        Until the new agents start, nothing here waits: no task meets a half of it.
        """
        self.take_addresses(config)
        self.config = self.node.config = config
        self.known.change(config.secrets)
        self.secrets.sources = config.secrets
        for use in self.context.followers:
            use(config)
        self.approvals.change(config.approval)
        self.retention.days = config.identity.audit_retention_days
        self.links.pass_on(allowed=config.mesh.relay)
        self.journal.journals = config.journals
        self.policy.share(config.journals)
        self.effects.journals_changed()
        if config.risks.items() != self.boundary.risks.items():
            self.boundary.risks = config.risks
        await self.agents.change(config.agents)
        for use in self.context.late_followers:
            use(config)

    # --- questions of one service to another ------------------------------------------------------

    def name_of(self, public_key: bytes) -> str:
        """Return the name of a node for people: `self`, its petname, or its DID."""
        return "self" if public_key == self.me else self.trust.store.name_of(public_key)

    async def _waiting_questions(self) -> AsyncGenerator[Waiting]:
        async with aclosing(self.approvals.watch(None)) as changes:
            async for change in changes:
                asked = change.question
                is_open = asked["state"] == "pending" and asked["answer"] is None
                yield Waiting(asked["id"], asked["agent"], asked["name"], asked["summary"], is_open)

    def _workers_of(self, agent: str) -> int:
        return self.specs[agent].workers if agent in self.specs else 0

    def _agent_stopped(self, name: str) -> None:
        for tell in self.context.agent_stopped:
            tell(name)

    def _author_name(self, public_key: bytes) -> str:
        """Return the name of a node, or of an agent here, whose key may not be attested yet."""
        for name, key in self.agent_keys.items():
            if key.public_key == public_key:
                return f"self/{name}"
        return self.name_of(public_key)

    def _did_of_petname(self, petname: str) -> str | None:
        trusted = self.trust.store.by_petname(petname)
        return str(trusted.did) if trusted else None

    def _other_node(self, who: str) -> bytes | None:
        """Return the key of the peer with the name or DID `who`, or None for this node."""
        peer = self.trust.find(who)
        return None if peer == self.me else peer

    def _may_share(self, journal: str) -> bool:
        """Return whether a node that is joined may share `journal` at once.

        If it is private, its owner decides that with `journal share`.
        """
        scope = next((one.scope for one in self.config.journals if one.name == journal), None)
        return scope == "mesh" or (scope is None and not self.journal.why_private(journal))

    def _author(self, key: SigningKey) -> Author:
        return Author(key, network=self.network, nonce=nonce)

    def _agent_key(self, name: str) -> SigningKey:
        return self.key.derive_agent(name, AGENT_GENERATION)

    def _reached_at(self) -> tuple[Address, ...]:
        """Return the addresses at which other nodes may reach this one."""
        return reached_at(self.node.bound) if self.node.bound else ()

    def _is_useful(self, peer: bytes) -> bool:
        """Return whether `peer` has any right here, or ever got a task from this node."""
        trusted = self.trust.lookup(peer)
        return bool(trusted and trusted.rights) or self.tables.peer(peer).sent > 0

    def _note_database(self, agent: str, why: str) -> None:
        self.audit.note_past(
            AuditEvent.AGENT, subject=agent, code="database", detail=why, agent=agent
        )

    async def _entries_of(self, nonce: bytes) -> list[dict[str, object]]:
        places = await self.journal_search.places(nonce)
        return self.view.why(places, now_ms=now().wall_ms)

    def _warnings(self) -> Iterator[str]:
        yield from map(str, self.config.notes)
        yield from self.warnings
        yield from self.secrets.warnings()
        for wanted in self.config.mesh.peers:
            if self.trust.lookup(wanted.peer.public_key) is None:
                yield f"a configured peer is not trusted any more: {wanted.peer}"
        for warnings in self.context.warnings:
            yield from warnings()
        if trouble := self.router.trouble:
            yield f"{trouble} ({trouble.hint})"
