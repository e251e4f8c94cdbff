"""A corrupt store is refused, reported, and repaired without hiding what was lost."""

import hashlib
from pathlib import Path

import pytest

from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.node.fsck import check_store, repair_store
from akshi_mesh.program.hook_providers import home_hooks
from akshi_mesh.storage import audit_log
from identity.keys import Did
from sync.clock import Moment
from sync.errors import DatabaseDamaged
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.storage.database import Database
from sync.tasks import schema
from tests.sync.journal_mesh import NETWORK, START_MS, Node

pytestmark = pytest.mark.slow("long")

ENTRIES = 40
PAGE_BYTES = 4096
SCHEMAS = (*schema.SCHEMA, *JOURNALS_SCHEMA, *audit_log.SCHEMA)
NOW = Moment(1.0, START_MS + 1_000)


def store_with_entries(path: Path) -> Node:
    node = Node(1)
    node.database = Database.open(str(path), schemas=SCHEMAS)
    node.start(NOW)
    for number in range(ENTRIES):
        node.write(f"entry {number} " + "x" * 300, NOW)
    with node.database.transaction():
        for number in range(ENTRIES):
            data = b"%d" % number * 500
            node.database.execute(
                "INSERT INTO audit (leaf, salt, record) VALUES (?, x'00', ?)",
                (hashlib.sha256(b"\0\0" + data).digest(), data),
            )
    node.database.checkpoint()
    node.database.close()
    return node


def book(path: Path) -> JournalReader:
    database = Database.open(str(path), schemas=())
    return JournalReader(
        database,
        network=NETWORK,
        scopes={"notes": "mesh"},
        now_ms=NOW.wall_ms,
        name_of=lambda key: str(Did(key)),
    )


def flip(path: Path, *, page: int, offset: int = 2_000) -> None:
    data = bytearray(path.read_bytes())
    data[page * PAGE_BYTES + offset] ^= 0x40
    path.write_bytes(data)


def test_missing_store_passes_check_and_repair(tmp_path: Path) -> None:
    assert check_store(home_hooks(), tmp_path / "node.db", network=NETWORK)["ok"]
    assert repair_store(home_hooks(), tmp_path / "node.db", network=NETWORK, now_ms=1)["ok"]
    assert list(tmp_path.iterdir()) == []


def test_journal_reader_lists_reads_and_verifies_store(tmp_path: Path) -> None:
    path = tmp_path / "node.db"
    node = store_with_entries(path)
    shown = book(path)
    assert shown.journals() == [
        {
            "name": "notes",
            "scope": "mesh",
            "shares": [],
            "shared_with": [],
            "offered_by": [],
            "entries": ENTRIES,
            "logs": 1,
            "frozen": 0,
        }
    ]
    first = shown.read("notes", after=None, limit=ENTRIES - 1)
    last = shown.read("notes", after=first["after"], limit=10)
    assert last["after"] is None
    entries = first["entries"] + last["entries"]
    assert [entry["seq"] for entry in entries] == list(range(ENTRIES))
    assert entries[0]["author"] == str(Did(node.id))
    assert entries[0]["text"].startswith("entry 0 ")
    report = shown.verify("notes")
    assert report["ok"]
    assert f"{ENTRIES} of {ENTRIES} entries proven" in report["findings"][0]["why"]


