"""Assemble a running node from its engine, links and features.

Each feature constructs its own service (see `context/node_context.py`). This module wires the core
features together, so it is the only one that imports several of them. If two features need each
other, the first receives a callback that looks up the second later.
"""

import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from random import Random
from typing import Any

from akshi_mesh.api.operation import OWNER, Operation
from akshi_mesh.api.shapes import NodeStatus
from akshi_mesh.config.model import Config
from akshi_mesh.context.absent_service import AbsentService
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.context.node_context import NodeContext, Run
from akshi_mesh.feature import FEATURES, HAS_ASSISTANT, defines, each, is_absent, load
from akshi_mesh.features.agents.labels import port as labels
from akshi_mesh.features.agents.running import events, on_cancel, removed
from akshi_mesh.features.agents.running.host import AgentHost
from akshi_mesh.features.approvals import service as approvals
from akshi_mesh.features.audit import service as audit
from akshi_mesh.features.consumers.wiring import add_consumers
from akshi_mesh.features.grant import service as grant
from akshi_mesh.features.journal import wiring as journal
from akshi_mesh.features.journal.config import QuotaConfig
from akshi_mesh.features.journal.keepers import KeeperPolicy
from akshi_mesh.features.journal.service import JournalService
from akshi_mesh.features.node.service import NodeService
from akshi_mesh.features.peers.metered import follow_metered
from akshi_mesh.features.secrets import service as secret
from akshi_mesh.features.secrets.known import KnownSecrets
from akshi_mesh.features.task import service as task
from akshi_mesh.features.task.config import TasksConfig
from akshi_mesh.features.trust import on_hold
from akshi_mesh.features.trust import service as trust
from akshi_mesh.features.trust.effects import TrustEffects, build_effects
from akshi_mesh.features.trust.peer_policy import PeerPolicy
from akshi_mesh.features.trust.permissions import WorkPermissions
from akshi_mesh.http.fetcher import Fetcher
from akshi_mesh.maintenance import Maintenance, watch_clock
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import (
    boot_id,
    now,
    now_with_sleep,
    settled_ms,
    slept_s,
    wall_ms,
)
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.authenticator import HandshakeTimestamps
from akshi_mesh.transport.dialer import load_transports
from akshi_mesh.transport.interfaces import reached_at
from akshi_mesh.transport.links import Links
from identity.keys import SigningKey
from sandbox.runtimes.scan import HostReport
from sandbox.runtimes.wasm.zygote import Zygote
from sync.clock import Boot
from sync.engine import SyncEngine
from sync.journal.engine import JournalEngine
from sync.journal.store import JournalStore
from sync.storage.database import Database
from sync.tasks.engine import TaskEngine
from sync.tasks.events import TaskLimits, TaskObserver

# These features take each other's services as arguments. All others are built from the node alone.
_WIRED_BY_HAND = frozenset(
    {"agents", "approvals", "audit", "grant", "journal", "node", "secrets", "task", "trust"}
)


