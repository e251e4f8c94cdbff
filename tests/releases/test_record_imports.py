"""A file that release 0.10 imported stores the same values today."""

import csv
import io
import json
import random
import subprocess
import sys

import pytest

from tests.promises import world
from tests.releases.nodes import Node, python_of

pytestmark = pytest.mark.slow("processes")

FILES = 80
# Reads [path, ID column, types] from each line, and prints what that release would write.
RELEASED_READER = """
import json, pathlib, sys
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records.inputs import read_updates
for path, id_column, types in map(json.loads, sys.stdin):
    try:
        found = read_updates(pathlib.Path(path), None, None, id_column, types, keep_quotes=False)
    except UsageError:
        found = None
    print(json.dumps(found))
"""
IDS = ["A1", "A1 ", " A1", "Zoë", "Zoe\u0308", "17", "17.0", "007", "Total", "Sum:", "id", "'-1"]
NAMES = ["name", "Name", " qty", "QTY", "unit price", "a,b", "a;b", "2", "ID"]
CELLS = {
    "": ["", " ", " a ", "n/a", "2.0", "04/03/2027", "'=1", "x\ny", "id", "a;id;b;c", '"', "$3"],
    "integer": ["", "01234", "-0", "+5", " 7 ", "2.0", "3,00"],
    "number": ["", "1.500", "12,5", ".5", "1e3", "2", "0.100", "1234,567", "0.1234567890123456789"],
    "boolean": ["", "TRUE", "no", "1"],
    "array": ["", "[]", '[1, "a"]'],
    "object": ["", '{"a": 1.0}'],
}


def random_file(rng, stem):
    """Write a small table or JSON Lines file, and return the arguments for importing it."""
    id_column = rng.choice(["id", "id", "Key", ""])
    kinds = {name: rng.choice([*CELLS, ""]) for name in rng.sample(NAMES, rng.randint(0, 3))}
    at = rng.randint(0, len(kinds)) if id_column else 0
    rows = [list(kinds)]
    rows += [[rng.choice(CELLS[kind]) for kind in kinds.values()] for _ in range(rng.randint(1, 4))]
    header = rng.choice([id_column, id_column.upper()])
    for row, record_id in zip(rows, [header, *rng.sample(IDS, 4)], strict=False):
        row.insert(at, record_id)
    path = stem.with_suffix(rng.choice([".csv", ".csv", ".tsv", ".jsonl"]))
    if path.suffix == ".jsonl":
        objects = (dict(zip(rows[0], row, strict=True)) for row in rows[1:])
        path.write_text("\n".join(map(json.dumps, objects)))
        return str(path), id_column, []
    delimiter = "\t" if path.suffix == ".tsv" else rng.choice(",;|")
    text = io.StringIO()
    text.write(rng.choice(["", "", "\n", f"sep={delimiter}\n"]))
    csv.writer(text, delimiter=delimiter).writerows(rows)
    path.write_bytes(text.getvalue().encode(rng.choice(["utf-8", "utf-8-sig", "utf-16"])))
    return str(path), id_column, [f"{name.strip()}={kind}" for name, kind in kinds.items() if kind]


def test_files_that_were_imported_keep_their_values(tmp_path):
    rng = random.Random(1)
    files = [random_file(rng, tmp_path / f"f{number}") for number in range(FILES)]
    released = subprocess.run(
        [python_of("57baee13"), "-I", "-c", RELEASED_READER],
        input="\n".join(map(json.dumps, files)),
        capture_output=True,
        text=True,
        check=True,
    )
    expected = list(map(json.loads, released.stdout.splitlines()))
    assert sum(map(bool, expected)) > FILES // 2
    with world.directory() as directory, world.running(node := world.node(directory, "office")):
        for number, (path, id_column, types) in enumerate(files):
            if expected[number]:
                records = node.process.client.records(f"j{number}")
                records.update("seed", {"name": 1, "qty": 1.5, "unit_price": True})
                options = [f"--id={id_column}", *(f"--type={kind}" for kind in types)]
                node.must("records", "update-many", records.journal, path, *options)
                found = {record.id: record.value for record in records.list()}
                del found["seed"]
                assert canonical(found) == canonical(expected[number]), path


def canonical(value):
    return json.dumps(value, sort_keys=True)


def test_import_with_a_key_is_repeated_on_a_node_that_was_not_restarted(tmp_path):
    file = tmp_path / "rows.csv"
    file.write_text("id,n\n" + "".join(f"{number},1\n" for number in range(501)))
    words = ["records", "update-many", "items", str(file), "--idempotency-key=k"]
    with world.directory() as directory:
        old = Node(directory / "old", python_of("57baee13"))
        old.command("init")
        with old.running():
            assert "501 records written" in old.command(*words)
            old.command("records", "update", "items", "500", "n=2")
            assert "0 records written" in Node(old.home, sys.executable).command(*words)
