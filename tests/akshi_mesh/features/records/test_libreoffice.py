"""A real LibreOffice opens an export and saves it, and the result is imported again."""

import csv
import shlex
import subprocess

import pytest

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


@pytest.mark.parametrize("has_semicolons", [False, True])
@pytest.mark.parametrize("extension", SAVING)
def test_export_that_libreoffice_saved_is_imported_again(node, tmp_path, extension, has_semicolons):
    exported = tmp_path / "items.csv"
    flags = ["--semicolons"] if has_semicolons else []
    done = node.must("records", "export", "items", "--output", str(exported), "--json", *flags)
    options = shlex.split(done.objects[0]["import_command"])[5:]
    subprocess.run(
        [
            *("soffice", f"-env:UserInstallation={(tmp_path / 'profile').as_uri()}", "--headless"),
            f"--infilter={OPENING[has_semicolons]}",
            *("--convert-to", SAVING[extension], "--outdir", tmp_path / "saved", exported),
        ],
        check=True,
        capture_output=True,
    )
    saved = tmp_path / "saved" / f"items.{extension}"
    if extension == "csv":
        assert len(next(csv.reader(saved.read_text().splitlines(), delimiter=";"))) == 9
    journal = f"{extension}-{has_semicolons}".lower()
    node.must("records", "update-many", journal, str(saved), *options)
    found = {record.id: record.value for record in node.process.client.records(journal).list()}
    # A spreadsheet may take a quoted number for a number, which then loses its leading zero.
    for item in found.values():
        item["zip"] = item["zip"].zfill(5)
    assert found == ITEMS
    again = node.must("records", "update-many", journal, str(saved), *options)
    assert "0 records written" in again.out
