"""Periodic maintenance: WAL checkpoints, agent attestations and clock monitoring.

Each job is short or runs in a thread, so it does not delay messages. `watch_clock` reports wall
clock jumps, and corrects the dates of tasks. Other code guards itself (see `sync/clock.py`).
"""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NoReturn

import structlog
import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.journal.search import JournalSearch
from akshi_mesh.process.machine_clock import CLOCK, now, now_with_sleep, wall_ms
from akshi_mesh.storage.clock_setbacks import note_jump
from identity.attestation import attest
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent
from sandbox.pacing.ticks import wait_tick
from sync.clock import DAY_MS, ClockStep, StepWatch
from sync.errors import StorageUnavailable
from sync.storage.database import WAL_BYTES_KEPT

log = structlog.get_logger()
TICK_S = 1.0
BUSY_TICK_S = 0.5  # used while the node is writing, to keep the WAL short
COMMITS_A_CHECKPOINT = 2_000  # about 8 MiB of WAL for small commits
INDEX_WITHIN_TICKS = 20  # a node that never idles updates the search index at least this often
ATTESTED_MS = 365 * DAY_MS  # peers accept an agent's entries this long after the last attestation
RENEW_AFTER_MS = 30 * DAY_MS  # so that attestations never expire on a node that is not restarted


class Maintenance:
    """A background service that checkpoints the database and certifies the agents' keys.

    The constructor registers it with the node.
    """

    def __init__(self, node: NodeContext, journal_search: JournalSearch) -> None:
        self._node = node
        self._journal_search = journal_search
        self._checkpoint_at = COMMITS_A_CHECKPOINT
        self._written = 0  # the number of written rows at the last tick
        self._is_idle = False
        self._growths = 0  # `MessageRouter.growths` when the indexer was last woken
        self._unindexed_ticks = 0  # the ticks with writes since then
        self._is_attested = False
        self._renew_at_ms = 0
        node.runs.append(self.run)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        task_status.started()
        while True:
            try:
                if not self._is_attested or wall_ms() >= self._renew_at_ms:
                    self._renew_at_ms = wall_ms() + RENEW_AFTER_MS
                    self._is_attested = True
                    await self._attest_agents()
                await wait_tick(TICK_S if self._is_idle else BUSY_TICK_S)
                await self._tick()
            except StorageUnavailable as error:
                self._is_attested = False
                log.error("store.trouble", why=str(error), hint=error.hint)
                await trio.sleep(10 * TICK_S)

    def renew_attestations(self) -> None:
        """Have the next maintenance run re-sign the certificates (attestations) of agents' keys.

        Call this if the current ones were signed while the clock was wrong.
        """
        self._is_attested = False

    async def attest_new(self, spec: AgentSpec) -> None:
        """Sign an attestation that a new agent's key belongs to this node.

        This does not wait for the next maintenance run, because the node may stop before then.
        """
        try:
            await self._attest(spec)
        except StorageUnavailable:  # the next tick tries again, and reports it
            self._is_attested = False

    async def _tick(self) -> None:
        database = self._node.database
        before = self._written
        self._written = database.written
        self._is_idle = is_idle = self._written == before
        self._wake_indexer()
        # Commits may be large, and a long reader may have held back the last checkpoint.
        if database.commits >= self._checkpoint_at or database.log_bytes > WAL_BYTES_KEPT:
            is_done = await trio.to_thread.run_sync(partial(database.checkpoint, is_idle=is_idle))
            self._checkpoint_at = database.commits + (COMMITS_A_CHECKPOINT if is_done else 1)

    def _wake_indexer(self) -> None:
        """Have new entries indexed now, and other changes, such as deletions, when the writes end.

        Each run of the indexer opens a connection and lists every log. A node that only runs tasks
        would otherwise do that at every tick.
        """
        if not self._is_idle:
            self._unindexed_ticks += 1
        if not self._unindexed_ticks:
            return
        growths = self._node.router.growths
        if self._is_idle or growths != self._growths or self._unindexed_ticks >= INDEX_WITHIN_TICKS:
            self._growths = growths
            self._unindexed_ticks = 0
            self._journal_search.wake()

    async def _attest_agents(self) -> None:
        for spec in tuple(self._node.agents.values()):
            await self._attest(spec)

    async def _attest(self, spec: AgentSpec) -> None:
        """Certify that an agent's key belongs to this node, so peers accept its journal entries."""
        node = self._node
        try:
            cid = await trio.to_thread.run_sync(partial(file_cid, spec))
        except (OSError, InvalidAgent) as failure:
            log.warning("agent.unread", agent=spec.name, why=str(failure))
            return
        key = node.agent_keys[spec.name]
        now_ms = wall_ms()
        data = attest(
            node.key,
            key,
            name=spec.name,
            wasm_cid=cid,
            capabilities=[str(capability) for capability in spec.capabilities],
            network=node.network,
            nonce=node.nonce(),
            issued_ms=now_ms,
            until_ms=now_ms + ATTESTED_MS,
        )
        with node.mesh.transaction():
            node.mesh.journals.introduce(key.public_key, node=node.me, attestation=data)


