"""Fixtures that import files into a new journal of a real node."""

import io
from uuid import uuid4

import pytest

from tests.promises import world


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        node = world.node(directory, "office")
        with world.running(node):
            yield node


@pytest.fixture
def records(node):
    return node.process.client.records(f"j{uuid4().hex[:12]}")


@pytest.fixture
def load(node, records, tmp_path):
    def load(content, *options, name="rows.csv", code=0):
        file = tmp_path / name
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        before = values(records)
        done = node.type("records", "update-many", records.journal, str(file), *options)
        assert done.code == code, done.err
        assert code == 0 or values(records) == before
        return done

    return load


def values(records):
    return {record.id: record.value for record in records.list()}


def column(records, name):
    return [fields.get(name) for fields in values(records).values()]


def sheet_rows(*rows, first=1):
    """Return the XML of rows. A cell is text, a number, or the XML after "<c "."""

    def cell(value):
        if not isinstance(value, str):
            return f"<c><v>{value}</v></c>"
        if value.endswith("</c>"):
            return f"<c {value}"
        return f'<c t="inlineStr"><is><t>{value}</t></is></c>'

    return "".join(
        f'<row r="{number}">{"".join(map(cell, row))}</row>'
        for number, row in enumerate(rows, first)
    )


def workbook(*rows, merged=()):
    """Return a file of XlsxWriter. A cell is a value, or a value and its number format."""
    import xlsxwriter

    file = io.BytesIO()
    with xlsxwriter.Workbook(file) as book:
        sheet = book.add_worksheet()
        for cells in merged:
            sheet.merge_range(cells, "")
        for line, row in enumerate(rows):
            for at, cell in enumerate(row):
                value, code = cell if isinstance(cell, tuple) else (cell, "General")
                sheet.write(line, at, value, book.add_format({"num_format": code}))
    return file.getvalue()
