"""`total_table` adds only what belongs together, or says what is in doubt."""

import random
import re
from collections import Counter
from decimal import Decimal

import pytest

from tests.sandbox.builtin.file_desk import DESKTOP, desk
from tests.sandbox.builtin.table_files import formula, styled, sums, total, workbook
from tests.sandbox.reader.open_document_files import cell, ods, row
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture

__all__ = ["desk"]
DATED = "Date;Payee;Amount\n2026-03-02;A;10\n2026-03-03;B;25\n2026-03-04;C;7\n"
UNDATED = "Item;Amount\nRent;900\nFood;250\nBus;50\n"
WITHOUT = "Without the rows in doubt"


@pytest.mark.parametrize("name", ["Devise", "Moneda", "CCY", ""])
def test_currency_column_is_found_by_its_codes(desk, name):
    content = f"Item;{name};Amount\na;EUR;-100\nb;JPY;-3000\nc;eur.;-20\n"
    assert sums(total(desk, content)) == ["-120 EUR", "-3000 JPY"]


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        ("Type;Amount\nATM;-1\nPOS;-5", ["-6"]),
        ("Who;Amount\nBOB;-1\nALL;-5", ["-6"]),
        ("Payee;Amount\nPHP;-1\nBakery;-5", ["-6"]),
        ("Amount;Amount d'origine;Devise d'origine\n1;1;EUR\n5;900;JPY", ["6"]),
        ("Amount in EUR;Koers;Munt\n1;1;EUR\n5;180;JPY", ["6"]),
        ("Amount;Fee;Devise\n1;0;EUR\n5;0;XPF", ["1 EUR", "5 XPF"]),
        ("Amount;Devise\n$1;CAD\n$5;USD", ["1 CAD", "5 USD"]),
        ("Amount;Currency\n1;Euro\n5;Yen", ["1 Euro", "5 Yen"]),
    ],
)
def test_only_the_amounts_own_currencies_split_it(desk, content, expected):
    assert sums(total(desk, content), "Total of .*") == expected


@pytest.mark.parametrize("is_remote", [False, True])
def test_cell_formats_give_currencies(desk, is_remote):
    rows = [["a", styled(-120, "€")], ["b", styled(-3000, "¥")], ["c", styled(4, "km")]]
    desk.grants["documents"] = [DESKTOP]
    (desk.write if is_remote else desk.note)("trip.xlsx", workbook(["Item", "Amount"], *rows))
    result = desk.call("total_table", path="trip", column="amount")
    assert sums(result) == ["4", "-120 EUR", "-3000 ¥"]


def test_currency_column_overrides_an_inherited_format(desk):
    rows = [["EUR", styled(1, "€")], ["JPY", styled(5, "€")]]
    assert sums(total(desk, workbook(["CCY", "Amount"], *rows), "a.xlsx")) == ["1 EUR", "5 JPY"]


@pytest.mark.parametrize(
    ("content", "expected", "named"),
    [
        (DATED + ";Totale;42", "42", "Totale | 42"),
        (DATED + "Suma;;42", "42", "Suma |  | 42"),
        (UNDATED + "Spent so far;1200", "1200", "Spent so far | 1200"),
        (DATED + ";;42\n2026-04-01;D;3\n;;3\n2026-05-01;E;8\n2026-05-02;F;1\n;;9", "54", " | 9"),
        (DATED + ";;42\n2026-04-01;D;3", "45", " | 42"),
        (DATED + "2026-03-31;M;42\n2026-04-01;D;3\n2026-04-02;E;5\n2026-04-30;A;8", "50", "M | 42"),
        (UNDATED + "Fixed;1200\nGym;30\nFun;30\nAll;1230", "1230", "Fun | 30"),
        (DATED + ";Total;42\n;Budget;100\n;Remaining;58\n;Average;14", "42", "Budget | 100"),
        (UNDATED + "Suma;1200\nBudget;1000\nRemaining;-200", "1200", "Remaining | -200"),
        ("Item;Amount\na;-9\nb;-3\nSuma;-12\nBudget;20\nLeft;8", "-12", "Budget | 20"),
        (DATED + "2026-03-01;Opening balance;1000", "42", "Opening balance | 1000"),
        (UNDATED + "Total;1100", "1200", "Total | 1100"),
        ("Item;Amount\na;1\nb;2\nc;3\nd;4\nTotale;10", "10", "Totale | 10"),
        ("Item;Qty;Amount\na;1;60\nb;2;40\nNetto;;100\nIVA;;22\nTotale;;122", "122", "Netto"),
    ],
)
def test_summary_rows_are_left_out_and_named(desk, content, expected, named):
    result = total(desk, content)
    assert sums(result) == [expected]
    assert named in result.partition("Not counted")[2].partition("The header")[0]


