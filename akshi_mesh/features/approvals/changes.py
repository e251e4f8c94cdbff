"""Turn snapshots of the approval requests into a feed of changes, for `approvals watch`.

Each change gets a cursor that is higher than all earlier ones. Cursors are based on the time in
milliseconds, so a client can resume watching after the node restarts.
"""

from collections.abc import Iterable
from typing import NamedTuple

import trio

from akshi_mesh.features.approvals.operations import ApprovalChange, ApprovalInfo
from akshi_mesh.features.approvals.views import ApprovalViews


class _Change(NamedTuple):
    cursor: int
    progress: tuple[object, ...]  # the request's state and votes after the change


class ChangeFeed:
    """Numbers the changes to this node's requests and those from peers."""

    def __init__(self, views: ApprovalViews) -> None:
        self._views = views
        self._latest: dict[tuple[str, str], _Change] = {}  # by node and request ID
        self._cursor = 0  # the highest so far
        # Keeps an older snapshot from being numbered after a newer one.
        self._numbering = trio.Lock()

    async def since(self, after: int | None) -> tuple[list[ApprovalChange], int]:
        """Return the changes since the cursor `after`, and the latest cursor.

        If `after` is None, return the pending requests.
        """
        async with self._numbering:
            infos = self._number(await self._views.infos(closed=True))
        if after is None:
            cursors = [cursor for cursor, info in infos.items() if info["state"] == "pending"]
        else:
            cursors = [cursor for cursor in infos if cursor > after]
        changes = [ApprovalChange(str(cursor), infos[cursor]) for cursor in sorted(cursors)]
        return changes, self._cursor

    def _number(self, snapshot: Iterable[ApprovalInfo]) -> dict[int, ApprovalInfo]:
        """Give each changed request a new cursor, and return all requests by their cursors."""
        is_first_snapshot = self._cursor == 0
        now_ms = self._views.approvals.now_ms()
        previous = self._latest
        self._latest = {}
        by_cursor = {}
        for info in sorted(snapshot, key=_closed_first):
            key = (info["node"], info["id"])
            progress = (info["state"], info["votes"], info["answer"], info["answer_state"])
            change = previous.get(key)
            if change is None or change.progress != progress:
                # After a restart, closed requests keep their time, so they are not reported as new.
                is_old = is_first_snapshot and info["state"] != "pending"
                at_ms = min(info["changed_ms"], now_ms) if is_old else now_ms
                self._cursor = max(at_ms, self._cursor + 1)
                change = _Change(self._cursor, progress)
            self._latest[key] = change
            by_cursor[change.cursor] = info
        return by_cursor


def _closed_first(info: ApprovalInfo) -> tuple[bool, int]:
    """Sort closed requests by when they closed, and then pending requests by expiry."""
    is_pending = info["state"] == "pending"
    return is_pending, info["expires_ms" if is_pending else "changed_ms"]
