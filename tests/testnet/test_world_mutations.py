"""Mutation tests for the simulation: it must detect engines that are broken on purpose.

Each case breaks one rule, and lists seeds that must fail because of it. tests/README.md
describes the cases.
"""

from collections.abc import Callable
from typing import Any

import pytest

from identity.envelope import Kind
from sandbox.capabilities.http_fetch import Fetch
from sandbox.gate import BEGUN
from sync.engine import SyncEngine
from sync.journal.engine import JournalEngine
from sync.storage.database import Database
from sync.tasks import events
from sync.tasks.messages import Disposition
from sync.tasks.outbox import Delivery, Outbox
from sync.tasks.receiver import TaskReceiver
from sync.tasks.running import RunningTasks
from sync.tasks.sender import TaskSender
from sync.tasks.store import OutboxTable, ReceivedTable
from sync.tasks.views import TaskViews
from testnet.world.faults import Plan
from testnet.world.process import Process
from testnet.world.world import World

pytestmark = pytest.mark.slow("sim")

Break = Callable[[pytest.MonkeyPatch], None]


def no_dedupe(patch: pytest.MonkeyPatch) -> None:
    """A duplicate of a task is treated as new."""
    patch.setattr(ReceivedTable, "get", lambda *_: None)


def calls_forgotten(patch: pytest.MonkeyPatch) -> None:
    """A second attempt repeats its calls instead of replaying them."""
    patch.setattr(RunningTasks, "remember", lambda *_, **__: None)


def intents_forgotten(patch: pytest.MonkeyPatch) -> None:
    """The start of a side effect is not stored, so it is started again."""
    remember = RunningTasks.remember

    def forgetful(self: Any, task: bytes, number: int, asked: bytes, answer: bytes, **_) -> None:
        if answer != BEGUN:
            remember(self, task, number, asked, answer)

    patch.setattr(RunningTasks, "remember", forgetful)


def calls_kept(patch: pytest.MonkeyPatch) -> None:
    """Stored calls outlive their task."""
    patch.setattr(RunningTasks, "forget", lambda *_: None)


def sent_before_commit(patch: pytest.MonkeyPatch) -> None:
    """Messages are sent before their transaction commits."""

    def say(self: Any, effects: list[Any]) -> None:
        for effect in effects:
            if isinstance(effect, events.DropStaged):
                self.journals.drop_staged(effect.task_id)
            else:
                self._perform(effect)

    patch.setattr(SyncEngine, "after_commit", say)


def acknowledged_without_a_row(patch: pytest.MonkeyPatch) -> None:
    """Every tenth task is acknowledged and forgotten."""
    take, count = TaskReceiver.task, iter(range(10_000))

    def task(self: Any, envelope: Any, now: Any) -> list[Any]:
        if next(count) % 10 == 9:
            self._acknowledge(envelope, Disposition.ACCEPTED, "", now)
            return []
        return take(self, envelope, now)

    patch.setattr(TaskReceiver, "task", task)


def epoch_reused(patch: pytest.MonkeyPatch) -> None:
    """Each run reuses the first run's epoch, even after a power loss."""
    construct = Process.__init__

    def fixed(self: Any, world: Any, site: Any, epoch: bytes) -> None:
        construct(self, world, site, site.me[:16])

    patch.setattr(Process, "__init__", fixed)


def results_not_retried(patch: pytest.MonkeyPatch) -> None:
    """A result is sent once per link, and never retried."""

    def retry(self: Any, now: Any) -> list[Any]:
        effects = []
        for peer, id_, number in self.delivery.due(now.mono_s):
            row = self._store.outbox.get(peer, number)
            if row.kind is Kind.TASK:
                self.delivery.sending(peer, number, id_, now.mono_s)
                effects.append(events.SendEnvelope(peer, row.data, id_))
        return effects

    patch.setattr(Outbox, "retry", retry)


def lost_tasks_not_offered_again(patch: pytest.MonkeyPatch) -> None:
    """Tasks are not resent after either node starts a new epoch."""
    patch.setattr(OutboxTable, "requeue_acknowledged", lambda *_: 0)


def effects_after_the_result(patch: pytest.MonkeyPatch) -> None:
    """Result and effects are two transactions."""

    def ended(self: Any, task_id: bytes, outcome: Any) -> None:
        del self.attempts[task_id]
        with self.mesh.transaction():
            end = events.AttemptEnded(task_id, outcome)
            self.mesh.after_commit(self.mesh.tasks.handle(end, self.now()))
        with self.mesh.transaction():
            self.mesh.journals.commit_staged(task_id)
            self.mesh.after_commit(self.mesh.journals.flush(self.now()))

    patch.setattr(Process, "_ended", ended)


