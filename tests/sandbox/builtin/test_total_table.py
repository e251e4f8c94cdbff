"""`total_table`, on tables as people and banks save them."""

import random
import re
from datetime import date, timedelta
from decimal import Decimal

import pytest

from sandbox.reader import open_document, outline, text
from sandbox.reader.sheets import NO_RESULTS
from tests.sandbox.builtin.file_desk import DESKTOP, desk
from tests.sandbox.builtin.table_files import sheet, sums, total
from tests.sandbox.reader.excel_files import xlsx
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture

__all__ = ["desk"]
HEADER = "Date;Payee;Category;Amount\n"
PLAIN = f"{HEADER}2026-03-02;Café;Food;1200.10\n2026-03-14;Shop;Food;0.20\n2026-04-03;Shop;Food;5\n"


@pytest.mark.parametrize("is_remote", [False, True])
def test_thousands_of_rows_are_totaled_exactly(desk, is_remote):
    chance = random.Random(3)
    rows = [
        (
            date(2026, 1, 1) + timedelta(n % 200),
            chance.choice(["Food", "Pet food"]),
            Decimal(n) / 100,
        )
        for n in chance.choices(range(10**6), k=5_000)
    ]
    text = HEADER + "".join(f"{day:%d/%m/%Y};Shop;{kind};{amount}\n" for day, kind, amount in rows)
    desk.grants["documents"] = [DESKTOP]
    (desk.write if is_remote else desk.note)("Expenses.csv", text)
    result = desk.call(
        "total_table", path="expenses", column="Amount", match="food", period="March"
    )
    wanted = [amount for day, kind, amount in rows if (day.month, kind) == (3, "Food")]
    assert sums(result) == [str(sum(wanted))]
    assert f"{len(wanted)} of 5000 rows match" in result
    assert "only as part of a longer one" in result


@pytest.mark.parametrize(
    "content",
    [
        PLAIN.encode("utf-8-sig"),
        PLAIN.replace(";", "\t").encode("utf-16"),
        PLAIN.replace(".", ",").replace("\n", "\r\n").encode("cp1252"),
        PLAIN.replace(";", ",").replace("1200.10", '"1,200.10"'),
        PLAIN.replace("1200.10", "1\xa0200,10"),
        PLAIN.replace("Café", "Café | Bar"),
        PLAIN.replace("Food;1200.10", "Food.;\uff11\uff12\uff10\uff10\uff0e10"),
        "Account;123\n" * 15 + "Amount in EUR\n\n" + PLAIN + ";Total;Food;1205.30\n",
        PLAIN.replace("2026-03-02", "02.03.26").replace("2026-04-03", "3.4.2026"),
        PLAIN.replace("2026-03-02", "3/2/2026").replace("2026-03-14", "3/14/2026 9:30 AM"),
        PLAIN.replace("2026-03-02", "Mon, March 2nd, 2026").replace("2026-03-14", "14-Mar-26"),
        PLAIN.replace("2026-03-02", "20260302").replace("-14", "-14T10:00:00Z"),
    ],
)
def test_saved_forms_give_the_same_total(desk, content):
    assert sums(total(desk, content, match="food", period="2026-03")) == ["1200.30"]


@pytest.mark.parametrize(
    ("cells", "expected"),
    [
        (["(1.50)", "2.50-", "\u22123", "-$4", "5 DR"], ["-16.00 $"]),
        (["1.234", "0,50 €", "EUR 12,-"], ["1246.50 EUR"]),
        (["1'000.5", "1,00,000", "1e-05"], ["101000.50001"]),
        (["$1", "2 €"], ["1 $", "2 EUR"]),
        (["9" * 35, "0.01"], ["9" * 35 + ".01"]),
    ],
)
def test_amounts_are_read_with_sign_and_currency(desk, cells, expected):
    assert sums(total(desk, "Item;Amount\n" + "".join(f"a;{c}\n" for c in cells))) == expected


@pytest.mark.parametrize(
    ("content", "arguments", "why"),
    [
        ("Item;Amount\na;1.234\nb;5\n", {}, "1.234 can mean 1.234 or 1234"),
        ("Date;Amount\n01/02/2026;1\n", {"period": "February"}, "2026-02-01 or 2026-01-02"),
        (PLAIN + "2025-03-01;Shop;Food;1\n", {"period": "march"}, "2025, 2026"),
        (PLAIN, {"period": "last month"}, "period must be"),
        (PLAIN, {"column": "price"}, "Date | Payee | Category | Amount\n2026-03-02 | Café"),
        (PLAIN, {"group_by": "kind"}, "Date | Payee"),
        (PLAIN, {"match": "kind=food"}, "Date | Payee"),
        (PLAIN, {"match": "rent"}, "0 of 3 rows match"),
        ("Item;Amount\na;1\n", {"period": "2026"}, "no column of dates"),
        (b"%PDF-1.4", {}, "not a table"),
        pytest.param("Item;Amount\n" + "a;1\n" * 20_001, {}, "exceeds 20000 rows", id="long"),
        pytest.param(PLAIN + "a" * 20_001, {}, "could not be read completely", id="wide"),
    ],
)
def test_doubt_gives_a_reason_and_no_total(desk, content, arguments, why):
    result = total(desk, content, **arguments)
    assert why in result
    assert sums(result) == []


