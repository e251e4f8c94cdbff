"""Let tasks outlive their signed expiry, through crashes, partitions and restores.

A day is shortened to `DAY_S`, so the faults last for two weeks and users take days to reply.
Receivers therefore delete rows while copies of their envelopes, and their parents, still exist.
"""

import json
from collections import Counter
from typing import Final

from sync.tasks.events import TaskLimits
from sync.tasks.states import DeliveryStatus, TaskState
from sync.tasks.views import TaskView
from testnet.world import stored
from testnet.world.faults import ALL_CRASHES, Plan
from testnet.world.oracle import Oracle, Work
from testnet.world.process import Process
from testnet.world.site import Site
from testnet.world.world import World

DAY_S: Final = 20
DAY_MS: Final = 1_000 * DAY_S
LIFE_MS: Final = 30 * DAY_MS


class LifetimeOracle(Oracle):
    """Also checks when tasks begin, and that none ends early without a cause."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.counts: Counter[str] = Counter()
        self._begun: set[bytes] = set()
        self._accepted: set[bytes] = set()  # tasks whose receipt arrived while they were open

    def changed(self, process: Process, task_id: bytes) -> None:
        super().changed(process, task_id)
        row = stored.sent(process.site, task_id).get(task_id)
        if row is not None and row.status is DeliveryStatus.ACKNOWLEDGED and not row.is_ended:
            self._accepted.add(task_id)

    def begun(self, site: Site, task_id: bytes, label: str) -> None:
        super().begun(site, task_id, label)
        # A task may reach its receiver at any time during its first day.
        age_ms = self._world.agenda.moment().wall_ms - stored.arrived_ms(site, task_id)
        if age_ms > DAY_MS:
            self.check(task_id in self._begun, f"{label} began after its signed expiry")
            self.counts["resumed_late"] += 1
        self._begun.add(task_id)

    def _check_outcome(self, work: Work, view: TaskView) -> None:
        assert view.ended_ms is not None, "the mesh has settled"
        age_ms = view.ended_ms - view.created_ms
        code = json.loads(view.result or "{}").get("metadata", {}).get("code")
        receiver = self._world.site_of(view.peer)
        self.counts["completed_late"] += view.state is TaskState.COMPLETED and age_ms > DAY_MS
        self.counts["unknown"] += code == "unknown"
        # A sender without a receipt gives up after a day. A loss can take the receipt away.
        may_give_up = view.id not in self._accepted or work.sender.losses > 0
        may_not_have_begun = (receiver.name, view.id) not in self._answers
        if code in ("expired", "timeout"):
            is_explained = age_ms >= LIFE_MS or may_give_up or may_not_have_begun
        elif code == "cancelled":
            is_explained = may_give_up
        elif code == "unknown":  # its row, or the only record of its result, was lost
            is_explained = work.sender.restores + receiver.restores > 0
        else:
            super()._check_outcome(work, view)
            return
        message = f"{work.order.job.label} ended after {age_ms / DAY_MS:.1f} days: {view.reason}"
        self.check(is_explained and (age_ms >= DAY_MS or code == "unknown"), message)


class LifetimeWorld(World):
    """A mesh whose tasks are marked. Odd seeds also lose power and restore backups.

    Attributes:
        counts: How many tasks resumed or completed after their signed expiry, or ended as unknown.
    """

    task_limits = TaskLimits(life_ms=DAY_MS, life_ms_max=LIFE_MS, result_grace_ms=5 * DAY_MS)
    reply_s_max = 4.0 * DAY_S

    def __init__(self, seed: int, *, nodes: int = 3) -> None:
        plan = Plan(
            "long lives",
            crash_kind=ALL_CRASHES if seed % 2 else ("crash",),
            questions=True,
            long_lived=True,
            notes=0,
            faults_s=14.0 * DAY_S,
        )
        super().__init__(seed, nodes=nodes, plan=plan)
        self.oracle = oracle = LifetimeOracle(self)
        self.counts = oracle.counts
