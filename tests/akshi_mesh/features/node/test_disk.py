"""A node knows what takes its disk, and warns while there is still room."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.features.node import disk
from akshi_mesh.process.home import Home
from sync.storage.database import Database


async def test_the_largest_part_is_named_with_its_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = Home(tmp_path / "home")
    home.create()
    schema = ["CREATE TABLE journal_entries (data BLOB)"]
    database = Database.open(str(home.database_path), schemas=schema)
    with database.transaction():
        database.execute("INSERT INTO journal_entries VALUES (zeroblob(3000000))")
    database.close()
    database = Database.open(str(home.database_path), schemas=())
    monkeypatch.setattr(disk, "WAIT_S", 60)
    monkeypatch.setattr(disk.shutil, "disk_usage", lambda _: SimpleNamespace(free=free))
    use, free = disk.DiskUse(home, database), 10**9
    await use.measure()
    assert 3_000_000 < use.info()["parts"]["journals"] < use.info()["used_bytes"] < 3_300_000
    assert not list(use.warnings())
    free = 200_000_000
    (warning,) = use.warnings()
    assert "200 MB free; the largest part here is journals, 3." in warning
    assert warning.endswith("akshi-node journal drop JOURNAL")
    database.close()