def test_unreadable_rows_are_reported(desk):
    more = "2026-03-03;A;Food;n/a\n2026-03-03;A;Food;1;50\nsoon;A;Food;7\n2026-03-04;A;Food;\n"
    result = total(desk, PLAIN + more, period="2026-03-01 to 2026-03-31")
    assert sums(result) == ["1200.30"]
    assert "3 rows that could not be read" in result
    assert "1 rows that have no Amount" in result


@pytest.mark.parametrize(
    ("last", "expected"),
    [
        ("Total;;;1205.30", "1205.30"),
        (";;;1205.30", "1205.30"),
        ("2026-04-30;Summe;;1205.30", "1205.30"),
        ("2026-04-30;Total;Fuel;50", "1255.30"),
    ],
)
def test_totals_row_is_left_out_but_a_payee_named_total_counts(desk, last, expected):
    assert sums(total(desk, PLAIN + last)) == [expected]


@pytest.mark.parametrize(
    ("group_by", "line"), [("payee", "Shop: 5.20 in 2 rows"), ("Month", "2026-04: 5 in 1 rows")]
)
def test_groups_have_their_own_totals(desk, group_by, line):
    assert line in total(desk, PLAIN, group_by=group_by)


@pytest.mark.parametrize("match", ["Payee = 'shop' AND category=food", "shop, food", "sho or x"])
def test_match_takes_columns_and_several_terms(desk, match):
    assert sums(total(desk, PLAIN, match=match)) == ["5.20"]


def test_year_may_be_a_number(desk):
    assert sums(total(desk, PLAIN, period=2026, match=None)) == ["1205.30"]


def test_workbook_has_a_total_for_each_sheet_with_the_column(desk):
    rows = [["Budget"], [], ["Date", "Amount"], ["2026-03-01", 1.234], ["2026-03-02", -1]]
    others = [sheet(*rows[:4]), sheet(["Hello"])]
    others = [f"<worksheet><sheetData>{other}</sheetData></worksheet>" for other in others]
    data = xlsx(sheet(*rows, ["Total", 0.234]), *others)
    result = total(desk, data, "a.xlsx", period="March 2026")
    assert sums(result) == ["0.234", "1.234"]
    assert "(positive 1.234, negative -1)" in result
    assert "Sheet S1" in result


def test_any_table_gives_a_result_or_a_reason(desk):
    pieces = ["1", "23", "2026", "03", ".", ",", "-", "/", " ", "€", "(", ")", "e", "mar", "Total"]
    pieces += ["²", "٣", "=", ":", " to ", '"', "|"]
    chance = random.Random(4)

    def cell():
        return "".join(chance.choices(pieces, k=chance.randrange(6)))

    for _ in range(300):
        rows = [";".join(cell() for _ in range(chance.randrange(6))) for _ in range(4)]
        arguments = {key: cell() for key in chance.sample(["match", "period", "group_by"], 1)}
        result = total(desk, PLAIN + "\n".join(rows), **arguments)
        assert "rows match" in result or result.startswith("Not called")


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (";;Food Total", ";;Fuel Total"),
        (";;Food Ergebnis", ";;Fuel Ergebnis"),
        ("2026-03-31;Subtotal;", "2026-04-30;Subtotal;"),
    ],
)
def test_subtotals_are_not_added_to_their_rows(desk, first, second):
    rows = "2026-03-02;A;Food;1\n2026-03-03;B;Food;2\n{};3\n2026-04-02;Total;Fuel;40\n{};40\n"
    result = total(desk, HEADER + rows.format(first, second) + ";;Grand Total;43\n")
    assert sums(result) == ["43"]
    assert "3 rows that are totals" in result


@pytest.mark.parametrize(
    ("header", "rows", "column", "expected"),
    [
        ("Currency;Amount", "EUR;1\nUSD;2", "amount", ["1 EUR", "2 USD"]),
        ("Amount;Original Amount;Original Currency", "1;1;EUR\n2;3;USD", "amount", ["3"]),
        ("Item;Amount in account currency", "a;1\nb;2", "amount", ["3"]),
        (
            "Amount;Currency;Local amount;Local currency",
            "1;GBP;1;GBP\n2;GBP;3;USD",
            "local amount",
            ["1 GBP", "3 USD"],
        ),
    ],
)
def test_amount_has_the_currency_of_its_own_column(desk, header, rows, column, expected):
    result = total(desk, f"{header}\n{rows}\n", column=column)
    assert re.findall(r"Total of .*: (.*) in \d+ rows", result) == expected


