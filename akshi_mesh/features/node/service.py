"""The service behind the node operations: status, peer links, checks and shutdown."""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from importlib import metadata
from typing import Final, Literal, Protocol

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied, PeerSilent
from akshi_mesh.api.findings import report_of
from akshi_mesh.api.shapes import (
    AgentInfo,
    CheckReport,
    Done,
    Finding,
    HoldInfo,
    JournalInfo,
    NodeStatus,
    OwnMembership,
    PeerAdded,
    PeerInfo,
    SandboxInfo,
    TaskCounts,
)
from akshi_mesh.config.model import Config
from akshi_mesh.config.stale_rules import dids_by_name
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.node.comparing import PeerComparison
from akshi_mesh.features.node.disk import DiskUse, check_presence
from akshi_mesh.features.node.fsck import REPAIR, check_databases, check_entry_files, find_in_store
from akshi_mesh.features.node.operations import MachineReport
from akshi_mesh.features.node.peer_state import condition_of, explain
from akshi_mesh.features.node.reload import ConfigReload
from akshi_mesh.features.node.shutdown import NodeShutdown
from akshi_mesh.process.crash import crash_warnings, last_crash
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.process.logs import dropped_lines
from akshi_mesh.process.loop_monitor import HeldTurns
from akshi_mesh.process.machine_clock import now
from akshi_mesh.process.restart import Restart, manual_restart_hint
from akshi_mesh.storage.hold import CONFIRM, NO_LINKS, AccessKind
from akshi_mesh.transport.address import Address, PeerAddress
from akshi_mesh.transport.base import LinkCause, LinkInfo, LinkState
from akshi_mesh.transport.errors import (
    ELSEWHERE,
    LOCAL_NETWORK_PERMISSION,
    DialFailed,
    HostUnreachable,
    no_address,
)
from akshi_mesh.transport.limits import THROUGH
from identity.errors import AkshiError
from identity.keys import Did
from identity.trust import Trusted
from sandbox.agent_spec import AgentSpec
from sandbox.agents.databases import Databases
from sandbox.agents.supervisor import Supervisor
from sync.engine import SyncEngine
from sync.errors import StorageUnavailable, upgrade_hint
from sync.peer_clocks import CLOCK_HINT, clocks_differ
from sync.storage.migrations import protected_copy
from sync.support import RELEASE, release_refusal

_STATES: Final[dict[LinkState, Literal["linked", "dialling", "down"]]] = {
    "up": "linked",
    "dialling": "dialling",
    "waiting": "down",
}
FOUND_BY: Final[tuple[Literal["lan", "peers"], ...]] = ("lan", "peers")
REACH_S: Final = 15.0  # LAN discovery and mutual peers are queried every 10 s
HELD_SHOWN_MAX: Final = 20  # paused tasks that `status` lists individually
TABLES = ()
log = structlog.get_logger()
# Killing 20 processes takes milliseconds, and `stop` only waits 1 s for the response.
STOPPED_S = 0.5