class ClockSteps:
    """Detects jumps of the wall clock, reports each one, and calls `on_step`.

    `stored_ms` is the latest wall-clock time that the node saved before this start.
    """

    def __init__(self, *, stored_ms: int, on_step: Callable[[ClockStep], None]) -> None:
        self._since = now_with_sleep()  # the start, or the latest jump
        self._watch = StepWatch(self._since, stored_ms=stored_ms)
        self._on_step = on_step
        self.warnings: list[str] = []  # at most one

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Check the clock once a second until cancelled."""
        task_status.started()
        if CLOCK.is_impossible:
            self.warnings = ["the clock of this machine is wrong; set it: timedatectl set-ntp true"]
            log.warning("clock.impossible", hint="timedatectl set-ntp true")
        if by_ms := self._watch.step_ms(self._since):
            # Nothing shows yet whether the clock is wrong now, or was wrong before.
            why = f"the clock is {_duration(-by_ms // 1_000)} earlier than when the node last ran"
            log.warning("clock.stepped", by_s=by_ms // 1_000, why=why)
            self.warnings = [f"{why}; if the date is wrong, set it: timedatectl set-ntp true"]
        while True:
            moment = now_with_sleep()
            by_ms = self._watch.step_ms(moment)
            if by_ms:
                at = time.strftime("%Y-%m-%d %H:%M")
                way = "ahead" if by_ms < 0 else "behind"
                why = f"the clock was {_duration(abs(by_ms) // 1_000)} {way} until {at}"
                log.warning("clock.stepped", by_s=by_ms // 1_000, why=why)
                check = "; check the expiry times of trust granted earlier: akshi-node trust list"
                self.warnings = [why + check if by_ms < 0 else why]
                last_ms = moment.wall_ms - by_ms
                self._on_step(ClockStep(by_ms, self._since.wall_ms, last_ms, was_behind=False))
                self._since = moment
            await wait_tick()


def watch_clock(node: NodeContext, *, on_step: Callable[[], None]) -> None:
    """Register a service that warns about wall clock jumps and calls `on_step` after each."""

    def stepped(step: ClockStep) -> None:
        mesh = node.mesh
        mesh.clock_stepped()
        try:
            with mesh.transaction():
                step = note_jump(node.database, step.last_ms, step.last_ms + step.by_ms) or step
                mesh.after_commit(mesh.tasks.clock_stepped(step, mesh.clocks.agrees, now()))
        except StorageUnavailable as error:
            log.error("store.trouble", why=str(error), hint=error.hint)
        on_step()

    # A jump since the last run may have been downtime, so no task fails because of it.
    with suppress(StorageUnavailable), node.database.transaction():
        if correction := note_jump(node.database, node.last_run_ms, wall_ms()):
            node.tasks.redate(correction)
    steps = ClockSteps(stored_ms=node.last_run_ms, on_step=stepped)
    node.runs.append(steps.run)
    node.warnings.insert(0, lambda: steps.warnings)  # a wrong clock explains other warnings


def _duration(seconds: int) -> str:
    """Format a duration in days (from 2 days up), hours (from 2 hours up) or minutes."""
    for name, size in (("days", 86_400), ("hours", 3_600)):
        if seconds >= 2 * size:
            return f"{round(seconds / size)} {name}"
    return f"{round(seconds / 60)} minutes"
