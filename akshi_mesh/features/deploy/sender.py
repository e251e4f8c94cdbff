"""Drive this node's deployments: persist each step, then resend its orders until they finish."""

import math
import shutil
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Final, NoReturn

import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.features.deploy.messages import DeployReport, OrderState, PackagePiece
from akshi_mesh.features.deploy.rollout import (
    AgentRelease,
    Changed,
    ReleaseState,
    Rollout,
    RolloutTag,
    RolloutTarget,
)
from akshi_mesh.features.deploy.store import RELEASES, TAGS, TARGETS, RecordTable
from akshi_mesh.features.deploy.transfer import PackageServer, Send, digest_of_file, make_folder
from akshi_mesh.process.containment import contained
from akshi_mesh.storage.audit_log import AuditLog
from identity.files import replacing
from identity.keys import Did
from sandbox.audit import AuditEvent
from sandbox.pacing.signal import Signal
from sync.storage.database import Database

AGAIN_S: Final = 10.0  # resend interval for an order in progress, in case a report was lost
WAITING_S: Final = 600.0  # resend interval for an order that awaits approval
SLOW_S: Final = 300.0  # after this, a canary no longer blocks the other nodes
INSTALLING_S: Final = 7_200.0  # extra time for a canary that is installing its libraries
PAUSE_S: Final = 0.05  # reports within this interval are handled together
DIALS_MAX: Final = 64  # offline nodes dialed at a time, in rotation
DIAL_TURN_S: Final = 30.0
REFRESH_S: Final = 2.0
Place = tuple[str, bytes]  # (agent name, node key)