@pytest.mark.parametrize(
    ("content", "counted", "without"),
    [
        (DATED + "2026-03-05;Dentist;42", "84", "42"),
        (DATED + "2026-03-05;Dentist;42\n2026-03-06;D;1", "85", "43"),
        (UNDATED + "Laptop;1200\nTea;4", "2404", "1204"),
        (UNDATED.replace("Rent", "Totale;1200\nRent"), "2400", "1200"),
        (UNDATED + "Total;1200\nBudget;2000", "3200", "1200"),
        (DATED.replace("\n", "\n;Saldo inicial;500\n", 1), "542", "42"),
        (DATED + "2026-03-31;;500", "542", "42"),
    ],
)
def test_doubtful_row_is_counted_and_the_other_total_given(desk, content, counted, without):
    result = total(desk, content)
    assert sums(result) == [counted]
    assert sums(result, WITHOUT) == [without]


def test_equal_amounts_without_dates_are_not_totals_of_each_other(desk):
    assert sums(total(desk, "Member;Amount\nAnn;10\nBob;10\nCy;10\nDi;10\n")) == ["40"]


def test_last_row_without_dates_may_be_an_expense(desk):
    result = total(desk, "Item;Amount\nCoffee;3\nTea;3\nLunch;6\n")
    assert sums(result, "Only if those are ordinary rows") == ["12"]


@pytest.mark.parametrize("content", [DATED, UNDATED, "Item;Amount\na;5\nb;5\nc;0\nd;2\n"])
def test_plain_table_raises_no_doubt(desk, content):
    assert not re.search("doubt|Not counted|[Ii]f ", total(desk, content))


@pytest.mark.parametrize(
    ("last", "expected"),
    [
        (formula("SUM(B2:B3)", 30), "35"),  # the stored result is out of date
        (formula("SUBTOTAL(109,Costs[Amount])", 10), "35"),
        (formula("B2-B3", -15), "35"),
        (formula("B3", 25), "60"),
        (formula("SUM(B2:B3)*0.2", 7), "42"),
        (formula("SUM(March!B2:B3)", 9), "44"),
    ],
)
def test_formula_is_left_out_if_it_sums_its_own_column(desk, last, expected):
    data = workbook(["Item", "Amount"], ["a", 10], ["b", 25], ["c", last])
    assert sums(total(desk, data, "a.xlsx")) == [expected]


def test_shared_formula_is_a_sum_in_each_of_its_columns(desk):
    first = '<c><f t="shared" si="0" ref="B4:C4">SUM(B2:B2)</f><v>1</v></c>'
    copy = '<c><f t="shared" si="0"/><v>10</v></c>'
    data = workbook(["Item", "Net", "Amount"], ["a", 1, 10], ["b", 2, 25], ["c", first, copy])
    assert sums(total(desk, data, "a.xlsx")) == ["35"]


@pytest.mark.parametrize(
    ("out", "into"), [("debit", "credit"), ("S", "H"), ("Af", "Bij"), ("", "CR")]
)
@pytest.mark.parametrize("name", ["Type", '" "'])
def test_unsigned_amounts_are_split_by_direction(desk, name, out, into):
    result = total(desk, f"Payee;Amount;{name}\na;10;{out}\nb;100;{into}\nc;5;{out}\n")
    found = re.findall(r"Total of Amount marked (.*): (\d+)", result)
    assert dict(found) == {out or "(empty)": "15", into: "100"}
    assert sums(result) == []
    assert sums(result, "together") == ["115"]


