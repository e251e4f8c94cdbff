"""The readers of raw pages agree with SQLite, and survive any bytes."""

import random
from contextlib import closing
from io import BytesIO

import pytest

from sync.storage.database import Database
from sync.storage.lost_schema import copy_tables
from sync.storage.raw_pages import RawPages

SCHEMAS = (
    "CREATE TABLE a (id INTEGER PRIMARY KEY, value ANY) STRICT",
    "CREATE TABLE b (value ANY, id INTEGER PRIMARY KEY) STRICT, WITHOUT ROWID",
)


def files_and_rows(path, rng):
    values = [None, 0, 1, 0.5, "é", *(-(7**power) for power in range(23))]
    values += [rng.randbytes(rng.randrange(10_000)) for _ in range(20)]
    rows = sorted((rng.randrange(-(2**63), 2**63), value) for value in values)
    with closing(Database.open(str(path), schemas=SCHEMAS)) as database:
        for table in "ab":
            database.empty_log()
            with database.transaction():
                for row in rows:
                    database.execute(f"INSERT INTO {table} (id, value) VALUES (?, ?)", row)
        return [bytearray(file.read_bytes()) for file in (path, path.with_name("d-wal"))], rows


def copied(files):
    with closing(Database.open(":memory:", schemas=SCHEMAS)) as target, target.transaction():
        incomplete = copy_tables(RawPages(*map(BytesIO, files)), target) & {"a", "b"}
        return incomplete, [
            target.rows(f"SELECT id, value FROM {name} ORDER BY id") for name in "ab"
        ]


@pytest.mark.parametrize("seed", range(3))
def test_rows_of_an_intact_file_and_its_log_are_read_exactly(tmp_path, seed):
    files, rows = files_and_rows(tmp_path / "d", random.Random(seed))
    assert copied(files) == (set(), [rows, rows])


@pytest.mark.parametrize("seed", range(30))
def test_garbled_file_raises_nothing(tmp_path, seed):
    rng = random.Random(seed)
    files, rows = files_and_rows(tmp_path / "d", rng)
    for data in files:
        for _ in range(rng.choice([3, 30, 300])):
            page = rng.randrange(len(data) // 4_096) * 4_096
            data[page + rng.choice([rng.randrange(16), rng.randrange(4_096)])] = rng.randrange(256)
    _, tables = copied(files)
    assert all(len(found) <= len(rows) for found in tables)
