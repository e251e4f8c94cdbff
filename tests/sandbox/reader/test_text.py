"""Texts, tables, web pages and mails as people save them."""

import random
from email.message import EmailMessage

import pytest

from tests.sandbox.reader.in_process import answer_for, read
from tests.sandbox.reader.test_pdf import FULL_PAGE, line, pdf

GERMAN = "Die Kündigung ist im März fällig."


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        *((GERMAN, one) for one in ("utf-8-sig", "utf-16", "utf-16-be", "utf-32", "latin-1")),
        ("Аренда квартиры стоит 940 евро в месяц.", "cp1251"),
        ("Аренда квартиры стоит 940 евро в месяц.", "koi8-r"),
        ("Аренда квартиры стоит 940 евро в месяц.", "utf-16-le"),
        ("公寓的租金是每月940欧元。", "gbk"),
        ("家賃は月940ユーロです。", "shift_jis"),
        ("家賃は月940ユーロです。", "iso2022_jp"),
        ("Czynsz za mieszkanie w Łodzi wynosi 940 zł", "cp1250"),
    ],
)
def test_any_common_encoding_is_read(text, encoding) -> None:
    assert read(f"{text}\r\n".encode(encoding), "a.txt") == ([text], [])


def test_a_guess_and_bad_bytes_are_named() -> None:
    texts, ((_, _, why),) = read("Gebühr 940 €".encode("cp1252"), "a.txt")
    assert (texts, "not certain" in why) == (["Gebühr 940 €"], True)
    texts, ((_, _, why),) = read(GERMAN.encode() * 3 + b"\xff", "a.txt")
    assert (texts, why) == (
        [GERMAN * 3 + "\ufffd"],
        "some of its bytes are not utf-8, and are left out",
    )


def test_each_section_has_its_headings() -> None:
    text = "Policies\n========\nAll.\n## Car\nKX1\n```\n# code\n```\n## House\nKX2\n# To do\n"
    assert read(text.encode(), "a.md")[0] == [
        ("Policies", "", "All."),
        ("Policies > Car", "", "KX1\n```\n# code\n```"),
        ("Policies > House", "", "KX2"),
        "To do",
    ]
    assert read(b"# a comment\nx = 1", "a.py")[0] == ["# a comment\nx = 1"]
    table = b"Rents:\n| name | rent |\n|---|--:|\n| ann | 940 |\n\nThat is all."
    assert read(table, "a.md")[0] == ["Rents:", ("", "name | rent", "ann | 940"), "That is all."]


@pytest.mark.parametrize("delimiter", [",", ";", "\t"])
def test_each_section_of_a_table_has_its_header(delimiter) -> None:
    rows = [["name", "rent"], *([f"unit{number}", '"9,40"'] for number in range(2_000))]
    sections, _ = read("\r\n".join(map(delimiter.join, rows)).encode("utf-8-sig"), "rent.CSV")
    assert {header for _, header, _ in sections} == {"name | rent"}
    assert len(sections) > 1
    lines = [row for _, _, text in sections for row in text.split("\n")]
    assert lines == [f"unit{number} | 9,40" for number in range(2_000)]


def test_titles_and_groups_above_a_table_are_not_its_header() -> None:
    text = "Exported,2026\n,\nWho,,Money,\nname,city,rent,fee\nAnn\0,Oslo,940,12\n"
    assert read(text.encode(), "a.csv")[0] == [
        "Exported | 2026\nWho |  | Money",
        ("", "name | city | rent | fee", "Ann | Oslo | 940 | 12"),
    ]


def test_a_web_page_is_read_as_a_browser_shows_it() -> None:
    page = """<meta charset=windows-1250><style>p {}</style><script>go()</script><h1>Łódź</h1>
    <p>The <b>ferry</b> leaves
    at&#32;9:40.<p>Bring <input value=KX1><input type=hidden value=no>
    <table><caption>Fares</caption><tr><th>day<th>kind<th>fare
    <tr><td rowspan=2>Mon<td>car<td>9<tr><td>bike<td>2</table>
    <table><tr><td><h2>Back</h2>At six.</table></html>Late"""
    assert read(page.encode("cp1250"), "booking.html") == (
        [
            ("Łódź", "", "The ferry leaves at 9:40.\n\nBring  KX1\n\nFares"),
            ("Łódź", "day | kind | fare", "Mon | car | 9\nMon | bike | 2"),
            ("Łódź > Back", "", "At six.\n\nLate"),
        ],
        [],
    )
    assert read(b"<script src=app.js></script>", "a.html")[1] == [
        (0, 0, "its scripts may show more text")
    ]


def test_a_mail_is_read_with_its_attachments() -> None:
    mail = EmailMessage()
    mail["Subject"], mail["From"] = "Gebühr", "ann@example.org"
    mail.set_content("See the HTML.")
    mail.add_alternative("<p>Die Gebühr ist fällig.", subtype="html", charset="latin-1")
    mail.add_attachment(
        pdf(line(b"940 euros"), FULL_PAGE), "application", "pdf", filename="fee.pdf"
    )
    mail.add_attachment(bytes(99), "application", "zip", filename="all.zip")
    sections, notes = read(bytes(mail), "a.eml")
    assert sections[:2] == [
        ("Gebühr", "", "From: ann@example.org\n\nDie Gebühr ist fällig."),
        ("Gebühr > fee.pdf", "", "940 euros"),
    ]
    assert [why.partition(":")[0] for _, _, why in notes] == [
        "its attachment fee.pdf, page 2",
        "its attachment all.zip",
    ]
    box = b"From a Mon May  1 10:00:00 2026\nSubject: %s\n\ntea\n\n"
    assert read(box % b"one" + box % b"two", "a.mbox")[0] == [
        ("one", "", "tea"),
        ("two", "", "tea"),
    ]


@pytest.mark.parametrize(
    ("data", "name", "kind"),
    [
        (b"\xff\xd8\xff\xe0\0\x10JFIF\0\1\1\0", "a.jpg", "other"),
        (b"\xd0\xcf\x11\xe0" + bytes(range(256)), "a.doc", "unsupported"),
        (b"{\\rtf1 tea}", "a.doc", "unsupported"),
        (bytes(range(256)), "a.txt", "unsupported"),
        (b"PK", "a.docx", "docx"),
    ],
)
def test_what_is_not_read_has_a_note(data, name, kind) -> None:
    answer = answer_for(data, name)
    assert (answer["kind"], answer["sections"], len(answer["notes"])) == (kind, [], 1)


def test_no_word_is_lost_and_any_bytes_give_an_answer() -> None:
    dice = random.Random(35)
    signs = [" ", "\n", "\n\n", "\n# ", "\n## ", "\n---\n", "\n|-|-|\n", "|", "\n```\n", ",", '"']
    tags = [f"<{end}{name}>" for name in ("p", "h1", "table", "tr", "td", "b") for end in ("", "/")]
    for _ in range(60):
        for name, marks in (("a.md", signs), ("a.csv", signs), ("a.html", tags)):
            words = [f"w{number}x" for number in range(30)]
            text = "".join(f"{word}{''.join(dice.choices(marks, k=2))}" for word in words)
            found = str(read(text.encode(), name))
            assert [word for word in words if word not in found] == [], text
    for name in ["a.txt", "a.csv", "a.html", "a.eml"] * 4:
        answer = answer_for(bytes(dice.choices(range(32, 256), k=dice.randrange(1, 60))), name)
        assert answer["sections"] or answer["notes"]