def test_any_two_marks_get_totals_besides_the_whole(desk):
    content = "Payee;Amount;Tipo\na;10;Uscita\nb;100;Entrata\nc;5;Uscita\n"
    result = total(desk, content)
    assert sums(result) == ["115"]
    assert "use these instead:\nEntrata: 100 in 1 rows\nUscita: 15 in 2 rows" in result
    assert "instead" not in total(desk, content.replace("10;", "-10;"))


def test_merged_category_covers_its_rows_but_a_merged_amount_counts_once(desk):
    rows = [["Food", "a", 10], ["", "b", 25], ["", "c"], ["Fuel", "d", 7], ["", "e", 100]]
    data = workbook(["Category", "Item", "Amount"], *rows, merged=["A2:A4", "C3:C4"])
    assert sums(total(desk, data, "a.xlsx", match="Food")) == ["35"]
    assert sums(total(desk, data, "a.xlsx", match="Fuel")) == ["7"]


def test_open_document_has_merges_currencies_and_formulas(desk):
    def money(value, code, more=""):
        return cell("x", f'value-type="currency" currency="{code}" value="{value}" {more}')

    rows = [
        row(cell("Category"), cell("Amount")),
        row(cell("Food", 'number-rows-spanned="3"'), money(120, "EUR")),
        row("<covered-table-cell/>", cell("¥3,000", 'value-type="float" value="3000"')),
        row("<covered-table-cell/>", money(3120, "EUR", 'formula="of:=SUM([.B2:.B3])"')),
    ]
    result = total(desk, ods(Trip="".join(rows)), "a.ods", match="Food")
    assert sums(result) == ["120 EUR", "3000 ¥"]


def test_rows_below_a_category_that_was_merged_are_named(desk):
    result = total(desk, "Category;Item;Amount\nFood;a;10\n;b;25\nFuel;c;7\n;d;1\n", match="Food")
    assert "1 rows that follow a match and leave its column empty" in result


SIDE_BY_SIDE = [["Food", 10, "", "Fuel", 7], ["Fuel", 7, "", "Food", 35], ["Food", 25]]


@pytest.mark.parametrize(("name", "expected"), [("Sum", ["35"]), ("Amount", ["35", "35"])])
def test_summary_beside_the_data_is_another_table(desk, name, expected):
    data = workbook(["Category", "Amount", "", "Category", name], *SIDE_BY_SIDE)
    assert sums(total(desk, data, "a.xlsx", match="Food")) == expected


def test_match_in_a_summary_without_a_gap_is_in_doubt(desk):
    rows = [cells[:2] + cells[3:] for cells in SIDE_BY_SIDE] + [["Rent", 900]]
    data = workbook(["Category", "Amount", "Kind", "Sum"], *rows)
    assert sums(total(desk, data, "a.xlsx", match="Food"), WITHOUT) == ["35"]


def test_spacer_column_does_not_split_a_table(desk):
    content = "Payee;No;;Amount;Note\nShop;1;;10;x\nBar;2;;25;y\n"
    assert sums(total(desk, content, match="shop")) == ["10"]


SPACED = "Payee;Amount;;Category;Balance\nShop;10;;Food;90\nBar;25;;Fun;65\nInn;7;;Food;58\n"


@pytest.mark.parametrize(
    "content",
    [
        "March;;;;\n" + SPACED,
        SPACED + "Total;42;;;\n",
        SPACED.replace("Shop", ";;;;100\nShop"),
        SPACED.replace("Bar", "Fun"),
    ],
    ids=["title", "total", "opening balance", "payee named like its category"],
)
def test_table_with_a_spacer_column_stays_whole(desk, content):
    assert sums(total(desk, content, match="Food")) == ["17"]


