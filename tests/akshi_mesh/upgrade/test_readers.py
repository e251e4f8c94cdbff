"""The retired setting `writes = "shared"` becomes a stored flag."""

from contextlib import closing

from akshi_mesh.features.journal.tables import TABLES
from akshi_mesh.upgrade.readers import keep_refusing
from sync.journal.tables.differences import DifferenceTable
from sync.journal.terms import Mark
from sync.storage.database import MEMORY, Database

HUB = bytes(32)


def test_flag_needs_both_the_setting_and_a_read_only_mark():
    settings = [{"name": name, "writes": "shared"} for name in ("prices", "sales")]
    with closing(Database.open(MEMORY, schemas=TABLES)) as database, database.transaction():
        table = DifferenceTable(database)
        table.keep_marks(HUB, {"prices": Mark.READ_ONLY, "readings": Mark.READ_ONLY})
        (note,) = keep_refusing(database, [{"journals": [*settings, {"name": "readings"}]}])
        flags = [table.accepted_read_only(name) for name in ("prices", "sales", "readings")]
    assert flags == [{HUB}, set(), set()]
    assert "sales" in note
