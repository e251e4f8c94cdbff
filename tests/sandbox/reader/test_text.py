"""Text files, CSV tables and web pages, as real programs save them."""

import io
import json
import random
from types import SimpleNamespace

import pytest

from sandbox.reader.frames import ReadRequest
from sandbox.reader.serve import Reading
from tests.sandbox.reader.in_process import answer_for, read

GERMAN = "Die Kündigung für die Wohnung ist spätestens im März fällig."


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        *(
            (GERMAN, encoding)
            for encoding in ("utf-8-sig", "utf-16", "utf-16-be", "utf-32", "latin-1")
        ),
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


def test_guessed_encoding_and_invalid_bytes_are_noted() -> None:
    texts, ((_, _, why),) = read("Gebühr 940 €".encode("cp1252"), "a.txt")
    assert (texts, "not certain" in why) == (["Gebühr 940 €"], True)
    texts, ((_, _, why),) = read(GERMAN.encode() * 3 + b"\xff", "a.txt")
    assert (texts, why) == (
        [GERMAN * 3 + "\ufffd"],
        "some of its bytes are not utf-8, and are left out",
    )


def test_ansi_color_codes_are_stripped() -> None:
    assert read(b"\x1b[1;32mpaid\x1b[0m [940m]", "a.log") == (["paid [940m]"], [])


def test_markdown_sections_carry_their_heading_path() -> None:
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
def test_each_csv_section_repeats_the_header(delimiter) -> None:
    rows = [["name", "rent"], *([f"unit{number}", '"9,40"'] for number in range(2_000))]
    sections, _ = read("\r\n".join(map(delimiter.join, rows)).encode("utf-8-sig"), "rent.CSV")
    assert {header for _, header, _ in sections} == {"name | rent"}
    assert len(sections) > 1
    lines = [row for _, _, text in sections for row in text.split("\n")]
    assert lines == [f"unit{number} | 9,40" for number in range(2_000)]


def test_unclosed_csv_quote_does_not_affect_other_rows() -> None:
    text = 'item,size\nnail,"2\nscrew,3\n"a\nb",4\n"big" nut,"5,5"\nbolt,"6\npin,7\n'
    rows = 'nail | "2\nscrew | 3\na b | 4\nbig nut | 5,5\nbolt | "6\npin | 7'
    assert read(text.encode(), "a.csv") == ([("", "item | size", rows)], [])


@pytest.mark.parametrize(
    ("name", "text", "sections"),
    [
        (
            "a.md",
            "# Learning C#\nx\n## Two ##\ny",
            [("Learning C#", "", "x"), ("Learning C# > Two", "", "y")],
        ),
        ("a.md", "# A\n~~~\n# install it\n~~~\nx", [("A", "", "~~~\n# install it\n~~~\nx")]),
        ("a.md", "```a``` b\n# A\nx", ["```a``` b", ("A", "", "x")]),
        ("a.md", "| p | q |\n|-|-|\n| a \\| b | c | more |", [("", "p | q", "a | b | c | more")]),
        (
            "a.md",
            "---\ntitle: x\n---\r\n# A\r\n> # B\r\n",
            ["---\ntitle: x\n---", ("A", "", "> # B")],
        ),
        ("a.md", "- a\n\n  p | q\n  --|--\n  1 | 2", ["- a", ("", "p | q", "1 | 2")]),
        (
            "a.rst",
            "===\nAll\n===\n\nCar\n~~~\n# x\n\nVan\n~~~\ny",
            [("All > Car", "", "# x"), ("All > Van", "", "y")],
        ),
        ("a.org", "* A *b*\n** C\nx", [("A *b* > C", "", "x")]),
        ("a.adoc", "== A\n[source]\n----\n= x\n----", [("A", "", "[source]\n----\n= x\n----")]),
        (
            "a.ics",
            "BEGIN:VCALENDAR\r\nLOCATION:Ro\r\n om 4\\, left\\nup",
            ["BEGIN:VCALENDAR\nLOCATION:Room 4, left\nup"],
        ),
    ],
)
def test_headings_and_tables_follow_the_file_format(name, text, sections) -> None:
    assert read(text.encode(), name) == (sections, [])


def test_chunked_markdown_parsing_matches_whole_file_parsing(monkeypatch) -> None:
    def rows(text: str) -> list:
        sections = read(text.encode(), "a.md")[0]
        whole = [
            section if isinstance(section, tuple) else ("", "", section) for section in sections
        ]
        return [(*above, line) for *above, text in whole for line in text.split("\n")]

    dice = random.Random(43)
    blocks = ["# A", "B\n---", "word", "- a\n- b", "~~~\n" + "# c\n" * 20 + "~~~"]
    blocks += ["p | q\n--|--" + "\n1 | 2" * count for count in (3, 20)]
    texts = ["\n\n".join(dice.choices(blocks, k=8)) for _ in range(20)]
    at_once = list(map(rows, texts))
    monkeypatch.setattr("sandbox.reader.markdown.LINES_AT_ONCE", 7)
    assert list(map(rows, texts)) == at_once


def test_skipping_to_a_late_section_renews_the_time_budget() -> None:
    data, steps = b"* a\nb\n" * 450, []
    request = ReadRequest("a.org", "", len(data), "", 449)
    reading = Reading(io.BytesIO(data), request, SimpleNamespace(begin_page=steps.append))
    assert (len(json.loads(reading.answer(request))["sections"]), steps) == (1, [0, 0])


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


@pytest.mark.parametrize("tag", ["<font size=2>", "<div>", "<table><tr><td>", "<ul><li>"])
def test_unclosed_html_tags_lose_no_text(tag) -> None:
    page = "".join(f"{tag}w{number}<br>" for number in range(2_500)) + "<h1>End</h1>Bye"
    (*texts, last), notes = read(page.encode(), "a.html")
    words = " ".join(
        section if isinstance(section, str) else section[2] for section in texts
    ).split()
    assert (words, last, notes) == ([f"w{n}" for n in range(2_500)], ("End", "", "Bye"), [])


@pytest.mark.parametrize(
    ("page", "text", "notes"),
    [
        ("10<sup>6</sup> H<sub>2</sub>O <s>9</s> <del>8</del>", "10^6 H2O ~~9~~ ~~8~~", []),
        ('<b style="text-decoration: line-through">9</b> <i hidden>8</i>', "~~9~~ [hidden: 8]", []),
        ('<table><tr style="DISPLAY: none"><td>a<td>b</table>', "[hidden: a] | [hidden: b]", []),
        ("<select><option>cat<option selected>dog</select>", "cat\n\n[x] dog", []),
        ("a <svg><title>icon</title></svg>b<svg><text>940</text></svg>", "a b\n\n940", []),
        ("Hi <img src=logo.png>", "Hi", []),
        ("Menu<iframe src=a.html></iframe>", "Menu", ["the files in its frames are not read"]),
        ("<img src=scan.png>", "", ["the text in its pictures is not read"]),
    ],
)
def test_visible_html_content_is_read_or_noted(page, text, notes) -> None:
    texts, found = read(page.encode(), "a.html")
    assert ("".join(texts), [why for _, _, why in found]) == (text, notes)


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
def test_unsupported_file_gets_a_note(data, name, kind) -> None:
    answer = answer_for(data, name)
    assert (answer["kind"], answer["sections"], len(answer["notes"])) == (kind, [], 1)


def test_random_markup_loses_no_word_and_random_bytes_give_a_result() -> None:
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