@pytest.mark.parametrize(
    "content",
    [
        "Item;Amount;;Account;Balance\nFood;10;;Bank;5\nBus;25;;;\nFood;7;;;\n",
        "Item;Amount;;Budget;100\nFood;10;;Spent;42\nBus;25;;Left;58\nFood;7;;;\n",
        "Item;Amount;;Kind;Sum\nFood;10;;Bus;25\nBus;25;;Food;17\nFood;7;;All;42\n",
    ],
    ids=["shorter", "no header", "repeated names"],
)
def test_table_beside_the_data_is_kept_apart(desk, content):
    result = total(desk, content, match="Food")
    assert "table 1 from the left" in result
    assert sums(result) == ["17"]


def test_shifted_row_is_reported_in_a_table_beside_another(desk):
    rows = "Item;Amount;;Kind;Sum\na;100;;Food;5\n" + "b;1;;;\n" * 60 + "c;7;50;;;\n"
    result = total(desk, rows)
    assert sums(result) == ["160"]
    assert "1 rows that could not be read" in result


@pytest.mark.parametrize(("last", "expected"), [("300", []), (2.5, []), ("300,00", ["13950.00"])])
def test_text_cells_of_a_workbook_have_their_own_decimal_mark(desk, last, expected):
    data = workbook(["Item", "Amount"], ["a", "1.250"], ["b", "12.400"], ["c", last])
    result = total(desk, data, "a.xlsx")
    assert sums(result) == expected
    assert expected or "1.250 can mean 1.250 or 1250" in result


def test_result_shows_header_ends_and_largest_amount_as_untrusted(desk):
    rows = "Saldo inicial;70\nb;1\nRent;-900\nd;2\ne;4\nf;8\n"
    result = total(desk, f"Item;Amount\n{rows}")
    assert "Item | Amount\nSaldo inicial | 70\ne | 4\nf | 8\nThe largest amount: Rent" in result
    assert re.fullmatch(r"<outside (\w+) from=files>\n.*\n</outside \1>", result, re.DOTALL)


def ledger(chance):
    """Return a random ledger, and its true sums by (direction, currency)."""
    has_dates = chance.random() < 0.7
    currencies = chance.choice([[""], [""], ["EUR"], ["EUR", "JPY"]])
    marks = chance.choice([[""], [""], ["S", "H"], ["Af", "Bij"]])
    scale = chance.choice([4, 40, 100_000])  # small amounts often equal a sum by chance
    has_subtotals = chance.random() < 0.5
    label = chance.choice(["", "Totale", "Yhteensä", "Total"])
    lines = []
    truth = Counter()

    def add(day, *cells):
        lines.append(";".join(map(str, [day, *cells] if has_dates else cells)))

    def add_sums(amounts):
        for (mark, currency), amount in amounts.items():
            add("", label, amount, currency, mark)

    add("Data", "Voce", "Amount", "Valuta", "Segno")
    for month in range(1, chance.randint(2, 4)):
        amounts = Counter()
        for day in range(1, chance.randint(4, 7)):
            mark = marks[day % len(marks)]
            currency = chance.choice(currencies)
            amount = chance.randint(1, scale)
            amounts[mark, currency] += amount
            add(f"2026-{month:02}-{day:02}", f"Shop {len(lines)}", amount, currency, mark)
        truth += amounts
        if has_subtotals:
            add_sums(amounts)
    if chance.random() < 0.5:
        add_sums(truth)
    return "\n".join(lines), dict(truth)


def test_generated_ledger_is_totaled_right_or_names_a_doubt(desk):
    chance = random.Random(90)
    right = 0
    for _ in range(300):
        content, truth = ledger(chance)
        result = total(desk, content)
        found = re.findall(r"Total of Amount(?: marked (\w+))?: (\d+) ?(\w*) in \d+ rows", result)
        is_right = {(mark, unit): Decimal(amount) for mark, amount, unit in found} == truth
        assert is_right or re.search("In doubt|Only if those", result), f"{content}\n{result}"
        right += is_right
    assert right >= 240  # a doubt is the exception
