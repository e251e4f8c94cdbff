"""Check what a cancellation and a pause promise, by the requests that reach the outside."""

import json
from collections import Counter
from typing import TYPE_CHECKING

from sandbox.capabilities.http_fetch import FetchRequest
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView
from testnet.world import stored
from testnet.world.cleanups.attempt import BUG, UNDO, undo_job
from testnet.world.guest import STUB
from testnet.world.oracle import Oracle, Work
from testnet.world.site import Site, TaskRequest

if TYPE_CHECKING:
    from testnet.world.process import Process
    from testnet.world.world import World


class CleanupOracle(Oracle):
    """Also checks that a task reported as cancelled has undone its work, and stays quiet.

    The base class already finds a request, a write or a question that a resumed task repeats.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.counts: Counter[str] = Counter()
        self._judged: set[bytes] = set()
        # The label of each task that was reported as cancelled, and the site that was told so.
        self._cancelled: dict[str, Site] = {}

    def ordered(self, site: Site, order: TaskRequest) -> None:
        super().ordered(site, order)
        undo = undo_job(order.job.label)
        self.jobs[undo.label] = undo

    def begun(self, site: Site, task_id: bytes, label: str) -> None:
        super().begun(site, task_id, label)
        self.check(not stored.is_paused(site, task_id), f"{label} ran while it was paused")

    def fetched(self, process: Process, request: FetchRequest) -> None:
        super().fetched(process, request)
        url = str(request.url)
        _, label, name = url.rsplit("/", 2)
        for owner in (label, label.partition(".")[0]):
            message = f"{url} was sent after {owner} was reported as cancelled"
            self.check(owner not in self._cancelled, message)
        for task_id, attempt in process.attempts.items():
            if attempt.label == label and name != UNDO:
                is_cancelled = stored.is_cancelled(process.site, task_id)
                self.check(not is_cancelled, f"{url} was sent after its cancellation had arrived")

    def changed(self, process: Process, task_id: bytes) -> None:
        super().changed(process, task_id)
        row = stored.sent(process.site, task_id).get(task_id)
        label = self._labels.get(task_id)
        if row is None or not row.is_answered or label is None:
            return
        view = stored.view(process.site, task_id)
        facts = json.loads(view.result or "{}").get("metadata", {})
        if view.state is not TaskState.CANCELED and facts.get("code") not in ("timeout", "expired"):
            return
        is_news = task_id not in self._judged
        self._judged.add(task_id)
        if facts.get("inDoubt"):
            self.counts["unknown"] += is_news
            return
        self._cancelled[label] = process.site
        if self._check_undone(label) and is_news:
            self.counts["cleaned_up" if view.state is TaskState.CANCELED else "expired_clean"] += 1

    def _check_undone(self, label: str) -> bool:
        """Check the cleanup of the job `label`, and return whether the job needed one."""
        has_booked = self.asked[f"{STUB}/{label}/1"] > 0
        has_sent = any(other.startswith(f"{label}.") for other in self._labels.values())
        message = f"{label} was reported as cancelled without"
        if has_booked or has_sent:
            self.check(self.asked[f"{STUB}/{label}/{UNDO}"] == 1, f"{message} its cleanup")
        if has_sent:
            url = f"{STUB}/{undo_job(label).label}/1"
            self.check(self.asked[url] == 1, f"{message} its cleanup's subtask")
        return has_booked or has_sent

    def after_loss(
        self, site: Site, before: tuple[Counter[str], set[bytes]], *, is_restored: bool
    ) -> None:
        super().after_loss(site, before, is_restored=is_restored)
        # A node's result to itself may be lost together with the cancellation.
        self._cancelled = {
            label: told for label, told in self._cancelled.items() if told is not site
        }

    def _check_outcome(self, work: Work, view: TaskView) -> None:
        has_expired_paused = work.order.lives_ms is not None and view.reason == BUG.why
        if not has_expired_paused:
            super()._check_outcome(work, view)
