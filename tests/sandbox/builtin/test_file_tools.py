"""`find_files`, `send_file` and `send_draft`, with a folder and with a documents agent."""

import random
import re

import pytest
from markdown_it import MarkdownIt

from tests.sandbox.builtin.file_desk import DESKTOP, desk
from tests.sandbox.builtin.pdf_files import write_pdf
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture

__all__ = ["desk"]
NEW_TOOLS = {"find_files", "send_file", "total_table", "send_draft"}


@pytest.fixture
def lease(desk):
    desk.grants["documents"] = [DESKTOP]
    write_pdf(desk.root / "Lease 2024.pdf", "The notice period is three months.")
    return (desk.root / "Lease 2024.pdf").read_bytes()


def own_words(result):
    return re.sub(r"(?s)<outside (\w+) .*?</outside \1>", "", result)


@pytest.mark.parametrize(
    ("grants", "expected"),
    [
        ({"folders": ["/notes"]}, NEW_TOOLS),
        ({"documents": [DESKTOP]}, NEW_TOOLS),
        ({"is_owner": True}, {"send_draft"}),
        ({}, set()),
    ],
)
def test_tools_follow_grants(desk, grants, expected):
    desk.grants = grants
    assert desk.tools().keys() & NEW_TOOLS == expected
    assert desk.host.calls == []


@pytest.mark.parametrize(
    ("name", "content", "query"),
    [
        ("a/b/c/Mietvertrag.md", "", "VERTRAG"),
        ("a.txt", "Die Straße ist gesperrt".encode("utf-16"), "strasse"),
        ("a.md", "Договор аренды", "ДОГОВОР"),
        ("a.md", "我的猫叫小白。", "猫"),
        ("a.md", "किराया 940", "किराया"),
        ("Cafe\u0301.jpg", b"\xff\xd8", "the café"),
    ],
)
def test_find_matches_name_or_text_in_any_alphabet(desk, name, content, query):
    desk.note(name, content)
    desk.note("other.md", "Nothing of the kind.")
    result = desk.call("find_files", query=query)
    assert f"/notes/{name}" in result
    assert "other.md" not in result
    assert not own_words(result).strip()


def test_find_reads_pdfs_and_ranks_names_first(desk):
    write_pdf(desk.notes / "scan.pdf", "This lease ends in May.")
    desk.note("lease.md", "x")
    desk.note(".hidden/lease.md", "x")
    lines = desk.call("find_files", query="lease").splitlines()[1:-1]
    assert lines == ["/notes/lease.md", "/notes/scan.pdf", "  This lease ends in May."]


def test_find_lists_the_folder_even_without_a_match(desk):
    assert desk.call("find_files", query="lease") == "No file was found."
    assert desk.calls("filesystem.list-files")[0][0] == "/notes"


def test_find_reports_when_its_effort_runs_out(desk, monkeypatch):
    from akshi_assistant.files import search

    for number in range(5):
        desk.note(f"{number}/a.md", "text")
    desk.tick_ms = search.READING_MS // 2
    assert "limit before the text of 3 files" in own_words(desk.call("find_files", query="x"))
    monkeypatch.setattr(search, "LISTINGS_MAX", 2)
    assert "4 folders were not searched" in own_words(desk.call("find_files", query="x"))


@pytest.mark.parametrize("path", ["/notes/flat/Lease.pdf", "flat/lease", "LEASE.PDF", "the lease"])
def test_send_file_attaches_the_file_that_a_name_means(desk, path):
    data = random.Random(1).randbytes(600_000)
    desk.note("flat/Lease.pdf", data)
    desk.note("flat/release.pdf", "x")
    assert "/notes/flat/Lease.pdf" in desk.call("send_file", path=path)
    assert desk.attached == {"Lease.pdf": data}


@pytest.mark.parametrize(
    ("path", "why"),
    [
        ("bill", "/notes/2026/bill.pdf"),
        ("/notes/2024/bill.pdf", "no file has this name"),
        ("/My Documents/secret.txt", "no file has this name"),
        ("empty.txt", "is empty"),
        ("film.mp4", "33,554,433 bytes, and the limit is 32 MiB"),
    ],
)
def test_send_file_explains_why_it_attaches_nothing(desk, path, why):
    desk.write("secret.txt", "x")
    for name in ("2025/bill.pdf", "2026/bill.pdf"):
        desk.note(name, "x")
    desk.note("empty.txt", "")
    with desk.note("film.mp4", "").open("wb") as film:
        film.truncate((32 << 20) + 1)
    assert why in desk.call("send_file", path=path)
    assert desk.attached == {}


@pytest.mark.parametrize("name", [".env", ".git/config", "app/.aws/credentials"])
def test_send_file_refuses_hidden_paths(desk, name):
    desk.note(name, "TOKEN=1")
    assert "hidden files" in desk.call("send_file", path=f"/notes/{name}")
    assert desk.attached == {}


def test_send_file_stops_before_the_answer_gets_too_many_parts(desk):
    results = [desk.call("send_file", path=desk.note(f"{n}.md", "x").name) for n in range(33)]
    assert "cannot carry more" in results[-1]
    assert len(desk.attached) == 32


@pytest.mark.parametrize("path", ["/notes", "notes/"])
def test_read_file_on_a_granted_folder_names_the_search(desk, path):
    assert desk.call("read_file", path=path).endswith("search it with find_files")


