"""Helpers for the tests of `total_table`."""

import re

from tests.sandbox.reader.excel_files import xlsx

# The formats of the styles 1 to 3, as Excel and LibreOffice write them.
_STYLES = """<styleSheet><numFmts><numFmt numFmtId="164" formatCode="#,##0.00\\ [$€-407]"/>
<numFmt numFmtId="165" formatCode='_-"¥"* #,##0_-;\\-"¥"* #,##0_-'/>
<numFmt numFmtId="166" formatCode='[$-409]0 "km"'/></numFmts><cellXfs><xf numFmtId="0"/>
<xf numFmtId="164"/><xf numFmtId="165"/><xf numFmtId="166"/></cellXfs></styleSheet>"""


def total(desk, content, name="a.csv", **arguments):
    desk.note(name, content)
    return desk.call("total_table", path=name, **{"column": "amount"} | arguments)


def sums(result, title=r"Total of \w+"):
    return re.findall(rf"{title}: (.*) in \d+ rows", result)


def formula(text, value):
    return f"<c><f>{text}</f><v>{value}</v></c>"


def styled(value, unit):
    return f'<c s="{"€¥k".index(unit[0]) + 1}"><v>{value}</v></c>'


def sheet(*rows):
    def cell(value):
        if not isinstance(value, str):
            return f"<c><v>{value}</v></c>"
        return value if value.startswith("<") else f'<c t="inlineStr"><is><t>{value}</t></is></c>'

    return "".join(f"<row>{''.join(map(cell, row))}</row>" for row in rows)


def workbook(*rows, merged=()):
    merges = "".join(f'<mergeCell ref="{cells}"/>' for cells in merged)
    behind = f"<mergeCells>{merges}</mergeCells>"
    return xlsx(sheet(*rows), behind=behind, more={"xl/styles.xml": _STYLES})
