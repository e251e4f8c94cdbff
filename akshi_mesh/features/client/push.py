"""Store the push notification webhooks that clients register for their tasks.

The URL, token and credentials can all be secret, so each row is encrypted with a key derived from
the node's key. After the final notification, a webhook moves to a second table, without its
credentials, until the task is deleted.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, replace
from typing import Final

import structlog
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from akshi_mesh.api.errors import Denied, NotFound
from sandbox.formats.a2a.protocol import V1_0
from sync.storage.database import Database

PUSHES: Final = """
CREATE TABLE IF NOT EXISTS client_pushes (
    client TEXT NOT NULL,
    task_id TEXT NOT NULL,
    id TEXT NOT NULL,
    sealed BLOB NOT NULL,
    PRIMARY KEY (client, task_id, id)
) STRICT, WITHOUT ROWID
"""
RETIRED: Final = """
CREATE TABLE IF NOT EXISTS client_pushes_retired (
    client TEXT NOT NULL,
    task_id TEXT NOT NULL,
    id TEXT NOT NULL,
    sealed BLOB NOT NULL,
    UNIQUE (client, task_id, id)
) STRICT
"""
_TABLES: Final = ("client_pushes", "client_pushes_retired")
SWEPT_MAX: Final = 8  # old rows checked per new row, so that the table shrinks over time
OF_TASK_MAX: Final = 4
OF_CLIENT_MAX: Final = 1_024
log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class Push:
    """A webhook that receives push notifications about a task.

    Attributes:
        token: sent with each notification, so that the receiver can verify the sender.
        scheme, credentials: for the `Authorization` header, or empty.
        version: the A2A version of the notifications.
    """

    task_id: str
    id: str
    url: str
    token: str = ""
    scheme: str = ""
    credentials: str = ""
    version: str = V1_0


class PushStore:
    """Stores API clients' webhooks, encrypted with a 32-byte `key`.

    `has_task` checks that a task exists.
    """

    def __init__(
        self, database: Database, key: bytes, has_task: Callable[[str], bool] = lambda _: True
    ) -> None:
        database.create((PUSHES, RETIRED))
        self._has_task = has_task
        self._database = database
        self._box = SecretBox(key)

    def keep(self, client: str, push: Push) -> None:
        """Store a webhook, replacing any with the same ID.

        Raises:
            Denied: the task or the client has too many webhooks.
        """
        kept = {stored.id for stored in self.of_task(client, push.task_id)}
        count = self._database.value(
            "SELECT count(*) FROM client_pushes WHERE client = ?", (client,)
        )
        if push.id not in kept and (len(kept) >= OF_TASK_MAX or count >= OF_CLIENT_MAX):
            raise Denied(
                f"too many push notification URLs: at most {OF_TASK_MAX} per task and "
                f"{OF_CLIENT_MAX} per client"
            )
        with self._database.transaction():
            self._delete(client, push.task_id, push.id)
            self._database.execute(
                "INSERT INTO client_pushes VALUES (?, ?, ?, ?)", self._row(client, push)
            )

    def retire(self, client: str, push: Push) -> None:
        """Mark a webhook as finished, and discard its `Authorization` credentials.

        It gets no more notifications, but is still listed among its task's webhooks.
        """
        with self._database.transaction():
            if self._delete(client, push.task_id, push.id):
                row = self._row(client, replace(push, credentials=""))
                self._database.execute("INSERT INTO client_pushes_retired VALUES (?, ?, ?, ?)", row)
            oldest = "SELECT rowid, task_id FROM client_pushes_retired ORDER BY rowid LIMIT ?"
            for number, task_id in list(self._database.rows(oldest, (SWEPT_MAX,))):
                if not self._has_task(task_id):
                    self._database.execute(
                        "DELETE FROM client_pushes_retired WHERE rowid = ?", (number,)
                    )

    def of_task(self, client: str, task_id: str) -> list[Push]:
        where = "client = ? AND task_id = ?"
        found = (
            push for table in _TABLES for _, push in self._found(table, where, client, task_id)
        )
        return sorted(found, key=lambda push: push.id)

    def all(self) -> list[tuple[str, Push]]:
        """Return every active webhook, together with its client's name."""
        return list(self._found("client_pushes", "?", 1))

    def _row(self, client: str, push: Push) -> tuple[str, str, str, bytes]:
        sealed = bytes(self._box.encrypt(json.dumps(asdict(push)).encode()))
        return client, push.task_id, push.id, sealed

    def _found(self, table: str, where: str, *values: str | int) -> Iterator[tuple[str, Push]]:
        rows = self._database.rows(
            f"SELECT client, sealed FROM {table} WHERE {where} ORDER BY id",  # noqa: S608 - trusted SQL
            values,
        )
        for client, sealed in rows:
            try:
                yield client, Push(**json.loads(self._box.decrypt(sealed)))
            except CryptoError:  # from another node's database
                log.warning(
                    "client.refused", why=f"a push notification URL of {client} cannot be decrypted"
                )

    def drop(self, client: str, task_id: str, push_id: str) -> None:
        """Delete a webhook. Raises NotFound if it does not exist."""
        with self._database.transaction():
            if not self._delete(client, task_id, push_id):
                raise NotFound(f"no push notification {push_id[:80]!r} for this task")

    def forget(self, client: str) -> None:
        with self._database.transaction():
            for table in _TABLES:
                self._database.execute(f"DELETE FROM {table} WHERE client = ?", (client,))  # noqa: S608 - trusted SQL

    def _delete(self, client: str, task_id: str, push_id: str) -> bool:
        """Delete a webhook, and return whether it existed."""
        deleted = 0
        for table in _TABLES:
            self._database.execute(
                f"DELETE FROM {table} WHERE client = ? AND task_id = ? AND id = ?",  # noqa: S608 - trusted SQL
                (client, task_id, push_id),
            )
            deleted += self._database.changes()
        return deleted > 0
