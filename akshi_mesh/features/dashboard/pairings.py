"""Store the paired browsers, which stay logged in until they are removed.

Each row holds the hash of a session cookie and the URL for which that cookie is valid.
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
USED_STEP_MS: Final = 600_000  # minimum interval between updates of the last-used time


class Pairings:
    """Stores the paired browsers, which stay logged in to the node's dashboard.

    Every change is recorded in `audit`. `urgent` is a context manager that lets writes use the
    reserved space when the disk is full.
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
        self._unwritten: set[str] = set()  # removed browsers whose rows could not be deleted
        self._requests: dict[trio.CancelScope, tuple[str, trio.lowlevel.Task]] = {}

    def listed(self) -> list[PairedBrowser]:
        return [_browser(*row) for row in self._database.rows(f"{_SELECT} ORDER BY name")]

    def find(self, cookie_hash: bytes, url: str) -> PairedBrowser | None:
        """Return the browser that was issued this cookie for `url`, or None."""
        sql = f"{_SELECT} WHERE cookie_hash = ? AND url = ?"
        found = (_browser(*row) for row in self._database.rows(sql, (cookie_hash, url)))
        return next((browser for browser in found if browser.name not in self._unwritten), None)

    def free_name(self, wanted: str | None) -> str:
        """Validate and return `wanted`, or generate an unused browser name if it is None.

        Raises:
            BadRequest: The name is malformed.
            Denied: The name is in use, or too many browsers are paired.
        """
        taken = {browser.name for browser in self.listed()}
        if len(taken) >= BROWSERS_MAX:
            why = f"reached the limit of {BROWSERS_MAX} paired browsers"
            raise Denied(why, hint="akshi-node dashboard list")
        if wanted is None:
            names = (NAME_DEFAULT if n == 1 else f"{NAME_DEFAULT}-{n}" for n in count(1))
            return next(name for name in names if name not in taken)
        if not is_petname(wanted) or len(wanted) > NAME_CHARS_MAX:
            why = f"expected up to {NAME_CHARS_MAX} letters, digits and ._-"
            raise BadRequest(f"name {wanted[:80]!r}: {why}")
        if wanted in taken:
            hint = f"akshi-node dashboard remove {wanted}"
            raise Denied(f"a browser named {wanted} is already paired", hint=hint)
        return wanted

    def add(self, cookie_hash: bytes, name: str | None, *, url: str, is_limited: bool) -> None:
        """Pair a browser. Raises the same errors as `free_name`."""
        name = self.free_name(name)
        now_ms = self._audit.wall_ms()
        self._note("browser-paired", name, rights="chat approvals" if is_limited else "all")
        with self._database.transaction(fsync=True):
            self._database.execute(
                "INSERT INTO paired_browsers VALUES (?, ?, ?, ?, ?, ?)",
                (cookie_hash, name, is_limited, url, now_ms, now_ms),
            )

    def note_use(self, browser: PairedBrowser) -> None:
        """Update the browser's last-used time, ignoring write errors such as a full disk."""
        now_ms = self._audit.wall_ms()
        if abs(now_ms - browser.used_ms) >= USED_STEP_MS:
            with suppress(AkshiError), self._database.transaction():
                sql = "UPDATE paired_browsers SET used_ms = ? WHERE name = ?"
                self._database.execute(sql, (now_ms, browser.name))

    def remove(self, *names: str) -> None:
        """Remove browsers and cancel their requests. They lose access even if the write fails.

        Raises:
            NotFound: One of the names is unknown.
        """
        if unknown := set(names) - {browser.name for browser in self.listed()}:
            why = f"no browser is paired as {min(unknown)[:80]!r}"
            raise NotFound(why, hint="akshi-node dashboard list")
        self._unwritten.update(names)
        for scope, (name, task) in self._requests.items():
            # A browser that removes itself must still get its response.
            if name in names and task is not trio.lowlevel.current_task():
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


def remove_all(database: Database) -> list[str]:
    """Unpair all browsers after a restore, and return their names.

    Some may have been removed since the backup.
    """
    database.create((BROWSERS,))
    with database.transaction(fsync=True):
        return [name for (name,) in database.rows("DELETE FROM paired_browsers RETURNING name")]


def _browser(name: str, is_limited: int, url: str, paired_ms: int, used_ms: int) -> PairedBrowser:
    return PairedBrowser(name, bool(is_limited), url, paired_ms, used_ms)