@dataclass(eq=False, repr=False)
class DeploySender:
    """Deploys agents from this node to other nodes. Implements `LinkObserver`.

    Attributes:
        folder: the directory that stores the packages being deployed.
        need: asks for a connection to a node to be opened.
        is_gone: returns whether a node was revoked or is no longer trusted.
        dialled: the nodes with unfinished deployments, whose connections should stay open.
    """

    database: Database
    audit: AuditLog
    folder: Path
    _: KW_ONLY
    send: Send
    is_linked: Callable[[bytes], bool]
    need: Callable[[bytes], None]
    now_ms: Callable[[], int]
    is_gone: Callable[[bytes], bool] = lambda _peer: False

    def __post_init__(self) -> None:
        self._releases = RecordTable(self.database, RELEASES, AgentRelease)
        self._targets = RecordTable(self.database, TARGETS, RolloutTarget)
        self._tags = RecordTable(self.database, TAGS, RolloutTag)
        self.rollouts: dict[str, Rollout] = {}
        records: Changed = [*self._releases, *self._targets, *self._tags]
        for record in records:
            self.rollouts[record.agent] = self._rollout_or_new(record.agent)
            self.rollouts[record.agent].apply([record])
        self.server = PackageServer(self.send, self._path_of)
        self.dialled: set[bytes] = set()
        self._repeat_at: dict[Place, float] = {}  # no entry means immediately
        self._slow_at: dict[Place, float] = {}
        self._unheard: list[set[Place]] = []  # reports that each `refresh` is waiting for
        self._noted: dict[Place, set[OrderState]] = {}  # states already audited for the order
        self._files = trio.Lock()
        self._changed = Signal()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Send deployment requests, and resend the unfinished ones. Runs until cancelled."""
        task_status.started()
        while True:
            self._changed.clear()
            pause_s = AGAIN_S
            with contained("deploy.delayed"):
                is_open = self._step()
                pause_s = AGAIN_S if is_open else math.inf
            with trio.move_on_after(pause_s):
                await self._changed.wait()
            await trio.sleep(PAUSE_S)

    # --- commands ---------------------------------------------------------------------------------

    async def deploy(
        self,
        agent: str,
        version: str,
        file: Path,
        names: dict[bytes, str],
        tags: Sequence[str] = (),
        *,
        is_native: bool = False,
    ) -> None:
        """Deploy the package `file` to the nodes in `names`, a {key: name} dict. Raises OSError.

        Nodes that get one of `tags` later also receive the package.
        """
        async with self._files:
            digest, size = await trio.to_thread.run_sync(self._keep, file)
            rollout = self._rollout_or_new(agent)
            new = AgentRelease(
                agent,
                rollout.next_number(),
                ReleaseState.TRYING,
                version,
                digest,
                size,
                is_native=is_native,
            )
            changed = rollout.deploy(new, names, now_ms=self.now_ms())
            changed += rollout.deploy_to_tags(new, tags)
            await self._command(rollout, changed, "deploy-started", version)

    async def include(self, tag: str, names: dict[bytes, str]) -> None:
        """Extend every deployment that targets `tag` to the tag's new members."""
        async with self._files:
            for rollout in list(self.rollouts.values()):
                if changed := rollout.include(tag, names, now_ms=self.now_ms()):
                    await self._command(rollout, changed, "deploy-started", f"as for @{tag},")

    async def remove(self, agent: str, names: dict[bytes, str], tags: Sequence[str] = ()) -> None:
        async with self._files:
            rollout = self._rollout_or_new(agent)
            new = AgentRelease(agent, rollout.next_number(), ReleaseState.PROVEN)
            changed = rollout.deploy(new, names, now_ms=self.now_ms())
            changed += rollout.deploy_to_tags(new, tags)
            await self._command(rollout, changed, "deploy-started", "removal")

    async def roll_back(self, agent: str, peers: Sequence[bytes], tags: Sequence[str] = ()) -> None:
        """Roll `agent` back to its previous release on `peers`.

        Raises BadRequest if none of those nodes and `tags` has an earlier release.
        """
        async with self._files:
            rollout = self.rollout(agent)
            known = [peer for peer in peers if peer in rollout.targets]
            changed = rollout.roll_back(known, now_ms=self.now_ms()) + rollout.roll_back_tags(tags)
            if not changed:
                raise BadRequest(
                    f"cannot roll back the selected nodes: no earlier version of {agent} was "
                    "deployed there",
                    hint=f"akshi-node deploy status {agent}",
                )
            await self._command(rollout, changed, "deploy-started", "rollback")

    async def forget(self, agent: str, peers: Sequence[bytes], tags: Sequence[str] = ()) -> None:
        """Stop managing `agent` on `peers`, leaving it installed there."""
        async with self._files:
            rollout = self.rollout(agent)
            is_all = not rollout.targets.keys() - set(peers)
            self._save(rollout, rollout.forget(peers, list(rollout.tags) if is_all else tags), ())
            with self.database.transaction(fsync=True):
                for peer in peers:
                    self._note(agent, "deploy-forgotten", "", peer)
                    self._targets.delete(peer + agent.encode())
            for peer in peers:
                rollout.targets.pop(peer, None)
            await self._tidy(rollout)

    async def refresh(self, agents: Sequence[str]) -> None:
        """Ask the nodes for the status of their deployments, and wait briefly for replies."""
        rollouts = [self.rollouts[agent] for agent in agents]
        unheard = {
            (rollout.agent, target.peer)
            for rollout in rollouts
            for target in rollout.remaining()
            if rollout.order_of(target)
        }
        for peer in [peer for _, peer in unheard if not self.is_linked(peer)][:DIALS_MAX]:
            self.need(peer)
        unasked = set(unheard)
        self._unheard.append(unheard)
        try:
            with trio.move_on_after(REFRESH_S):
                while unheard:
                    unasked -= {place for place in unasked if self._send_order(*place)}
                    await trio.sleep(PAUSE_S)
        finally:
            self._unheard = [other for other in self._unheard if other is not unheard]

    def rollout(self, agent: str) -> Rollout:
        """Return the deployment of an agent. Raises NotFound."""
        if agent not in self.rollouts:
            why = f"this node has not deployed {agent[:80]!r}"
            raise NotFound(why, hint="akshi-node deploy status")
        return self.rollouts[agent]

    def may_reach(self, peer: bytes, tags: Collection[str], agent: str) -> bool:
        """Return whether `agent` is on its way to `peer`, which has `tags`, or has just arrived."""
        rollout = self._rollout_or_new(agent)
        target = rollout.targets.get(peer)
        report = target.report if target else None
        is_usable = bool(report and report.state == OrderState.RUNNING and not report.is_closed)
        # The caller may have heard "no such agent" just before a report of the last AGAIN_S.
        is_recent = trio.current_time() < self._repeat_at.get((agent, peer), -math.inf)
        is_pending = rollout.is_pending(peer, tags)
        return (is_usable and is_recent) or is_pending

    def _rollout_or_new(self, agent: str) -> Rollout:
        return self.rollouts.get(agent) or Rollout(agent, is_gone=self.is_gone)

    async def _command(self, rollout: Rollout, changed: Changed, code: str, what: str) -> None:
        names = ", ".join(record.name for record in changed if isinstance(record, RolloutTarget))
        self._save(rollout, changed, [(code, f"{what} for {names}", b"")])
        self.rollouts[rollout.agent] = rollout
        self._changed.notify()
        await self._tidy(rollout)

    async def _tidy(self, rollout: Rollout) -> None:
        """Delete the agent releases that `rollout` no longer needs, and their package files."""
        unused = rollout.unused()
        with self.database.transaction():
            for release in unused:
                self._releases.delete(_key_of(release))
        for release in unused:
            del rollout.releases[release.number]
        if not rollout.targets:
            del self.rollouts[rollout.agent]
        kept = {r.digest.hex() for other in self.rollouts.values() for r in other.releases.values()}
        await trio.to_thread.run_sync(self._delete_others, kept)

    def _keep(self, file: Path) -> tuple[bytes, int]:
        make_folder(self.folder)
        digest = digest_of_file(file)
        with file.open("rb") as source, replacing(self.folder / digest.hex()) as kept:
            shutil.copyfileobj(source, kept)
            return digest, kept.tell()

    def _delete_others(self, kept: set[str]) -> None:
        with suppress(OSError):
            for path in self.folder.iterdir():
                if path.name not in kept:
                    path.unlink()

    # --- events -----------------------------------------------------------------------------------

    def take(self, peer: bytes, report: DeployReport) -> None:
        """Handle a peer's deployment status report.

        If it cannot be stored, the deployment request is resent later and the peer reports again.
        """
        rollout = self.rollouts.get(report.agent)
        place = (report.agent, peer)
        target = rollout.targets.get(peer) if rollout else None
        if rollout is None or target is None or target.serial != report.serial:
            return
        changed = rollout.reported(peer, report)
        noted = self._noted.setdefault(place, {target.state} if target.state else set())
        notes = []
        if report.state not in noted:
            notes.append((f"deploy-{report.state}", report.why or report.version, peer))
        # A second changed record is the release, which this failure has halted.
        if len(changed) > 1:
            notes.append(("deploy-halted", report.why, peer))
        with contained("deploy.delayed", agent=report.agent):
            if changed:
                self._save(rollout, changed, notes)
                self._changed.notify()
            noted.add(report.state)
            is_waiting = report.state == OrderState.WAITING
            self._repeat_at[place] = trio.current_time() + (WAITING_S if is_waiting else AGAIN_S)
            for unheard in self._unheard:
                unheard.discard(place)

    def link_up(self, peer: bytes) -> None:
        for agent, rollout in self.rollouts.items():
            if peer in rollout.targets:
                self._repeat_at.pop((agent, peer), None)
                self._changed.notify()

    def link_room(self, peer: bytes) -> None:
        self.server.link_room(peer)

    def link_down(self, peer: bytes) -> None:
        self.server.link_down(peer)
        self._changed.notify()  # a canary may have gone offline

    # --- steps ------------------------------------------------------------------------------------

    def _step(self) -> bool:
        """Advance all rollouts, and send the deployment requests that are due.

        Return True if a deployment is still unfinished on any node.
        """
        now_s = trio.current_time()
        awaited = list[bytes]()
        is_open = False
        for rollout in self.rollouts.values():
            self._advance(rollout, now_s)
            for target in rollout.remaining():
                peer = target.peer
                place = (rollout.agent, peer)
                lacks_order = rollout.due(target) != target.ordered
                if not lacks_order and target.is_finished:
                    continue
                is_open = True
                is_due = self._repeat_at.get(place, 0.0) <= now_s
                if not lacks_order and is_due and self._send_order(*place):
                    self._repeat_at[place] = now_s + AGAIN_S
                if lacks_order or is_due or target.state != OrderState.WAITING:
                    awaited.append(peer)
        absent = [peer for peer in dict.fromkeys(awaited) if not self.is_linked(peer)]
        first = int(now_s / DIAL_TURN_S) * DIALS_MAX % len(absent) if absent else 0
        turn = (absent[first:] + absent[:first])[:DIALS_MAX]
        self.dialled = {*turn, *filter(self.is_linked, awaited)}
        for peer in turn:
            self.need(peer)
        return is_open

    def _advance(self, rollout: Rollout, now_s: float) -> None:
        def is_slow(peer: bytes) -> bool:
            slow_at_s = self._slow_at.setdefault((rollout.agent, peer), now_s + SLOW_S)
            if rollout.wants_native(peer) and rollout.targets[peer].state == OrderState.INSTALLING:
                slow_at_s += INSTALLING_S
            return slow_at_s <= now_s

        while changed := rollout.step(is_there=self.is_linked, is_slow=is_slow):
            notes = []
            for record in changed:
                if isinstance(record, AgentRelease):
                    notes.append(("deploy-proven", record.version, b""))
                if not isinstance(record, RolloutTarget):
                    continue
                release = rollout.releases.get(record.ordered)
                what = "withdrawal" if release is None else release.version or "removal"
                notes.append(("deploy-ordered", what, record.peer))
                for facts in (self._repeat_at, self._slow_at, self._noted):
                    facts.pop((rollout.agent, record.peer), None)
            self._save(rollout, changed, notes)

    def _send_order(self, agent: str, peer: bytes) -> bool:
        rollout = self.rollouts.get(agent)
        target = rollout.targets.get(peer) if rollout else None
        order = rollout.order_of(target) if rollout and target else None
        return order is not None and self.is_linked(peer) and self.send(peer, order)

    def _path_of(self, peer: bytes, request: PackagePiece) -> Path | None:
        """Return the path of the package that `peer` wants to download.

        Return None unless an unfinished deployment to `peer` uses that package.
        """
        rollout = self.rollouts.get(request.agent)
        target = rollout.targets.get(peer) if rollout else None
        if rollout is None or target is None or target.is_finished:
            return None
        release = rollout.releases.get(target.ordered)
        is_ordered = release is not None and release.digest == request.digest
        return self.folder / request.digest.hex() if is_ordered else None

    def _save(
        self, rollout: Rollout, changed: Changed, notes: Sequence[tuple[str, str, bytes]]
    ) -> None:
        with self.database.transaction(fsync=bool(notes)):
            for code, detail, peer in notes:
                self._note(rollout.agent, code, detail, peer)
            for record in changed:
                if isinstance(record, AgentRelease):
                    self._releases.put(_key_of(record), record)
                elif isinstance(record, RolloutTarget):
                    self._targets.put(record.peer + record.agent.encode(), record)
                elif record.history:
                    self._tags.put(f"{record.agent}/{record.tag}".encode(), record)
                else:
                    self._tags.delete(f"{record.agent}/{record.tag}".encode())
        rollout.apply(changed)

    def _note(self, agent: str, code: str, detail: str, peer: bytes) -> None:
        facts = [("to", str(Did(peer)))] if peer else []
        self.audit.note(
            AuditEvent.AGENT, subject=agent, code=code, detail=detail, agent=agent, facts=facts
        )


def _key_of(release: AgentRelease) -> bytes:
    return f"{release.agent}/{release.number}".encode()
