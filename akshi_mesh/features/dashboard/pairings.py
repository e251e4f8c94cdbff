"""Store the paired browsers, which stay logged in until they are removed.

The table has the hash of each cookie, and the address at which the cookie counts.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from itertools import count
from typing import Final

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.dashboard.operations import PairedBrowser
from akshi_mesh.storage.audit_log import AuditLog
from identity.errors import AkshiError
from identity.trust import is_petname
from sandbox.audit import AuditEvent
from sync.storage.database import Database

BROWSERS: Final = """
CREATE TABLE IF NOT EXISTS paired_browsers (
    cookie_hash BLOB PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    is_limited INTEGER NOT NULL,
    url TEXT NOT NULL,
    paired_ms INTEGER NOT NULL,
    used_ms INTEGER NOT NULL
) STRICT, WITHOUT ROWID
"""
_SELECT: Final = "SELECT name, is_limited, url, paired_ms, used_ms FROM paired_browsers"
BROWSERS_MAX: Final = 32
NAME_CHARS_MAX: Final = 32
NAME_DEFAULT: Final = "phone"
USED_STEP_MS: Final = 600_000  # the last use is written at most so often


class Pairings:
    """The paired browsers of a node.

    Args:
        database: of the node.
        audit: gets a record of each change.
        urgent: lets the writes of a block use the reserve of a full disk.
    """

    def __init__(
        self,
        database: Database,
        audit: AuditLog,
        *,
        urgent: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        database.create((BROWSERS,))
        self._database = database
        self._audit = audit
        self._urgent = urgent
        self._unwritten: set[str] = set()  # removed, but still in the table: the disk has failed
        self._requests: dict[trio.CancelScope, tuple[str, trio.lowlevel.Task]] = {}

    def listed(self) -> list[PairedBrowser]:
        """Return all paired browsers, by name."""
        return [_browser(*row) for row in self._database.rows(f"{_SELECT} ORDER BY name")]

    def find(self, cookie_hash: bytes, url: str) -> PairedBrowser | None:
        """Return the browser that has got this cookie at the address `url`, or None."""
        sql = f"{_SELECT} WHERE cookie_hash = ? AND url = ?"
        found = (_browser(*row) for row in self._database.rows(sql, (cookie_hash, url)))
        return next((one for one in found if one.name not in self._unwritten), None)

    def free_name(self, wanted: str | None) -> str:
        """Return `wanted`, or a name that no browser has.

        Raises:
            BadRequest: the name is malformed.
            Denied: the name is taken, or there are too many browsers.
        """
        taken = {one.name for one in self.listed()}
        if len(taken) >= BROWSERS_MAX:
            why = f"{BROWSERS_MAX} browsers are paired already"
            raise Denied(why, hint="akshi-node dashboard list")
        if wanted is None:
            names = (NAME_DEFAULT if n == 1 else f"{NAME_DEFAULT}-{n}" for n in count(1))
            return next(name for name in names if name not in taken)
        if not is_petname(wanted) or len(wanted) > NAME_CHARS_MAX:
            why = f"expected up to {NAME_CHARS_MAX} letters, digits and ._-"
            raise BadRequest(f"name {wanted[:80]!r}: {why}")
        if wanted in taken:
            hint = f"akshi-node dashboard remove {wanted}"
            raise Denied(f"a browser is paired as {wanted} already", hint=hint)
        return wanted

    def add(self, cookie_hash: bytes, name: str | None, *, url: str, is_limited: bool) -> None:
        """Pair a browser. Raises as `free_name`."""
        name = self.free_name(name)
        now_ms = self._audit.wall_ms()
        self._note("browser-paired", name, rights="chat approvals" if is_limited else "all")
        with self._database.transaction(fsync=True):
            self._database.execute(
                "INSERT INTO paired_browsers VALUES (?, ?, ?, ?, ?, ?)",
                (cookie_hash, name, is_limited, url, now_ms, now_ms),
            )

    def note_use(self, browser: PairedBrowser) -> None:
        """Store that `browser` is used now. On a full disk, it works without that."""
        now_ms = self._audit.wall_ms()
        if abs(now_ms - browser.used_ms) >= USED_STEP_MS:
            with suppress(AkshiError), self._database.transaction():
                sql = "UPDATE paired_browsers SET used_ms = ? WHERE name = ?"
                self._database.execute(sql, (now_ms, browser.name))

    def remove(self, *names: str) -> None:
        """Remove browsers, and end their requests. They are out even if the disk fails.

        Raises:
            NotFound: no browser has one of the names.
        """
        if unknown := set(names) - {one.name for one in self.listed()}:
            why = f"no browser is paired as {min(unknown)[:80]!r}"
            raise NotFound(why, hint="akshi-node dashboard list")
        self._unwritten.update(names)
        for scope, (name, task) in self._requests.items():
            if name in names and task is not trio.lowlevel.current_task():  # it removes itself
                scope.cancel()
        for name in names:
            with self._urgent():
                try:
                    self._note("browser-removed", name)
                finally:
                    with self._database.transaction(fsync=True):
                        sql = "DELETE FROM paired_browsers WHERE name = ?"
                        self._database.execute(sql, (name,))
                    self._unwritten.discard(name)

    @contextmanager
    def serving(self, name: str, request: trio.CancelScope) -> Iterator[None]:
        """Cancel `request` if the browser `name` is removed during this block."""
        self._requests[request] = name, trio.lowlevel.current_task()
        try:
            yield
        finally:
            del self._requests[request]

    def _note(self, code: str, name: str, **facts: str) -> None:
        self._audit.note(AuditEvent.TRUST, subject=name, code=code, facts=facts.items())


def remove_all(database: Database) -> None:
    """Remove all browsers from the database of a backup, which does not know of later removals."""
    database.create((BROWSERS,))
    with database.transaction(fsync=True):
        database.execute("DELETE FROM paired_browsers")


def _browser(name: str, is_limited: int, url: str, paired_ms: int, used_ms: int) -> PairedBrowser:
    return PairedBrowser(name, bool(is_limited), url, paired_ms, used_ms)