def test_word_does_not_match_within_others_if_it_occurs_by_itself(desk):
    rows = "Item;Amount\nRent March;900\nRents, garage;50\nCurrent account fee;5\n"
    result = total(desk, rows, match="rent")
    assert sums(result) == ["950"]
    assert "part of a longer one:\nCurrent account fee" in result


def test_number_does_not_match_within_a_longer_number(desk):
    result = total(desk, "Item;Amount\nRent flat 1;900\nRent flat 12;50\n", match="flat 1")
    assert sums(result) == ["900"]
    assert "part of a longer one:\nRent flat 12" in result


@pytest.mark.parametrize(
    ("name", "line"), [("Monthly plan", "2026-04: 5 in 1 rows"), ("Tax month", "Food: 1205.30")]
)
def test_month_means_a_column_only_if_its_name_has_that_word(desk, name, line):
    assert line in total(desk, PLAIN.replace("Category", name), group_by="month")


def test_workbook_row_with_a_remark_beside_it_counts(desk):
    data = xlsx(sheet(["Item", "Amount"], ["a", 1], ["b", 2, "ask Ann"], ["c", 4]))
    assert sums(total(desk, data, "a.xlsx")) == ["7"]


@pytest.mark.parametrize(
    ("period", "expected"), [("2026-03-14", "0.20"), ("2026-03-02 to 2026-03-14", "1200.30")]
)
def test_period_includes_its_first_and_last_day(desk, period, expected):
    assert sums(total(desk, PLAIN, period=period)) == [expected]


@pytest.mark.parametrize("content", [PLAIN, ";Payee;Amount\n0;Shop;5\n1;Shop;6\n"])
def test_empty_column_lists_the_columns(desk, content):
    result = total(desk, content, column="")
    assert "Payee | " in result
    assert not result.startswith("Not called")
    assert sums(result) == []


@pytest.mark.parametrize("period", ["Q1 2026", "2026-Q1", "2026Q1", "q1", "Q4 2025 to Q1 2026"])
def test_period_may_be_a_quarter(desk, period):
    rows = "2026-01-01;A;Food;1\n2026-03-31;B;Food;20\n2026-04-01;C;Food;300\n"
    assert sums(total(desk, HEADER + rows, period=period)) == ["21"]


def test_period_is_described_with_examples_that_work(desk):
    examples = desk.tools()["total_table"].schema["properties"]["period"]["description"]
    for period in re.split(", (?:or )?", examples):
        assert "rows match" in total(desk, PLAIN, period=period)


def test_tolerated_remedies_have_the_wording_of_the_reader(guest):
    from akshi_assistant.files.tables.sheets import _TOLERATED_REMEDIES

    remedies = [text._AS_UTF8, outline.AS_PDF, open_document._REPEATED.remedy, NO_RESULTS.remedy]
    for remedy, prefix in zip(remedies, _TOLERATED_REMEDIES, strict=True):
        assert remedy.startswith(prefix)


@pytest.mark.parametrize(
    "period", ["1 to 15 March 2026", "March 2026 to 4", "1 to 3", "2025-2026", "Q1-Q1 2026"]
)
def test_ambiguous_period_is_refused(desk, period):
    assert "period must be" in total(desk, PLAIN, period=period)


@pytest.mark.parametrize("period", ["3", "03/2026", "1 March 2026 to 15 March 2026", "Feb - Mar"])
def test_period_may_give_its_month_by_number_or_name(desk, period):
    assert sums(total(desk, PLAIN, period=period)) == ["1200.30"]


@pytest.mark.parametrize("name", ["JAN 2026", "2026 JAN", "ACT 2026", "INV-1001"])
def test_capitals_and_a_number_may_name_a_column(desk, name):
    result = total(desk, f"Item;{name}\na;1\nb;5\n", column=name)
    assert sums(result, f"Total of {name}") == ["6"]


def test_amount_may_have_a_rare_currency(desk):
    result = total(desk, "Item;Amount\na;BTC 0.5\nb;100 XPF\nc;INV-1001\n")
    assert sums(result) == ["0.5 BTC", "100 XPF"]
    assert "1 rows that could not be read" in result


def test_grouped_amount_is_not_a_date(desk):
    content = "Amount;Date\n1,005.50;2026-03-02\n2,010.25;2026-04-03\n"
    assert sums(total(desk, content, period="2026-03")) == ["1005.50"]
