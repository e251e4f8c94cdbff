"""Key-value tables for deployment records."""

from collections.abc import Iterator
from typing import Final

from akshi_mesh.process.disk_reserve import DiskReserve
from identity.cbor import Record
from sync.errors import StoreFull
from sync.storage.database import Database

RIGHTS: Final = "deploy_rights"
ORDERS: Final = "deploy_orders"  # received from other nodes
RELEASES: Final = "deploy_releases"
TARGETS: Final = "deploy_targets"
TAGS: Final = "deploy_tags"
SCHEMA: Final = tuple(
    f"CREATE TABLE IF NOT EXISTS {table} (key BLOB PRIMARY KEY, record BLOB NOT NULL) STRICT"
    for table in (RIGHTS, ORDERS, RELEASES, TARGETS, TAGS)
)


class RecordTable[RecordT: Record]:
    """A key-value table of CBOR records. The caller opens the transaction for each write."""

    def __init__(self, database: Database, name: str, kind: type[RecordT]) -> None:
        self._database = database
        self._name = name
        self._kind = kind

    def __iter__(self) -> Iterator[RecordT]:
        rows = self._database.rows(f"SELECT record FROM {self._name} ORDER BY rowid")  # noqa: S608
        return (self._kind.decode(record) for (record,) in rows)

    def put(self, key: bytes, record: RecordT) -> None:
        sql = f"INSERT INTO {self._name} VALUES (?1, ?2) ON CONFLICT DO UPDATE SET record = ?2"  # noqa: S608
        self._database.execute(sql, (key, record.encode()))

    def delete(self, key: bytes) -> None:
        self._database.execute(f"DELETE FROM {self._name} WHERE key = ?", (key,))  # noqa: S608


def delete_deploy_permission(database: Database, peer: bytes, reserve: DiskReserve) -> None:
    """Delete the deploy permission of a peer that is no longer trusted.

    Otherwise, trusting the peer again would restore the permission.
    """

    def delete() -> None:
        with database.transaction(fsync=True):
            database.execute("DELETE FROM deploy_rights WHERE key = ?", (peer,))

    if not database.has_table(RIGHTS):
        return  # the database comes from a release without this table
    try:
        if database.value("SELECT 1 FROM deploy_rights WHERE key = ?", (peer,)):
            delete()
    except StoreFull:
        with reserve.lent():
            delete()
