"""Excel files: each part is read or reported, and cost depends only on filled cells."""

import datetime
import tracemalloc
from types import SimpleNamespace

import pytest

from sandbox.reader import office, sheets
from tests.sandbox.reader.excel_files import xlsx
from tests.sandbox.reader.in_process import answer_for, read
from tests.sandbox.reader.office_files import damaged, paragraph, related, xml


def text(value: str, at: str = "") -> str:
    return f'<c r="{at}" t="inlineStr"><is><t>{value}</t></is></c>'


def test_header_is_found_below_title_and_uncomputed_formulas_are_noted() -> None:
    rows = (
        f"<row>{text('All rents')}</row><row>{text('name')}{text('since')}{text('rent')}</row>"
        f'<row>{text("Ann")}<c s="1"><v>46023</v></c><c r="C3"><f>9+931</f><v>940</v></c></row>'
    )
    assert read(xlsx(rows), "a.xlsx") == (
        [("Rents", "", "All rents"), ("Rents", "name | since | rent", "Ann | 2026-01-01 | 940")],
        [],
    )
    ((_, _, why),) = read(xlsx(rows.replace("<v>940</v>", "<v/>")), "a.xlsx")[1]
    assert why.startswith("some of its formulas have no stored result")


@pytest.mark.parametrize(
    ("attributes", "value", "shown"),
    [
        ("", "0.30000000000000004", "0.3"),
        ("", "many", "many"),
        ('s="1"', "46023.5", "2026-01-01 12:00:00"),
        ('s="1"', "32", "1900-02-01"),
        ('s="1"', "0.375", "09:00:00"),
        ('s="1"', "1e9", "1000000000"),
        ('s="1"', "-1", "-1"),
        ('s="2"', "1.5", "36:00:00"),
        ('s="2"', "-0.0625", "-01:30:00"),
        ('s="1"', "46450.99999652778", "2027-03-04 23:59:59.700"),
        ("", "1798761600123457", "1798761600123457"),
        ('s="3"', "14", "14"),
        ('s="4"', "900", "~~900~~"),
        ('s="99"', "7", "7"),
        ('t="b"', "0", "False"),
        ('t="e"', "#DIV/0!", "#DIV/0!"),
        ('t="d"', "2026-01-01T00:00:00", "2026-01-01"),
        ('t="s"', "0", "a b"),
        ('t="s"', "1", "家賃"),
        ('t="s"', "2", "10^6"),
    ],
)
def test_cell_values_are_formatted_as_displayed(attributes, value, shown) -> None:
    data = xlsx(f"<row><c {attributes}><v>{value}</v></c></row>")
    assert read(data, "a.xlsx") == ([("Rents", "", shown)], [])


def test_zero_is_no_result_in_a_workbook_that_asks_to_be_calculated() -> None:
    rows = "<row><c><v>0</v></c><c><f>2*3</f><v>0</v></c><c><f>2*3</f><v>6</v></c></row>"
    assert read(xlsx(rows), "a.xlsx")[1] == []
    ((_, _, why),) = read(xlsx(rows, book='<calcPr fullCalcOnLoad="1"/>'), "a.xlsx")[1]
    assert why.startswith("some of its formulas have no stored result")


def test_dates_honor_the_1904_date_system() -> None:
    data = xlsx('<row><c s="1"><v>1</v></c></row>', book='<workbookPr date1904="1"/>')
    assert read(data, "a.xlsx")[0] == [("Rents", "", "1904-01-02")]


def test_distant_cells_do_not_inflate_memory_use() -> None:
    rows = f"<row>{text('name', 'C3')}{text('rent')}{text('note', 'XFD3')}</row>"
    rows += f"<row>{text('Ann', 'C4')}{text('940')}{text('late', 'XFD4')}</row>" * 200
    data = xlsx(f'{rows}<row r="1048576">{text("stray", "XFC1048576")}</row>')
    read(xlsx(""), "loads the libraries.xlsx")
    tracemalloc.start()
    found, (_, peak_bytes) = read(data, "a.xlsx"), tracemalloc.get_traced_memory()
    tracemalloc.stop()
    lines = "Ann | 940 | … | note: late\n" * 200 + "… | stray"
    assert found == ([("Rents", "name | rent | … | note", lines)], [])
    assert peak_bytes < 2 << 20


