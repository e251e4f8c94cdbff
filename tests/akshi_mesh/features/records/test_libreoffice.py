"""A real LibreOffice opens an export or a generated workbook and saves it, to be imported."""

import csv
import random
import shlex
import subprocess
from decimal import Decimal

import pytest

from tests.akshi_mesh.features.records import generated_tables as tables
from tests.promises import world

pytestmark = pytest.mark.slow("libreoffice")

ITEMS = {
    "a1": {"name": 'Zoë; 家賃, "x"', "qty": 1200, "kg": 1.125, "due": "2027-03-04", "ok": True},
    "-b": {"name": "=1+1", "qty": -2, "kg": 0.1, "due": "2027-12-01", "ok": False},
    "c 3": {"name": "two\nlines", "qty": 0, "kg": 1234.5, "due": None, "ok": None},
    "'d": {"name": " +49 30", "qty": None, "kg": None, "due": "1999-01-02", "ok": True},
}
for number, item in enumerate(ITEMS.values()):
    item |= {"tags": ["cold", number], "zip": f"0123{number}", "price": [4, 2.5][number % 2]}
# A filter's options are the delimiter, the quote, the encoding (UTF-8), the first line, the types
# of columns, and the locale: 1033 is US English, and 1031 is German.
OPENING = {False: "CSV:44,34,76,1,,1033", True: "CSV:59,34,76,1,,1031"}
SAVING = {"xlsx": "xlsx", "csv": "csv:Text - txt - csv (StarCalc):59,34,76"}


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        node = world.node(directory, "shop")
        with world.running(node):
            node.process.client.records("items").update_many(ITEMS)
            yield node


def saved_again(path, extension, *options):
    folder = path.parent
    subprocess.run(
        [
            *("soffice", f"-env:UserInstallation={(folder / 'profile').as_uri()}", "--headless"),
            *(*options, "--convert-to", SAVING[extension], "--outdir", folder / "saved", path),
        ],
        check=True,
        capture_output=True,
    )
    return folder / "saved" / f"{path.stem}.{extension}"


@pytest.mark.parametrize("seed", range(2))
def test_generated_workbook_that_libreoffice_calculated_is_imported(node, tmp_path, seed):
    rows = tables.generated(seed)
    path = tmp_path / "a.xlsx"
    path.write_bytes(tables.with_openpyxl([row | {"sum": "=3*4"} for row in rows]))
    journal = f"generated{seed}"
    assert "no stored result" in node.type("records", "update-many", journal, str(path)).err
    node.must("records", "update-many", journal, str(saved_again(path, "xlsx")))
    found = {record.id: record.value for record in node.process.client.records(journal).list()}
    assert found == tables.as_stored([row | {"sum": 12} for row in rows])
    exported = tmp_path / "b.csv"
    node.must("records", "export", journal, f"--output={exported}")
    saved = saved_again(exported, "csv", f"--infilter={OPENING[False]}")
    assert "0 records written" in node.must("records", "update-many", journal, str(saved)).out


@pytest.mark.parametrize("has_semicolons", [False, True])
@pytest.mark.parametrize("extension", SAVING)
def test_export_that_libreoffice_saved_is_imported_again(node, tmp_path, extension, has_semicolons):
    exported = tmp_path / "items.csv"
    flags = ["--semicolons"] if has_semicolons else []
    done = node.must("records", "export", "items", "--output", str(exported), "--json", *flags)
    options = shlex.split(done.objects[0]["import_command"])[5:]
    saved = saved_again(exported, extension, f"--infilter={OPENING[has_semicolons]}")
    items = node.process.client.records("items")
    items.update("a1", {"qty": 1})  # only a version that has survived keeps this without a refusal
    assert "0 records written" in node.must("records", "update-many", "items", str(saved)).out
    items.update("a1", {"qty": ITEMS["a1"]["qty"]})
    if extension == "csv":
        assert len(next(csv.reader(saved.read_text().splitlines(), delimiter=";"))) == 10
    journal = f"{extension}-{has_semicolons}".lower()
    node.must("records", "update-many", journal, str(saved), *options)
    found = {record.id: record.value for record in node.process.client.records(journal).list()}
    # A spreadsheet may take a quoted number for a number, which then loses its leading zero.
    for item in found.values():
        item["zip"] = item["zip"].zfill(5)
    assert found == ITEMS
    again = node.must("records", "update-many", journal, str(saved), *options)
    assert "0 records written" in again.out


@pytest.mark.parametrize("has_semicolons", [False, True], ids=["english", "german"])
def test_libreoffice_sums_the_exported_columns(node, tmp_path, has_semicolons):
    draw = random.Random(1)
    costs = ["14.10", "1.125", "3", *(f"{draw.uniform(-50, 2_000):.2f}" for _ in range(30))]
    rows = {f"r{at}": {"cost": cost, "kg": float(cost), "qty": at} for at, cost in enumerate(costs)}
    journal = f"sums-{has_semicolons}".lower()
    node.process.client.records(journal).update_many(rows)
    exported = tmp_path / "sums.csv"
    flags = ["--semicolons"] if has_semicolons else []
    node.must("records", "export", journal, f"--output={exported}", *flags)
    formulas = [f"=SUM({column}2:{column}{len(rows) + 1})" for column in "BCD"]
    with exported.open("a") as file:
        file.write((";" if has_semicolons else ",").join(["sum", *formulas]))
    saved = saved_again(exported, "csv", f"--infilter={OPENING[has_semicolons]}")
    *_, sums = csv.reader(saved.read_text().splitlines(), delimiter=";")
    total = sum(map(Decimal, costs))
    assert list(map(Decimal, sums[1:4])) == [total, total, sum(range(len(rows)))]
