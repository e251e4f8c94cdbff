"""A database is copied again if SQLite has changed its files during the copy."""

from akshi_mesh.features.backups import live_databases
from akshi_mesh.features.backups.pieces import BackupEntry, pieces_of


def copy_disturbed(folder, monkeypatch, disturb):
    """Copy a database, call `disturb` with its WAL after each read, and return the copies."""
    database, wal = (BackupEntry(name, folder / name) for name in ("a.db", "a.db-wal"))
    database.path.write_text("pages")
    wal.path.write_text("log 1")

    def read_and_disturb(entry):
        yield from pieces_of(entry)
        if entry == wal:
            disturb(wal.path)

    monkeypatch.setattr(live_databases, "pieces_of", read_and_disturb)
    (folder / "copies").mkdir()
    assert live_databases.copy_database([database, wal], folder / "copies")
    return {path.name: path.read_text() for path in (folder / "copies").iterdir()}


def test_copy_is_retried_if_sqlite_restarts_the_wal(tmp_path, monkeypatch):
    copies = copy_disturbed(tmp_path, monkeypatch, lambda wal: wal.write_text("log 2"))
    assert copies == {"a.db": "pages", "a.db-wal": "log 2"}


def test_copy_is_retried_if_sqlite_deletes_the_wal(tmp_path, monkeypatch):
    copies = copy_disturbed(tmp_path, monkeypatch, lambda wal: wal.unlink(missing_ok=True))
    assert copies == {"a.db": "pages"}
