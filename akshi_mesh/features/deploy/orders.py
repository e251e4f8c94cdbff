"""Store each sender's latest deploy order per agent, and limit how many can be pending."""

import hashlib
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Final

from akshi_mesh.features.deploy.messages import DeployOrder, OrderState
from akshi_mesh.features.deploy.store import ORDERS, RecordTable
from akshi_mesh.storage.audit_log import AuditLog
from identity.cbor import Record
from identity.keys import Did
from sandbox.audit import AuditEvent
from sandbox.rules.budget import Money
from sync.clock import DAY_MS
from sync.storage.database import Database

# Limits on unfinished orders, as (count, total package bytes). Senders with and without a deploy
# permission have separate totals, so that orders awaiting approval cannot block permitted ones.
ROOM_OF_ONE: Final = 4, 72 << 20
ROOM_OF_ALL: Final = 16, 256 << 20
ROWS_MAX: Final = 1_024  # above this, the oldest unused row is evicted
Place = tuple[bytes, str]  # (sender, agent name)


@dataclass(frozen=True, slots=True)
class HeldOrder(Record):
    """A peer's latest request to deploy one agent here, with the current state of that deployment.

    Attributes:
        why: the reason for `state` that is reported to the sender.
        cause: a more detailed reason, for this node's owner.
        approved: the hash of the description that the owner approved.
        source: the path of the installed code; empty if it was removed.
        kept: the digests of the last two installed packages.
        holder: the key of the deploy permission that was used.
        daily: the agent's daily budget, which counts against that permission's budget limit.
        earlier, earlier_until_ms: the previous daily budget, and when it stops counting against the
            limit (a day after it was changed).
    """

    peer: Annotated[bytes, 1]
    order: Annotated[DeployOrder, 2]
    state: Annotated[OrderState, 3]
    changed_ms: Annotated[int, 4]
    why: Annotated[str, 5] = ""
    cause: Annotated[str, 6] = ""
    approved: Annotated[bytes, 7] = b""
    source: Annotated[str, 8] = ""
    kept: Annotated[tuple[bytes, ...], 9] = ()
    holder: Annotated[bytes, 10] = b""
    daily: Annotated[Money | None, 11] = None
    earlier: Annotated[Money | None, 12] = None
    earlier_until_ms: Annotated[int, 13] = 0

    @property
    def place(self) -> Place:
        return self.peer, self.order.agent

    @property
    def is_at_work(self) -> bool:
        return not self.state.is_final and self.state != OrderState.BUSY

    @property
    def is_retrying(self) -> bool:
        """Whether the last attempt to install the package's libraries failed."""
        return self.state == OrderState.INSTALLING and bool(self.why)

    def counted(self, now_ms: int) -> Money | None:
        """Return how much of its sender's daily budget limit this deployed agent uses.

        For a day after the budget changes, this is the larger of the old and the new budget.
        """
        both = (self.daily, self.earlier if now_ms < self.earlier_until_ms else None)
        return max(filter(None, both), key=lambda budget: budget.micro, default=None)

    def with_budget(self, daily: Money | None, *, now_ms: int) -> HeldOrder:
        """Return a copy in which the deployed agent has the daily budget `daily`.

        The old budget counts against the sender's limit for another day. Otherwise the sender could
        spend it twice by redeploying the agent under a new name.
        """
        if self.daily in (None, daily):
            return replace(self, daily=daily)
        earlier = self.counted(now_ms)
        return replace(self, daily=daily, earlier=earlier, earlier_until_ms=now_ms + DAY_MS)


class HeldOrders:
    """Stores peers' deployment requests in the database, and their packages in `folder`."""

    def __init__(self, database: Database, audit: AuditLog, folder: Path) -> None:
        self._database = database
        self._audit = audit
        self._folder = folder
        self._table = RecordTable(database, ORDERS, HeldOrder)
        self.rows = {row.place: row for row in self._table}

    def save(self, row: HeldOrder, *, code: str = "", detail: str = "") -> None:
        """Durably store a peer's deployment request. If `code` is given, add an audit record."""
        with self._database.transaction(fsync=True):
            if code:
                self.note(row.peer, row.order.agent, code, detail)
            self._table.put(row.peer + row.order.agent.encode(), row)
        self.rows[row.place] = row

    def note(self, peer: bytes, agent: str, code: str, detail: str) -> None:
        facts = [("from", str(Did(peer)))]
        self._audit.note(
            AuditEvent.AGENT, subject=agent, code=code, detail=detail, agent=agent, facts=facts
        )

    def make_room(
        self,
        peer: bytes,
        order: DeployOrder,
        *,
        account_of: Callable[[bytes], tuple[bool, bytes]],
        now_ms: int,
    ) -> bool:
        """Return whether a deployment request fits within the count and size quotas.

        If the table of requests is full, the oldest unused row is deleted to make space.
        """
        place = (peer, order.agent)
        account = account_of(peer)
        others = [row for row in self.rows.values() if row.is_at_work and row.place != place]
        sizes = [(account_of(row.peer), row.order.size) for row in others]
        for (count_max, bytes_max), used in (
            (ROOM_OF_ONE, [size for whose, size in sizes if whose == account]),
            (ROOM_OF_ALL, [size for whose, size in sizes if whose[0] == account[0]]),
        ):
            if len(used) >= count_max or sum(used) + order.size > bytes_max:
                return False
        if place in self.rows or len(self.rows) < ROWS_MAX:
            return True
        unused = [
            row
            for row in self.rows.values()
            if not (row.is_at_work or row.source or row.kept or row.counted(now_ms))
        ]
        if unused:
            oldest = min(unused, key=lambda row: row.changed_ms)
            with self._database.transaction():
                self._table.delete(oldest.peer + oldest.order.agent.encode())
            del self.rows[oldest.place]
        return bool(unused)

    def path(self, place: Place, digest: bytes) -> Path:
        """Return the path of a received package. `place` is (sender's key, agent name).

        The path depends on the sender, so that senders never share a file.
        """
        return self._folder / f"{_prefix(place)}-{digest.hex()}"

    def delete_packages(self, place: Place, *, but: Collection[bytes]) -> None:
        """Delete the package files for `place`, a (sender's key, agent name) pair. Blocking.

        Partial downloads are deleted too. Packages listed in `but` are kept.
        """
        kept = {self.path(place, digest).name for digest in but}
        with suppress(OSError):
            for path in self._folder.glob(f"{_prefix(place)}-*"):
                if path.stem not in kept:
                    path.unlink()


def _prefix(place: Place) -> str:
    return hashlib.sha256(place[0] + place[1].encode()).hexdigest()[:32]
