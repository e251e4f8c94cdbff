"""Tables of random values, and the files that real libraries write for them."""

import io
import random
from datetime import date, datetime, timedelta

WORDS = [
    "Zoë",
    "家賃",
    "a, b",
    "a;b",
    'say "hi"',
    "two\nlines",
    "007",
    "1.50",
    "n/a",
    "+46 70",
    "x",
]
START = datetime.fromisoformat("2020-01-01T00:00:01")
KINDS = {
    "text": lambda draw: " ".join(draw.choices(WORDS, k=draw.randint(1, 2))),
    "integer": lambda draw: draw.randint(-(10 ** draw.randint(1, 15)), 10 ** draw.randint(1, 15)),
    "number": lambda draw: draw.randint(-(10**7), 10**7) / 10 ** draw.randint(1, 4),
    "boolean": lambda draw: draw.random() < 0.5,
    "date": lambda draw: START.date() + timedelta(days=draw.randrange(9_000)),
    "datetime": lambda draw: START + timedelta(milliseconds=draw.randrange(10**11)),
}


def generated(seed):
    """Return rows with an ID, and a column named after each kind. Some cells are empty."""
    draw = random.Random(seed)
    names = draw.sample(list(KINDS), len(KINDS))
    return [
        {"id": f"r{number:02}"}
        | {name: KINDS[name](draw) if draw.random() < 0.9 else None for name in names}
        for number in range(30)
    ]


def as_stored(rows):
    """Return the records that `rows` must become."""

    def stored(value):
        if isinstance(value, datetime):
            return value.isoformat(timespec="milliseconds" if value.microsecond else "seconds")
        return value.isoformat() if isinstance(value, date) else value

    return {
        row["id"]: {name: stored(value) for name, value in row.items() if name != "id"}
        for row in rows
    }


def with_openpyxl(rows):
    import openpyxl

    book = openpyxl.Workbook()
    for cells in (rows[0], *(row.values() for row in rows)):
        book.active.append(list(cells))
    file = io.BytesIO()
    book.save(file)
    return file.getvalue()


def with_xlsxwriter(rows):
    import xlsxwriter

    file = io.BytesIO()
    with xlsxwriter.Workbook(file, {"default_date_format": "dd.mm.yyyy"}) as book:
        sheet = book.add_worksheet()
        for line, cells in enumerate([["Stock"], rows[0], *(row.values() for row in rows)]):
            sheet.write_row(line, 2, list(cells))
    return file.getvalue()


def with_pandas(rows):
    import pandas as pd

    file = io.BytesIO()
    pd.DataFrame(rows).to_excel(file)
    return file.getvalue()


def with_pandas_as_csv(rows):
    import pandas as pd

    return pd.DataFrame(rows).to_csv(sep=";", decimal=",").encode()
