"""The catalog agrees with the schema and the home, and a purge deletes exactly what it declares."""

from contextlib import closing
from pathlib import Path

import pytest

from akshi_mesh.process.home import Home
from akshi_mesh.storage.catalog import CATALOG, DELETED, SIGNED, is_copied, purge_agent
from akshi_mesh.storage.stored_files import IN_HOME
from akshi_mesh.tables import TABLES
from sync.journal.repair_tables import SIGNED_TABLES
from sync.storage.database import MEMORY, Database


@pytest.fixture
def database():
    with closing(Database.open(MEMORY, schemas=TABLES)) as database:
        yield database


def columns(database, table):
    return dict(database.rows("SELECT name, type FROM pragma_table_info(?)", (table,)))


def test_each_table_is_declared(database):
    sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name != 'sqlite_sequence'"
    assert set(CATALOG) == {name for (name,) in database.rows(sql)}


def test_each_table_that_names_an_agent_says_what_a_purge_does(database):
    naming = {name for name in CATALOG if "agent" in columns(database, name)}
    assert naming == {name for name, table in CATALOG.items() if table.purge}


def test_each_path_of_the_home_is_declared():
    home = Home(Path("/home"))
    names = [name for name, value in vars(Home).items() if hasattr(value, "relative")]
    paths = {getattr(home, name).relative_to(home.path) for name in names} - {Path("security")}
    assert len(paths) > 20
    for path in paths:
        assert any(part.full_match(key) for part in (path, *path.parents) for key in IN_HOME), path


def test_repair_leaves_only_journal_tables_to_the_check_of_signatures():
    assert {name for name in CATALOG if CATALOG[name].repair is SIGNED} == set(SIGNED_TABLES)
    assert all(is_copied(name) or name.startswith("journal_") for name in CATALOG)
    assert is_copied("sqlite_sequence")


def test_purge_deletes_only_one_agents_rows_in_the_declared_tables(database):
    naming = [name for name, table in CATALOG.items() if table.purge]
    for table in naming:
        for number, agent in enumerate(("old", "older")):
            samples = {"TEXT": agent, "BLOB": agent.encode(), "INTEGER": number}
            row = [samples[kind] for kind in columns(database, table).values()]
            database.execute(f"INSERT INTO {table} VALUES ({', '.join('?' * len(row))})", row)
    with database.transaction():
        purge_agent(database, "old")
    for table in naming:
        left = [agent for (agent,) in database.rows(f"SELECT agent FROM {table} ORDER BY 1")]
        assert left == (["older"] if CATALOG[table].purge is DELETED else ["old", "older"]), table