class NodeServices(NodeContext):
    """The services of a running node. The caller holds the home's lock, and has created `TABLES`.

    `read_config` rereads the configuration file, and blocks. `refusal` is the reason why no agent
    may start here, if any. `start_zygote` starts `zygote` unless it is running. `stopping` arms the
    shutdown watchdog, which ends the process after the given number of seconds even if the event
    loop hangs.
    """

    trust: trust.TrustService
    journal: JournalService
    task: task.TaskService

    def __init__(
        self,
        hooks: HomeHooks,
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
        stopping: Callable[[float], None],
    ) -> None:
        super().__init__(hooks, home, config, database, key)
        self.read_config = read_config
        self._random = Random(secrets.randbits(128))  # noqa: S311 - no secret depends on it
        self._services: dict[str, Any] = {}  # by feature
        self._build_mesh(known)
        self._build_agents(known, zygote, start_zygote, refusal)
        gateways = {"client": [_load_client_gateway], "dashboard": [_load_dashboard_gateway]}
        for name in FEATURES:
            if is_absent(name):
                self._services[name] = AbsentService()
            elif name not in _WIRED_BY_HAND and defines(name, "service"):
                self._services[name] = load(name, "service").build(self, *gateways.get(name, ()))
        add_consumers(self, self._services["schedule"])
        if HAS_ASSISTANT:
            from akshi_mesh.assistant.ports import fill_ports

            fill_ports(self, self._services["schedule"])
        self.task = self._services["task"] = task.build(
            self,
            self.supervisor,
            self._agent_host.recordings,
            questions=self._approvals.local.table.open_of_task,
            is_queued=self._approvals.local.queue.has_task,
            operators=self._approvals.operators.all,
            entries=self.journal.why,
        )
        task.report_waits(self, self.supervisor, self._approvals.local.asking)
        self.node = self._services["node"] = NodeService(
            self,
            self._agent_host.service,
            self.supervisor,
            self._agent_host.databases,
            isolation={
                "level": host.level,
                "minimum": config.sandbox.minimum,
                "why": refusal or host.why,
            },
            tasks_awaiting_worker=self._agent_host.attempts.tasks_awaiting_worker,
            journals=self.journal.listed,
            approvals_waiting=self._approvals.views.waiting,
            read_config=read_config,
            check_config=self.effects.check_peers,
            stopping=stopping,
        )

    def connect(self) -> list[Run]:
        """Wire up the services' callbacks, and return their `run` functions in start order."""
        self.router.connect(self.mesh, self.links, self._agent_host.attempts)
        self.router.observe_links(*self.observers)
        self.mesh.watch_transit(self.router.is_in_transit)
        self.mesh.request_flush.fill(self.flusher.request)
        self.flusher.on_flushed.fill(self.mesh.release_held)
        for start in self.starts:
            start()
        first = (self.flusher.run, self.erasure.run, self.router.window.run)
        return [*first, *self.early_runs, self.router.run, *self.runs]

    def operations(self) -> list[tuple[Operation[..., object], object]]:
        """Return every operation with the service that performs it."""
        return [
            (operation, self._services[operation.feature])
            for module in each("operations")
            for operation in module.operations
        ]

    async def call[**P, ResultT](
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        service = self._services[operation.feature]
        with self.erasure.operation() if operation.erases else nullcontext():
            result: ResultT = await operation.run(service, OWNER, operation.bind(*args, **kwargs))
        if operation.erases:
            await self.erasure.finish()
        return result

    def status(self) -> NodeStatus:
        return self.node.status()

    def find_agent(self, name: str) -> str | None:
        return self.task.find(name)

    def reached_at(self) -> tuple[Address, ...]:
        return reached_at(self.node.bound) if self.node.bound else ()

    def _build_mesh(self, known: KnownSecrets) -> None:
        """Construct the audit log, secret store, trust store, sync engine and peer connections."""
        self.cleaned = known.cleaned
        self.cleaned_for_others = known.cleaned_for_others
        self.all_secrets = lambda: known.search
        self.strong_secrets = known.matcher_for_untrusted_text
        self._audit, receipts = audit.build(self)
        self.audit = self._services["audit"] = self._audit
        vault = self._services["secrets"] = secret.build(self, known)
        self.secrets = vault.broker
        stored = grant.open_store(self, me=self.me)
        self.trust = self._services["trust"] = trust.build(
            self,
            stored,
            withdraw=lambda key: grants.withdraw_key(key),  # constructed next
        )
        grants: grant.GrantService = grant.build(self, stored, effects=lambda: self.effects)
        self._services["grant"] = grants
        self._policy = PeerPolicy(
            self.agents, journals=self.config.journals, me=self.me, trust=self.trust
        )
        self._policy.is_barred_device = lambda key: self.devices.is_barred(key)
        self._keepers = KeeperPolicy(self.trust, network=self.network)
        self.mesh = self._engine(receipts)
        self.links = Links(
            key=self.key,
            network=self.network,
            addresses=self.addresses,
            transports=load_transports(),
            is_trusted=self.trust.is_trusted,
            timestamps=HandshakeTimestamps(self.database, clock_us=lambda: time.time_ns() // 1_000),
            sink=self.router,
            wall_ms=wall_ms,
            random=self._random,
            is_useful=self._is_useful,
            sponsor_of=self.trust.sponsor_of,
            had_link=lambda peer: self.mesh.support.release_of(peer) is not None,
            passes_on=self.config.mesh.relay,
            slept_s=slept_s,
            grants=grants,
        )
        self.follow(lambda config: self.links.pass_on(allowed=config.mesh.relay))
        follow_metered(self, self._policy.may_sync)
        self.effects: TrustEffects = build_effects(self, self.trust, self._policy)
        self.trust.listen(lambda _before, _after: self.links.streams.recheck())
        self.follow(lambda _config: self.links.streams.recheck(), after_agents=True)

    def _build_agents(
        self,
        known: KnownSecrets,
        zygote: Zygote,
        start_zygote: Callable[[], Awaitable[object]],
        refusal: str | None,
    ) -> None:
        """Construct the agent host and the services that agents use, such as journals and HTTP."""
        self.journal = self._services["journal"] = journal.build(self, self._keepers)
        self._approvals = self._services["approvals"] = approvals.build(self)
        maintenance = Maintenance(self, self.journal.journal_search)
        watch_clock(self, on_step=maintenance.renew_attestations)
        self.http = Fetcher(self.secrets)
        self.early_runs.append(self.http.run)
        permissions = WorkPermissions(
            self.did,
            self.trust,
            client_of=self.tasks.sent.client_of,
            is_unrestricted=lambda key: self.devices.is_unrestricted(key),
        )
        self.permissions = permissions
        self._agent_host = AgentHost(
            self,
            zygote,
            start_zygote=start_zygote,
            refusal=refusal,
            secrets=known,
            permissions=permissions,
            search=self.journal.journal_search,
            approvals=self._approvals.local,
            record_past_event=self._audit.record_past_event,
            on_added=maintenance.attest_new,
        )
        self.ports = self._agent_host.ports
        on_cancel.attach(self)
        removed.attach(self)
        events.attach(self)
        self._agent_host.attempts.labels = labels.attach(self, self._policy.mesh_journals)
        self._services["agents"] = self._agent_host.service
        self.supervisor = self._agent_host.supervisor
        self.precompile = self._agent_host.precompile
        self._policy.task_slots = self._task_slots
        on_hold.attach(self, self.supervisor)

    def _task_slots(self, agent: str) -> int:
        return 0 if self.hold.delays(self.agents.get(agent)) else self.supervisor.task_slots(agent)

    def extended[ServiceT](self, kind: type[ServiceT]) -> ServiceT:
        (service,) = (service for service in self._services.values() if isinstance(service, kind))
        return service

    def _engine(self, observer: TaskObserver) -> SyncEngine:
        epoch = self.nonce()
        with self.database.transaction():
            journals = JournalEngine(
                JournalStore(self.database, network=self.network),
                me=self.me,
                network=self.network,
                run=epoch,
                policy=self._policy,
                authors=self.authors.get,
                random=secrets.SystemRandom(),
                now=now(),
                quota_mb=self.config.section(QuotaConfig).journal_mb,
                members=self._keepers,
            )
        tasks = TaskEngine(
            store=self.tasks,
            author=self.author,
            policy=self._policy,
            random=self._random,
            limits=TaskLimits(finished_kept_ms=self.config.section(TasksConfig).keep.age_ms),
            observer=observer,
            settled_ms=settled_ms,
            boot=Boot(boot_id(), now_with_sleep),
        )
        return SyncEngine(
            me=self.me,
            network=self.network,
            epoch=epoch,
            database=self.database,
            tasks=tasks,
            journals=journals,
            output=self.router,
            clock=now,
            clock_with_sleep=now_with_sleep,
        )

    def _is_useful(self, peer: bytes) -> bool:
        """Return whether `peer` has any permission here, or has ever been sent a task."""
        trusted = self.trust.lookup(peer)
        return bool(trusted and trusted.rights) or self.tasks.peer(peer).sent > 0


def _load_client_gateway() -> Callable[..., Awaitable[None]]:
    from akshi_mesh.gateways.clients import serve_clients

    return serve_clients


def _load_dashboard_gateway() -> Callable[..., Awaitable[None]]:
    from akshi_mesh.gateways.dashboard.server import serve_dashboard

    return serve_dashboard