@pytest.mark.job("extended")
def test_repair_works_for_every_damaged_page(tmp_path: Path) -> None:
    """Corruption in any used page is detected. After the repair, data is valid or reported lost."""
    path = tmp_path / "node.db"
    store_with_entries(path)
    whole = path.read_bytes()
    found_at = []
    for page in range(len(whole) // PAGE_BYTES):
        for stale in tmp_path.iterdir():
            stale.unlink()
        path.write_bytes(whole)
        flip(path, page=page)
        report = check_store(home_hooks(), path, network=NETWORK)
        if report["ok"]:
            continue
        found_at.append(page)
        remedies = {finding["remedy"] for finding in report["findings"] if not finding["ok"]}
        assert "akshi-node fsck --repair" in remedies
        assert repair_store(home_hooks(), path, network=NETWORK, now_ms=77)["ok"]
        assert (tmp_path / "node.db.damaged-77").exists()
        left = check_store(home_hooks(), path, network=NETWORK)["findings"]
        # Only the gap in the audit log is permanent.
        assert {finding["what"] for finding in left if not finding["ok"]} <= {"audit"}, page
    assert len(found_at) >= 0.9 * len(whole) // PAGE_BYTES


def test_repair_keeps_the_journals_of_a_release_without_fleets(tmp_path: Path) -> None:
    path = tmp_path / "node.db"
    store_with_entries(path)
    database = Database.open(str(path), schemas=())
    with database.transaction():
        database.execute("DROP TABLE journal_members")
    leaf = database.value("SELECT pageno FROM dbstat WHERE name = 'audit' AND pagetype = 'leaf'")
    database.checkpoint()
    database.close()
    flip(path, page=leaf - 1)
    report = repair_store(home_hooks(), path, network=NETWORK, now_ms=77)
    assert "damaged file" in [finding["what"] for finding in report["findings"]]
    assert len(book(path).read("notes", after=None, limit=100)["entries"]) == ENTRIES


def test_repair_reports_losses_and_keeps_the_rest(tmp_path: Path) -> None:
    path = tmp_path / "node.db"
    store_with_entries(path)
    database = Database.open(str(path), schemas=())
    root = database.value("SELECT rootpage FROM sqlite_schema WHERE name = 'journal_entries'")
    leaves = database.rows(
        "SELECT pageno FROM dbstat WHERE name = 'audit' AND pagetype = 'leaf' ORDER BY path"
    )
    database.close()
    (leaf,) = leaves[len(leaves) // 2]
    assert root
    flip(path, page=leaf - 1, offset=0)  # the page's type, without which it is unreadable
    report = repair_store(home_hooks(), path, network=NETWORK, now_ms=77)
    said = {finding["what"]: finding["why"] for finding in report["findings"]}
    kept, _, rest = said["table audit"].partition(" ")
    assert 0 < int(kept) < ENTRIES
    assert rest == "rows kept unverified, others are lost"
    database = Database.open(str(path), schemas=())
    kept_ends = database.rows("SELECT min(seq), max(seq) FROM audit")
    database.close()
    assert kept_ends == [(1, ENTRIES)]  # read from both ends up to the corrupt page
    assert f"{ENTRIES} entries kept" in [why for what, why in said.items() if "notes" in what]
    assert len(book(path).read("notes", after=None, limit=100)["entries"]) == ENTRIES


def test_repair_moves_non_database_file_aside(tmp_path: Path) -> None:
    path = tmp_path / "node.db"
    path.write_bytes(b"not a database" * 1000)
    path.chmod(0o600)
    with pytest.raises(DatabaseDamaged):
        Database.open(str(path), schemas=())
    assert not check_store(home_hooks(), path, network=NETWORK)["ok"]
    report = repair_store(home_hooks(), path, network=NETWORK, now_ms=77)
    assert any("lost" in finding["why"] for finding in report["findings"])
    assert (tmp_path / "node.db.damaged-77").read_bytes().startswith(b"not a database")
    assert check_store(home_hooks(), path, network=NETWORK)["ok"]


def test_invalid_log_is_truncated(tmp_path: Path) -> None:
    path = tmp_path / "node.db"
    store_with_entries(path)
    database = Database.open(str(path), schemas=())
    with database.transaction():
        database.execute("DELETE FROM journal_entries WHERE seq = 20")
    database.close()
    assert not check_store(home_hooks(), path, network=NETWORK)["ok"]
    report = repair_store(home_hooks(), path, network=NETWORK, now_ms=77)
    kept, lost = (int(word) for word in report["findings"][0]["why"].split() if word.isdecimal())
    assert kept <= 20
    assert kept + lost == ENTRIES
    assert check_store(home_hooks(), path, network=NETWORK)["ok"]
    assert not (tmp_path / "node.db.damaged-77").exists()


@pytest.mark.parametrize(
    ("damage", "told"),
    [
        ("ALTER TABLE tasks_sent DROP COLUMN reason", "tasks_sent has no column reason"),
        ("DROP TABLE tasks_clock", "tasks_clock is missing"),
        ("ALTER TABLE journal_logs DROP COLUMN disputed", "journal_logs has no column disputed"),
    ],
)
def test_missing_table_or_column_is_repaired(tmp_path: Path, damage: str, told: str) -> None:
    path = tmp_path / "node.db"
    store_with_entries(path)
    database = Database.open(str(path), schemas=())
    with database.transaction():
        database.execute(damage)
    database.close()
    (finding,) = check_store(home_hooks(), path, network=NETWORK)["findings"]
    assert told in finding["why"]
    assert finding["remedy"] == "akshi-node fsck --repair"
    report = repair_store(home_hooks(), path, network=NETWORK, now_ms=77)
    said = {finding["what"]: finding["why"] for finding in report["findings"]}
    assert said["table audit"] == f"{ENTRIES} rows kept"
    assert check_store(home_hooks(), path, network=NETWORK)["ok"]
    Database.open(str(path), schemas=SCHEMAS).close()
