"""Tables that real libraries write import with the values that were put in."""

import pytest

from tests.akshi_mesh.features.records import generated_tables as tables
from tests.akshi_mesh.features.records import importer

pytestmark = pytest.mark.slow("extended")
node = importer.node
records = importer.records
load = importer.load


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("writer", ["openpyxl", "xlsxwriter", "pandas", "pandas_as_csv"])
def test_table_is_stored_and_its_export_changes_nothing(
    node, load, records, tmp_path, writer, seed
):
    rows = tables.generated(seed)
    content = getattr(tables, f"with_{writer}")(rows)
    is_csv = writer.endswith("csv")
    types = [f"--type={kind}={kind}" for kind in tables.KINDS if is_csv]
    name = "a.csv" if is_csv else "a.xlsx"
    load(content, *types, name=name)
    assert importer.values(records) == tables.as_stored(rows)
    assert "0 records written" in load(content, name=name).out
    options = ["--semicolons"] if seed % 2 else []
    path = tmp_path / "out.csv"
    node.must("records", "export", records.journal, f"--output={path}", *options)
    assert "0 records written" in load(path.read_bytes()).out