def test_read_file_takes_a_bare_name_and_a_documents_path(desk, lease):
    desk.note("lists/Shopping.md", "milk")
    assert desk.call("read_file", path="shopping") == "File /notes/lists/Shopping.md\nmilk"
    assert desk.requests == []
    assert "three months" in desk.call("read_file", path=f"{DESKTOP}:/My Documents/Lease 2024.pdf")
    assert "three months" in desk.call("read_file", path="lease 2024.pdf")


@pytest.mark.parametrize(
    ("name", "stored"),
    [
        ("a.TXT", "a.txt"),
        ("../b/letter.md", "letter.md"),
        ("x.exe", "x.exe.md"),
        ("To Dr. Ott", "To Dr. Ott.md"),
        ("", "draft.md"),
    ],
)
def test_draft_is_a_text_or_markdown_file(desk, name, stored):
    text = "Dear Ann <ann@example.org>,\n\n> 1 < 2 & so on!"
    desk.call("send_draft", name=name, text=text)
    assert desk.attached == {stored: text.encode()}


@pytest.mark.parametrize("name", ["list.pdf", "a/Letter.DOCX ", "x.html", "costs.csv"])
def test_draft_in_another_format_is_refused_and_attaches_nothing(desk, name):
    assert ".txt" in desk.call("send_draft", name=name, text="Dear Ann")
    assert desk.attached == {}


def test_no_draft_renders_an_image_or_html(desk):
    pieces = [
        "![a](//x)",
        "![a][r]",
        "![r]",
        "\n\n[r]: //x\n\n",
        "<img src=//x>",
        "<",
        "!",
        "[",
        "\\",
    ]
    pieces += ["`", "img", " src=//x>", "](//x)", "\n", "<a@b", ">"]
    chance = random.Random(2)
    for _ in range(300):
        desk.call("send_draft", name="a", text="a " + "".join(chance.choices(pieces, k=8)))
        assert "<img" not in MarkdownIt().render(desk.attached["a.md"].decode())
    desk.call("send_draft", name="a", text="![map][r]\n\n[r]: //x")
    assert '<a href="//x">map</a>' in MarkdownIt().render(desk.attached["a.md"].decode())


@pytest.mark.parametrize(
    "path",
    ["lease", f"{DESKTOP}:/My Documents/Lease 2024.pdf", "- My Documents/Lease 2024.pdf, page 1"],
)
def test_documents_agent_hands_over_a_file_in_one_request(desk, lease, path):
    desk.call("send_file", path=path)
    assert desk.attached == {"Lease 2024.pdf": lease}
    assert len(desk.requests) == 1
    assert desk.prompts == []


@pytest.mark.parametrize("query", ["lease", "notice period"])
def test_find_asks_the_documents_agent(desk, lease, query):
    assert f"{DESKTOP}:/My Documents/Lease 2024.pdf" in desk.call("find_files", query=query)
    assert desk.attached == {}


@pytest.mark.parametrize(
    ("query", "text", "has_rules", "is_alone"),
    [
        ("my lease list", "- keys", True, True),
        ("lease", "Ask about the keys.", True, False),
        ("lease notice", "- keys", True, False),
        ("lease", "- keys", False, False),
    ],
)
def test_find_stops_at_a_list_with_that_name(desk, lease, query, text, has_rules, is_alone):
    desk.grants |= {"writable": ["/notes"], "has_documents_rules": has_rules}
    desk.note("Lease.md", text)
    result = desk.call("find_files", query=query)
    assert (text in result, not desk.requests) == (is_alone, is_alone)
    assert "keys" not in own_words(result)


def test_name_in_two_places_is_ambiguous(desk, lease):
    desk.note("lease notes.md", "x")
    result = desk.call("send_file", path="lease")
    assert "/notes/lease notes.md" in result
    assert f"{DESKTOP}:/My Documents/Lease 2024.pdf" in result
    assert desk.attached == {}


@pytest.mark.parametrize(
    "name", [".env", ".git/a.txt", "node_modules/a.txt", "id.pem", "a.json", "a.jpg", "wallet.dat"]
)
def test_documents_agent_keeps_what_its_index_excludes(desk, lease, name):
    desk.write(name, b"\0\1\2" * 50 if name == "wallet.dat" else "secret")
    assert "Not called" in desk.call("send_file", path=f"{DESKTOP}:/My Documents/{name}")
    assert desk.blobs == []


def test_guest_gets_only_an_answer_from_excerpts(desk, lease):
    desk.may_get_documents = False
    result = desk.call("send_file", path="lease")
    assert "gives only excerpts" in own_words(result)
    assert desk.blobs == []


def test_offline_device_is_named_and_no_similar_file_is_sent(desk, lease):
    desk.is_online = False
    desk.note("lease notes.md", "x")
    assert f"{DESKTOP} is offline" in own_words(desk.call("send_file", path="lease"))
    assert desk.attached == {}
    assert len(desk.calls("a2a.cancel")) == 1
    assert "/notes/lease notes.md" in desk.call("find_files", query="lease")


@pytest.mark.parametrize("filler", ["한국어 ", "e\u0301\u0301 ", "Maße "])
def test_excerpt_has_the_word_although_folding_changes_the_length(desk, filler):
    desk.note("a.md", f"{filler * 100}deposit {filler * 100}\n")
    assert "deposit" in desk.call("find_files", query="deposit")