def failures_keep_effects(patch: pytest.MonkeyPatch) -> None:
    """What a failed task staged is committed."""
    patch.setattr(JournalEngine, "drop_staged", lambda self, id_: None)


def miscounted(patch: pytest.MonkeyPatch) -> None:
    """A task's end is counted twice."""
    transition = TaskSender._transition

    def twice(self: Any, task: Any, event: Any) -> Any:
        phase = transition(self, task, event)
        if phase.is_ended:
            self._store.count(task.peer, acknowledged=1)
        return phase

    patch.setattr(TaskSender, "_transition", twice)


def subtask_origin_not_stored(patch: pytest.MonkeyPatch) -> None:
    """A subtask does not record which call created it."""
    submit = TaskSender.submit

    def anonymous(self: Any, order: Any, now: Any, **options: Any) -> Any:
        return submit(self, order._replace(origin=None), now, **options)

    patch.setattr(TaskSender, "submit", anonymous)


def sent_before_flush(patch: pytest.MonkeyPatch) -> None:
    """Results and receipts leave while their commit is only in the page cache."""
    patch.setattr(Database, "require_flush", lambda _: None)


def posted_before_the_flush(patch: pytest.MonkeyPatch) -> None:
    """A POST does not wait for its start marker to be flushed."""
    patch.setattr(Fetch, "is_irreversible", False)


def window_never_frees(patch: pytest.MonkeyPatch) -> None:
    """Acknowledged envelopes are sent again."""
    patch.setattr(Delivery, "answered", lambda *_: None)


def replies_not_offered_again(patch: pytest.MonkeyPatch) -> None:
    """A reply is sent once, and forgotten."""
    put = Outbox.put

    def once(self: Any, kind: Kind, body: bytes, **about: Any) -> Any:
        row, effects = put(self, kind, body, **about)
        if kind is Kind.REPLY:
            self.keep(row)
        return row, effects

    patch.setattr(Outbox, "put", once)
    patch.setattr(OutboxTable, "requeue_acknowledged", lambda *_: False)


def replies_mixed_up(patch: pytest.MonkeyPatch) -> None:
    """A second question gets the reply to the first."""

    def first(self: Any, task_id: bytes, _call: int) -> Any:
        return getattr(self._store.asked.by_number(task_id, 1), "reply", None)

    patch.setattr(TaskViews, "reply_to", first)


NODES = 5
CASES: list[tuple[Break, list[int]]] = [
    (no_dedupe, [0]),
    (calls_forgotten, [0]),
    (calls_kept, [0]),
    (sent_before_commit, [3, 4]),
    (intents_forgotten, [0, 5]),
    (acknowledged_without_a_row, [0]),
    (epoch_reused, [7, 19]),
    (lost_tasks_not_offered_again, [10, 4]),
    (results_not_retried, [3, 0, 1, 2]),
    (effects_after_the_result, [0]),
    (failures_keep_effects, [7, 1]),
    (miscounted, [0]),
    (subtask_origin_not_stored, [*range(8, 35)]),
    (sent_before_flush, [2, 8]),
    (posted_before_the_flush, [19, 20]),
    (window_never_frees, [0]),
    (replies_not_offered_again, [24]),
    (replies_mixed_up, [24]),
]
# These are noticed sooner by fewer nodes.
SOONER_NOTICED = {
    lost_tasks_not_offered_again: 2,
    results_not_retried: 2,
    subtask_origin_not_stored: 3,
}
PLANS = {
    # Each new link offers all results again, which hides that none is retried.
    results_not_retried: Plan("lasting links", crashes=0, partitions=0, drops=0),
    # The power must fail before any other work has flushed the subtask.
    subtask_origin_not_stored: Plan(
        "frequent power cuts", crash_kind=("power",), crashes=40, notes=0, written_back=0.0
    ),
}


@pytest.mark.parametrize(
    ("breaking", "seeds"), CASES, ids=[breaking.__name__ for breaking, _ in CASES]
)
def test_simulation_detects_each_broken_rule(
    breaking: Break, seeds: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A rule is only protected if some simulation fails when it is broken."""
    breaking(monkeypatch)
    for seed in seeds:
        try:
            World(seed, nodes=SOONER_NOTICED.get(breaking, NODES), plan=PLANS.get(breaking)).run()
        except Exception:
            return
    pytest.fail("no world noticed")
