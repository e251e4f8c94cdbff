"""Each table of `sync` is used only through `sync`."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from sync.tasks.steps import CONFIRMATIONS, STEPS

ROOT = Path(__file__).parent.parent
PACKAGES = ("akshi_mesh", "sandbox", "identity")
# These indexes are databases of their own, whose tables have everyday names.
OTHER_DATABASES = ("sync/search.py", "sync/tag_index.py")
# These declare the life cycle of every table, by its name.
LISTS = tuple(f"akshi_mesh/storage/{name}.py" for name in ("catalog", "leftovers", "losses"))
FIELDS = ("tasks_running", "tasks_parked")  # the API has fields with the names of these tables
CREATED = re.compile(r"CREATE (?:VIRTUAL )?(?:TABLE|VIEW) IF NOT EXISTS (\w+)")
IN_STATEMENT = re.compile(r"\b(?:FROM|JOIN|INTO|UPDATE|TABLE|ON|REFERENCES)\s+(\w+)")


def strings_in(source: str) -> Iterator[str]:
    """Yield each string and each literal part of an f-string, except for docstrings."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in set(nodes) - docstrings:
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value


def tables_of_sync() -> set[str]:
    paths = set((ROOT / "sync").rglob("*.py")) - {ROOT / name for name in OTHER_DATABASES}
    names = {name for path in paths for name in CREATED.findall(path.read_text())}
    return names | {STEPS.table, CONFIRMATIONS.table}


def tables_named(source: str, tables: set[str]) -> set[str]:
    """Return the `tables` that statements use, or that a string names on its own."""
    found = set(re.findall(r'has_table\("(\w+)"\)', source))
    for text in strings_in(source):
        found.update(IN_STATEMENT.findall(text))
        if "_" in text and text not in FIELDS:  # "consumers" is also an ordinary word
            found.add(text)
    return found & tables


def test_statements_and_bare_names_count_but_docstrings_do_not() -> None:
    source = """
'SELECT 1 FROM tasks_sent'
database.rows(f"SELECT {columns} FROM conversations JOIN posts")
database.has_table("journal_files")
print("consumers", "no permits", info["tasks_running"])
"""
    assert tables_named(source, tables_of_sync()) == {"conversations", "journal_files"}


def test_only_sync_uses_its_tables() -> None:
    tables = tables_of_sync()
    any_table = re.compile("|".join(tables))
    used = set()
    for package in PACKAGES:
        for path in set((ROOT / package).rglob("*.py")) - {ROOT / name for name in LISTS}:
            if any_table.search(source := path.read_text()):  # parsing is slower
                file = path.relative_to(ROOT).as_posix()
                used |= {(file, table) for table in tables_named(source, tables)}
    assert not used, "move these statements into the module of sync that owns the table"