class Peers:
    """Lists this node's peers with their connection state, and connects to them on request.

    A peer is any node that is trusted or currently connected.
    """

    def __init__(self, node: NodeContext) -> None:
        self._links = node.links
        self._addresses = node.addresses
        self._trust = node.trust
        self._mesh = node.mesh
        self._name_of = node.name_of
        self._node = node
        self._comparison = PeerComparison(node.mesh)

    def all(self) -> list[PeerInfo]:
        """Return all peers, ordered by name."""
        links = {link.peer: link for link in self._links.links()}
        known = {trusted.public_key for trusted in self._trust.store} | set(links)
        return [self._info(key, links.get(key)) for key in sorted(known, key=self._name_of)]

    async def compare(self) -> None:
        """Compare journals with the peers whose state is in doubt, and wait briefly."""
        await self._comparison.run()

    def own_membership(self) -> OwnMembership | None:
        fleets = self._trust.store.fleets
        own = self._trust.members.own if fleets else None
        if own is None or own.fleet not in fleets:
            return None
        name = fleets[own.fleet].name_of(own.name)
        fleet = str(Did(own.fleet))
        return {"name": name, "fleet": fleet, "tags": sorted(own.tags), "until_ms": own.until_ms}

    async def dial(self, peer: str) -> PeerAdded:
        """Connect to `peer` and stay connected.

        Returns once the link is up, and never grants trust.

        Raises:
            Denied: This node does not trust `peer`.
            BadRequest: The peer's address is unknown and cannot be discovered.
            PeerSilent: The first attempt failed. The node keeps retrying.
        """
        wanted = PeerAddress.parse(peer)
        key = wanted.peer.public_key
        if not self._trust.may_dial(key):
            raise Denied(f"not trusted: {wanted.peer}", hint=f"akshi-node trust add {wanted.peer}")
        if wanted.address is not None:
            self._addresses.suggest(key, wanted.address, source="operator")
        is_known = self._addresses.addresses(key, trio.current_time())
        if (
            not is_known
            and not self._node.discovery.can_find_peers()
            and not self._links.has_neighbours
        ):
            self._links.need(key)
            raise BadRequest(
                f"no known address for {wanted.peer}",
                hint=f"akshi-node --peer {wanted.peer}@HOST:PORT; {ELSEWHERE}",
            )
        why = f"no answer within {REACH_S:g} s"
        hint = "akshi-node peers"
        with trio.move_on_after(REACH_S):
            try:
                await self._links.reach(key)
            except DialFailed as failure:
                link = self._links.info(key)
                why = link.last_failure or str(failure)
                hint = link.hint or failure.hint or hint
            else:
                self._links.keep(key)
                info = next(known for known in self.all() if known["did"] == str(wanted.peer))
                return {"did": info["did"], "name": info["name"], "address": info["address"]}
        name = self._name_of(key)
        raise PeerSilent(f"no link to {name} yet (still retrying): {why}", hint=hint)

    def _stored_backlog(self, key: bytes) -> int | None:
        """Return None instead of 0, because delivery is stored only for this node's entries."""
        if self._links.is_linked(key) or not self._node.directory.last_seen_ms(key):
            return None
        engine = self._mesh.journals
        counts = engine.delivered.backlogs(key, self._node.journal.has_used_records)
        return sum(counts[name] for name in counts if engine.peers.may_sync(key, name)) or None

    def _info(self, key: bytes, link: LinkInfo | None) -> PeerInfo:
        trusted = self._trust.store.get(key)
        name = self._trust.name_of(key)
        trip_s = link.round_trip_s if link else None
        cause, why, hint = self._why_down(key, link)
        backlog = self._mesh.journals.peers.backlog(key)
        ended = self._mesh.journals.peers.ended(key)
        removal = self._node.journal.open_removal(key)
        files = self._node.files.with_peer(key)
        behind = (files and files["to_send"]) or backlog.entries
        address = self._address(key, link, trusted)
        sources = self._addresses.sources_of(key, address) if address else set()
        lacks = [feature.wire_name for feature in self._mesh.support.lacking(key)]
        is_outdated = bool(lacks) or cause == "release"
        return {
            "did": str(Did(key)),
            "name": None if name.startswith("did:") else name,
            "address": address,
            "address_from": next((by for by in FOUND_BY if sources and sources <= {by}), None),
            "state": _STATES[link.state] if link else "idle",
            "why": why,
            "hint": hint,
            "since_ms": now().wall_ms - int(link.since_s * 1000) if link else None,
            "via": self._via(link),
            "round_trip_ms": None if trip_s is None else round(trip_s * 1000, 1),
            "next_try_s": link.next_try_s if link else None,
            "dialled_by_us": bool(link and link.dialled_by_us),
            "bytes_in": link.bytes_received if link else 0,
            "bytes_out": link.bytes_sent if link else 0,
            "tasks": task_counts(self._mesh, key),
            # A key that may be stolen would otherwise offer the journals that it has just lost.
            "offers": [] if removal else self._node.journal.open_offers(key),
            "release": self._mesh.support.release_of(key),
            "lacks": lacks,
            "upgrade": upgrade_hint(self._name_of(key), RELEASE) if is_outdated else "",
            "clock_ahead_ms": self._mesh.clocks.ahead_ms(key),
            "device_role": self._node.devices.role_of(key),
            "condition": condition_of(link, cause=cause, entries_behind=behind),
            "cause": cause,
            "remedy": (link.remedy if link and hint else None) or hint,
            "seen_ms": self._node.directory.last_seen_ms(key),
            "entries_behind": backlog.entries if backlog.compared_ms else self._stored_backlog(key),
            "compared_ms": backlog.compared_ms,
            "unaccepted": [journal for journal in backlog.unaccepted if journal not in ended],
            "ended": ended,
            "refused_journals": list(backlog.refused),
            "read_only_offers": self._node.journal.read_only_offers(key),
            "gaps": self._node.journal.gaps_with(key) + self._node.files.gaps_with(key),
            "comparison": self._comparison.result(key),
            "remarks": self._node.journal.remarks_on(key) + self._node.files.remarks_on(key),
            "files": files,
            "removal": removal,
        }

    def _via(self, link: LinkInfo | None) -> str | None:
        """Return the peer or broker that relays a link, or None if the link is direct."""
        if link is None or link.is_direct_over_iroh or not (link.address or "").startswith(THROUGH):
            return None
        return self._name_of(link.via) if link.via else (link.address or "").removeprefix(THROUGH)

    def _address(self, key: bytes, link: LinkInfo | None, trusted: Trusted | None) -> str | None:
        """Return the peer's address for display, or ``through NAME`` for a relayed link."""
        if link is not None and link.is_direct_over_iroh:
            return "direct (iroh)"
        if via := self._via(link):
            return f"{THROUGH}{via}"
        if link is not None and link.address and (link.dialled_by_us or not trusted):
            return link.address
        known = self._addresses.addresses(key, trio.current_time())
        if known:
            return str(known[0])
        return (trusted.address if trusted else None) or (link.address if link else None)

    def _why_down(self, key: bytes, link: LinkInfo | None) -> tuple[LinkCause, str, str]:
        """Return why a link is down or unhealthy, as (code, reason, hint). All may be empty."""
        is_up = link is not None and link.state == "up"
        if self._trust.store.is_suspended(key):
            why = "it is suspended, because a node above this one has removed it"
            return "suspended", why, "akshi-node status"
        is_on_file = self._trust.store.is_on_file(key)
        if not is_up and not (self._trust.is_trusted if is_on_file else self._trust.may_dial)(key):
            return "other", "the trust has expired", ""
        if not is_up and self._mesh.support.is_too_old(key):
            return (
                "release",
                self._why_too_old(key, link),
                upgrade_hint(self._name_of(key), RELEASE),
            )
        if self._node.hold.holds(AccessKind.PEERS):
            return "hold", NO_LINKS, CONFIRM
        if link is not None and link.last_failure:  # a live link can stall or share its key
            return link.cause or "other", link.last_failure, link.hint or ""
        if ahead_ms := self._mesh.clocks.ahead_ms(key):
            return "clock", clocks_differ(self._name_of(key), ahead_ms), CLOCK_HINT
        if is_up or self._links.brokers.urls or self._addresses.addresses(key, trio.current_time()):
            return "", "", ""
        failure = no_address(str(Did(self._mesh.me)))
        return "silent", str(failure), failure.hint or ""

    def _why_too_old(self, key: bytes, link: LinkInfo | None) -> str:
        """Name the peer's release, and any other failure, since it may have been upgraded."""
        release = self._mesh.support.release_of(key) or ""
        why = f"it last ran release {release}, which is too old to link with"
        failure = link.last_failure if link else None
        return why if failure in (None, release_refusal(release)) else f"{why}; {failure}"


