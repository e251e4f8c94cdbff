"""Compatibility names from the first release (docs/reference/compatibility.md)."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from identity import envelope
from identity.errors import AkshiError as SyncError
from sync.clock import Moment
from sync.messages import Randomness
from sync.tasks.engine import TaskEngine
from sync.tasks.events import TaskLimits, TaskObserver, TaskPolicy
from sync.tasks.sender import NewTask as Order
from sync.tasks.sender import Origin
from sync.tasks.states import TaskState
from sync.tasks.store import TaskStore
from sync.tasks.views import DeliveryTotals, Fact, Role, TaskView


class _Author(envelope.Author):
    nonce: Callable[[], bytes]

    def seal(
        self,
        kind: envelope.Kind,
        body: bytes,
        *,
        now: Moment | None = None,
        issued_ms: int = 0,
        audience: bytes | None = None,
        topic: str | None = None,
        in_reply_to: bytes | None = None,
        expires_ms: int | None = None,
    ) -> tuple[bytes, bytes]:
        """Return the id and the bytes of a new envelope, which is issued at `now`."""
        return envelope.seal(
            self._key,
            kind=kind,
            body=body,
            network=self._network,
            nonce=self.nonce(),
            issued_ms=issued_ms if now is None else now.wall_ms,
            expires_ms=expires_ms,
            audience=audience,
            topic=topic,
            in_reply_to=in_reply_to,
        )


@dataclass(frozen=True, slots=True)
class _Limits(TaskLimits):
    @property
    def waiting_share(self) -> int:
        """The maximum number of unfinished tasks per agent from a single peer."""
        return max(1, self.waiting_max // 2)

    @property
    def waiting_of_peers(self) -> int:
        """The maximum number of unfinished tasks per agent from all peers combined."""
        return self.waiting_max


class _Tasks(TaskEngine):
    def __init__(
        self,
        *,
        store: TaskStore,
        author: envelope.Author,
        policy: TaskPolicy,
        random: Randomness,
        limits: TaskLimits | None = None,
        witness: TaskObserver | None = None,
    ) -> None:
        super().__init__(
            store=store,
            author=author,
            policy=policy,
            random=random,
            limits=limits or TaskLimits(),
            observer=witness,
        )

    def get(self, task_id: bytes, role: Role | None = None) -> TaskView:
        return self.views.get(task_id, role)

    def ended(self, task_ids: Iterable[bytes]) -> TaskView | None:
        """Return the first task in `task_ids` that has finished, or None."""
        return next((view for id_ in task_ids if (view := self.get(id_, "sent")).is_ended), None)

    def is_cancelled(self, task_id: bytes) -> bool:
        self.get(task_id, "received")  # raises UnknownTask
        task = self._store.received.get(task_id)
        return task is not None and task.cancel

    def ledger(self, peer: bytes) -> DeliveryTotals:
        return self.views.ledger(peer)

    def ledgers(self) -> list[DeliveryTotals]:
        return self.views.ledgers()

    def why(self, task_id: bytes, now: Moment) -> dict[str, Fact]:
        return self.views.why(task_id, now)


NAMES = {
    "Author": _Author,
    "Limits": _Limits,
    "Moment": Moment,
    "Order": Order,
    "Origin": Origin,
    "SyncError": SyncError,
    "TaskState": TaskState,
    "TaskView": TaskView,
    "Tasks": _Tasks,
}
