"""The node.db format number rises with each schema change, and migration tells 0.2 from 0.3."""

import re
from contextlib import closing

import pytest

from akshi_mesh.tables import TABLES
from sync.storage.database import Database
from tests.releases.nodes import RELEASES, ROOT, unpack_home
from tests.releases.schema import RECORDED, REMEDY, record, schema_lines

pytestmark = pytest.mark.slow("processes")

# Each has a file of its own, which is rebuilt if it is lost.
INDEXES = {
    ROOT / "sync/search.py",
    ROOT / "sync/tag_index.py",
    ROOT / "akshi_mesh/assistant/memory/recall_index.py",
}


def test_schema_matches_recording_for_its_format_number():
    assert schema_lines() == RECORDED.read_text().splitlines(), REMEDY


def test_every_created_table_is_in_recorded_schema():
    """The number would not cover such a table, and a repair would drop it."""
    files = {*ROOT.glob("akshi_mesh/**/*.py"), *ROOT.glob("sync/**/*.py")} - INDEXES
    source = "".join(file.read_text() for file in files)
    created = set(re.findall(r"CREATE TABLE IF NOT EXISTS (\w+)", source))
    assert created - {line.split()[2] for line in schema_lines()} == set()


@pytest.mark.parametrize(
    "change",
    [
        "CREATE TABLE birds (name TEXT) STRICT",
        "ALTER TABLE paired_browsers ADD COLUMN bird TEXT",
        "CREATE INDEX birds ON tasks_sent (title)",
    ],
)
def test_schema_recording_detects_each_kind_of_change(change):
    assert schema_lines((*TABLES, change)) != schema_lines()


def test_the_tables_of_a_released_format_cannot_be_recorded_again():
    with pytest.raises(SystemExit, match="a release has written format 9"):
        record(RECORDED.read_text().splitlines(), 9)


@pytest.mark.parametrize("release", [release for release in RELEASES if release != "c7dbeb3"])
def test_migration_marks_only_v0_2_home_as_v0_2(release, tmp_path):
    unpack_home(release, tmp_path)
    with closing(Database.open(str(tmp_path / "node.db"), schemas=TABLES)) as database:
        marks = set(database.rows("SELECT kind, name FROM kept_defaults"))
    expected = {("home 0.2", ""), ("agent 0.2", "clerk")}
    assert marks & expected == (expected if release == "87278921" else set())