def task_counts(mesh: SyncEngine, peer: bytes | None) -> TaskCounts:
    """Count the tasks sent to `peer` by status. With None, count those sent to any node."""
    ledger = mesh.tasks.views.ledger(peer)
    return {
        "sent": ledger.sent,
        "acknowledged": ledger.acknowledged,
        "queued": ledger.queued,
        "expired": ledger.expired,
        "refused": ledger.refused,
    }


class RunningAgents(Protocol):
    """The part of the agents service that `status` and `reload` need."""

    def all(self) -> list[AgentInfo]: ...

    def of_file(self) -> tuple[AgentSpec, ...]: ...

    async def change(self, agents: Sequence[AgentSpec]) -> None: ...


class NodeService:
    """Implements the node operations. Create it after all other features have been built.

    Attributes:
        turns: Statistics on event loop stalls.
        bound: The address that the node listens on, if any.
        ready_s: How long startup took.
        ending: Shuts down the node.
        new_start: Tracks whether the process restarts after the shutdown.
    """

    def __init__(
        self,
        node: NodeContext,
        agents: RunningAgents,
        supervisor: Supervisor,
        databases: Databases,
        *,
        isolation: SandboxInfo,
        tasks_awaiting_worker: Callable[[], list[bytes]],
        journals: Callable[[], list[JournalInfo]],
        approvals_waiting: Callable[[], int],
        read_config: Callable[[], Config],
        check_config: Callable[[Config], None],
        stopping: Callable[[float], None],
    ) -> None:
        self.did = node.did
        self.peers = Peers(node)
        self.reload = ConfigReload(
            read_config,
            self._in_force,
            check_config,
            self._apply,
            node.audit,
            lambda: dids_by_name(node.trust.store),
        )
        self.turns = HeldTurns()
        self.bound: Address | None = None
        self.ready_s = 0.0
        self.new_start = Restart()
        self._node = node
        self._home = node.home
        self._last_crash = last_crash(node.home)
        self._isolation = isolation
        self._disk = DiskUse(node.home, node.database)
        self._supervisor = supervisor
        self._databases = databases
        self._running = node.tasks.running
        self._not_begun = tasks_awaiting_worker  # stored as running, but not started by a worker
        self._agents = agents
        self._journals = journals
        self._approvals_waiting = approvals_waiting
        self._not_held = ""  # appended to the `stop` response if tasks could not be paused
        self.ending = NodeShutdown(
            supervisor,
            interrupt_tasks=lambda by_owner: self.interrupt_tasks(by_owner=by_owner),
            stopping=stopping,
            stopped_s=STOPPED_S,
        )
        self._examined: MachineReport | None = None
        self._version = metadata.version("akshi-mesh")  # reads and parses files
        node.links.hint_if_moved.fill(partial(_hint_if_moved, node))
        node.links.explain.fill(partial(explain, node))
        node.links.screen_for.fill(node.router.screen_connection)

    def _in_force(self) -> Config:
        # `agents reload` may have changed an agent.
        return replace(self._node.config, agents=self._agents.of_file())

    async def _apply(self, config: Config) -> None:
        """Switch every service to a new configuration.

        Once the listener has moved, nothing yields to the event loop until new agents start, so no
        task sees a partial update.
        """
        self.bound = await _move_listener(self._node, self.bound, config)
        self._node.use_config(config)
        await self._agents.change(config.agents)
        for use in self._node.late_followers:
            use(config)

    def status(self) -> NodeStatus:
        moment = now()
        up_s = moment.mono_s - self._node.started.mono_s
        kept = protected_copy(self._home.database_path)
        return {
            "did": str(self.did),
            "member": self.peers.own_membership(),
            "version": self._version,
            "pid": os.getpid(),
            "home": str(self._home.path),
            "network": self._node.config.mesh.network,
            "listen": str(self.bound) if self.bound else None,
            "durability": self._node.config.mesh.durability,
            # Stays correct if the clock was changed.
            "started_ms": moment.wall_ms - round(up_s * 1_000),
            "up_s": up_s,
            "start_to_ready_s": self.ready_s,
            "sandbox": self._isolation,
            "peers": self.peers.all(),
            "agents": self._agents.all(),
            "journals": self._journals(),
            # Totals over this node and all peers, former ones included.
            "tasks": task_counts(self._node.mesh, None),
            "refusals": dict(self._node.router.refusals),
            "loop": self.turns.info(),
            "disk": self._disk.info(),
            "log_lines_dropped": dropped_lines(),
            "approvals_waiting": self._approvals_waiting(),
            "tasks_held": len(self._running.waiting()),
            "unread_posts": self._node.posts.count_unread(),
            "schedules": self._node.schedule.count(),
            "last_crash": self._last_crash,
            "last_copy": self._node.backups.last_copy(),
            "pools": list(self._node.pool.infos()),
            "kept_database": str(kept) if kept else None,
            "former_peers": {
                str(Did(key)): label
                for key, label in self._node.trust.former_peers().items()
                if label
            },
            "hold": self._hold(),
            "warnings": list(self._warnings()),
        }

    def _hold(self) -> HoldInfo | None:
        hold = self._node.hold.current
        if hold is None:
            return None
        agents = [name for name, spec in self._node.agents.items() if self._node.hold.delays(spec)]
        return {"kinds": sorted(hold.kinds), "agents": agents, "why": hold.why, "hint": CONFIRM}

    async def measure_disk(self) -> None:
        """Refresh the disk usage that `status` reports."""
        await self._disk.measure()

    def _warnings(self) -> Iterator[str]:
        if hold := self._node.hold.current:
            yield hold.describe()
        yield from map(str, self._node.config.notes)
        for warnings in self._node.warnings:
            yield from warnings()
        if error := self._node.router.error:
            yield f"{error} ({error.hint})"
        yield from crash_warnings(self._last_crash)
        yield from self._disk.warnings()
        yield from (
            f"{finding['why']}: {finding['remedy']}" for finding in check_presence(self._home)
        )
        for agent, why in self._databases.errors().items():
            yield f"the database of agent {agent}: {why}: akshi-node fsck"
        yield from self.ending.warnings()
        held = self._running.waiting()
        if len(held) > 1:
            yield f"{len(held)} tasks are paused; to resume them: akshi-node task resume --all"
        for task_id in held[:HELD_SHOWN_MAX]:
            task = task_id.hex()[:8]
            yield (
                f"task {task} is paused: {self._running.why_held(task_id)}; to run it: "
                f"akshi-node task resume {task}; to drop it: akshi-node task cancel {task}"
            )

    async def stop(self) -> Done:
        """Kill all agents. The node exits once the response has been sent."""
        self.new_start.cancel()
        done = await self.ending.stop_immediately()
        return {"note": done["note"] + self._not_held}

    async def restart(self) -> Done:
        """Shut down gracefully, then restart.

        Raises:
            BadRequest, Denied: The restart would fail, so the node keeps running.
        """
        from akshi_mesh.features.node.network_checks import port_finding

        listen = (await self.reload.checked()).mesh.listen
        if listen is not None and listen.port != (self.bound and self.bound.port):
            found = await trio.to_thread.run_sync(port_finding, listen.host, listen.port)
            if not found["ok"]:
                raise Denied(f"could not restart: {found['why']}", hint="akshi-node config check")
        if why := self.new_start.refusal():
            remedy = manual_restart_hint(self._home, os.getpid())
            raise Denied(f"the node cannot restart itself: {why}", hint=remedy)
        if not self.ending.has_begun:  # `stop` and signals take precedence
            self.new_start.is_wanted = True
        return await self.ending.stop_gracefully()

    def under_way(self, agent: str | None) -> str:
        """Describe the in-flight calls that a shutdown would wait for.

        If `agent` is given, only that agent's calls are described.
        """
        return self._supervisor.acts.describe(agent)

    def interrupt_tasks(self, *, by_owner: bool) -> None:
        """Record that this shutdown is planned, so that running tasks do not count as crashed.

        With `by_owner`, the tasks also stay paused after the next start, until the owner resumes
        them.
        """
        try:
            with DiskReserve(self._home.reserve_path).urgent():
                self._running.interrupt(by_owner=by_owner, tasks_awaiting_worker=self._not_begun())
        except StorageUnavailable as error:  # the next start treats this shutdown as a crash
            log.error("store.trouble", why=str(error), hint=error.hint)
            self._not_held = f"; could not pause its tasks ({error.why}): start it with --hold"

    async def examine(self, *, again: bool) -> MachineReport:
        """Check the machine. Unless `again` is set, return the cached report if there is one."""
        if self._examined is not None and not again:
            return self._examined
        from akshi_mesh.features.node.machine_checks import examined

        check = partial(examined, self._home, self._node.config, at_ms=now().wall_ms)
        self._examined = report = await trio.to_thread.run_sync(check)
        return report

    async def fsck(self, *, hashes: bool = False) -> CheckReport:
        """Check the databases of the node and its agents.

        Raises:
            DatabaseDamaged: Part of the node's database is unreadable, so the node must stop.
        """
        findings = await trio.to_thread.run_sync(self._check_store)
        of_files, lost = await trio.to_thread.run_sync(
            check_entry_files, self._node.home_hooks, self._home, self._node.config, hashes
        )
        for name in lost:
            with self._node.database.transaction():
                self._node.mesh.journals.store.files.set_sponsor(name, None)
            await trio.lowlevel.checkpoint()
        findings += of_files
        findings += await check_databases(self._databases, self._home)
        return report_of([*check_presence(self._home), *findings])

    def _check_store(self) -> list[Finding]:
        with closing(self._node.database.reader()) as reader:
            findings = list(
                find_in_store(self._node.home_hooks, reader, network=self._node.config.mesh.network)
            )
        for finding in findings:
            if finding["remedy"] == REPAIR:
                finding["remedy"] = f"akshi-node stop, then: {REPAIR}"
        return findings


async def _move_listener(
    node: NodeContext, bound: Address | None, config: Config
) -> Address | None:
    """Apply a change of `[mesh] reachable`, and return the bound address. Raises Denied."""
    wanted = config.mesh.bind
    if bound is None or wanted is None or wanted == node.config.mesh.bind:
        return bound
    try:
        return await node.links.listener.move(replace(wanted, port=bound.port))
    except AkshiError as failure:
        why = f"could not reload, so nothing has changed: {failure}"
        raise Denied(why, hint=failure.hint or "") from failure


def _hint_if_moved(node: NodeContext, peer: bytes, failure: HostUnreachable) -> str | None:
    """Return a troubleshooting hint for a peer whose address no longer responds."""
    if node.trust.store.get(peer) is None:  # a fleet member, whose address comes from the fleet
        return failure.hint
    command = f"akshi-node trust add {node.name_of(peer)} --address HOST:PORT"
    ways = ["check that the other machine is on and that its firewall allows the port"]
    ways.append(f"if its address has changed: {command}")
    if failure.is_private:
        if sys.platform == "darwin":
            ways.append(LOCAL_NETWORK_PERMISSION)
        ways += [node.discovery.lan_hint(), ELSEWHERE]
    return "; ".join(filter(None, ways))