@pytest.mark.parametrize(
    ("bad", "kept", "why"),
    [
        ("no XML", [], "it is damaged, so text may be missing (xl/S1.xml)"),
        (
            f"<a><row>{text('1')}</row><row><c",
            ["1"],
            "it is damaged, so text may be missing (xl/S1.xml)",
        ),
        (
            f'<row><c t="s"><v>99</v></c>{text("1")}</row>',
            ["1"],
            "its sheet S1 has cells whose text is lost",
        ),
        (" " * (1 << 20), [], "its sheet S1: it unpacks to more than 1 MiB"),
    ],
    ids=["no XML", "cut off", "bad cell", "too large"],
)
def test_corrupt_sheet_or_cell_does_not_affect_the_others(bad, kept, why, monkeypatch) -> None:
    monkeypatch.setattr(office, "UNPACKED_BYTES_MAX", 1 << 20)
    good = f"<row>{text('tea')}</row>"
    sections, notes = read(xlsx(good, bad, good), "a.xlsx")
    assert ([text for _, _, text in sections], notes) == (["tea", *kept, "tea"], [(0, 0, why)])


def test_text_boxes_charts_comments_and_footers_are_read() -> None:
    more = {
        "xl/_rels/Rents.xml.rels": related(("drawing", "d.xml"), ("comments", "n.xml")),
        "xl/d.xml": xml(f"<col>3</col><sp>{paragraph('Prices exclude delivery.')}</sp>"),
        "xl/_rels/d.xml.rels": related(("chart", "c.xml")),
        "xl/c.xml": xml(f"<title>{paragraph('Sales')}</title><ser><v>940</v></ser>"),
        "xl/n.xml": xml('<comment ref="A1"><text><r><t>Cold</t></r></text></comment>'),
    }
    margins = '<a>&L&"Arial,Bold"&12Q&&A&Runtil May</a><b>&CPage &P of &N</b>'.replace("&", "&amp;")
    data = xlsx(
        f"<row>{text('940')}</row>", behind=f"<headerFooter>{margins}</headerFooter>", more=more
    )
    assert read(data, "a.xlsx") == (
        [
            ("Rents", "", "940"),
            ("Rents > Text boxes", "", "Prices exclude delivery."),
            ("Rents > Chart", "", "Sales"),
            ("Rents > Comments", "", "A1: Cold"),
            ("Rents > Header and footer", "", "Q&A until May"),
        ],
        [],
    )


def test_unread_images_and_embedded_files_are_noted() -> None:
    more = {
        "xl/_rels/Rents.xml.rels": related(("drawing", "d.xml"), ("oleObject", "d.xml")),
        "xl/d.xml": xml("<pic/>"),
    }
    sections, notes = read(xlsx("", more=more), "a.xlsx")
    assert (sections, [why[:19] for _, _, why in notes]) == (
        [],
        ["the text in its pic", "other files are emb"],
    )


def test_xls_is_read_per_sheet_and_unread_parts_are_noted(monkeypatch) -> None:
    rows = [["", ""], ["", 0.1 + 0.2, datetime.datetime.fromisoformat("2026-01-01")]]
    good = {"Rents": SimpleNamespace(height=2, iter_rows=lambda: rows)}
    book = SimpleNamespace(sheet_names=["Bad", "Rents"], get_sheet_by_name=good.__getitem__)
    monkeypatch.setattr(sheets, "CalamineWorkbook", SimpleNamespace(from_filelike=lambda _: book))
    assert read(b"\xd0\xcf\x11\xe0\xb6\x01\x12\x00", "a.xls") == (
        [("Rents", "", "0.3 | 2026-01-01")],
        [(0, 0, "its sheet Bad is broken"), (0, 0, "its comments and text boxes are not read")],
    )


def test_corrupt_xlsx_gives_text_or_a_note() -> None:
    for data in damaged(xlsx("<row><c><v>1</v></c></row>")):
        assert read(data, "a.xlsx") != ([], [])


def test_only_the_form_cells_has_types_and_repeats_merged_text():
    rows = """<row r="2"><c t="str"><v>Food</v></c><c><v>5</v></c></row>
    <row r="3"><c r="B3"><f>SUM(B1:B2)</f><v>5</v></c></row>"""
    data = xlsx(rows, behind='<mergeCells><mergeCell ref="A2:A3"/></mergeCells>')
    assert answer_for(data, "a.xlsx", table_form="rows")["sections"] == [
        {"text": "Food\t5", "heading": "Rents"},
        {"text": "\t5", "heading": "Rents"},
    ]
    assert answer_for(data, "a.xlsx", table_form="cells")["sections"] == [
        {"text": "Food\t5", "heading": "Rents", "types": "\tnumber"},
        {"text": "Food\t5", "heading": "Rents", "types": "\tsum"},
    ]
