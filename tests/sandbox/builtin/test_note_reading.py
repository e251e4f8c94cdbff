"""The model reads a writable note as it is, and a search says what it left out."""

import unicodedata

import pytest

from sandbox.assistant.markdown.note_edits import Outline
from sandbox.assistant.markdown.note_text import NoteText
from sandbox.errors import MalformedInput
from tests.sandbox.builtin.file_desk import desk
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture

__all__ = ["desk"]
NOTE = "# Shop\n\n## Dairy\n- café  \n\n| a   | b |\n|-----|---|\n| 1   | 2 |\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_writable_note_is_shown_as_it_is(desk, encoding):
    desk.grants |= {"writable": ["/notes"], "has_documents_rules": True}
    desk.note("Shop.md", NOTE.replace("\n", "\r\n").encode(encoding))
    assert desk.call("read_file", path="/notes/Shop.md") == NOTE
    assert NOTE in desk.call("read_file", path="shop")
    assert NOTE in desk.call("find_files", query="shop")


def test_utf8_note_with_a_corrupt_byte_is_not_shown_as_cp1252(desk):
    content = "- café\n".encode() * 5 + b"- te\xffa\n"
    assert NoteText.decode(content).encoding == "utf-8"
    desk.grants["writable"] = ["/notes"]
    desk.note("Shop.md", content)
    assert "café" in desk.call("read_file", path="/notes/Shop.md")


def test_decomposed_name_is_found_by_its_composed_form(desk):
    desk.note(unicodedata.normalize("NFD", "Käse.md"), "Gouda")
    assert desk.call("read_file", path="/notes/Käse.md") == "Gouda"


def test_search_shows_every_match_or_counts_the_rest(desk):
    desk.note("few.md", "- invoice 1: open\n- rent\n- invoice 2: open\n")
    desk.note("many.md", "invoice paid\n" * 20 + "invoice 3: open\n")
    result = desk.call("find_files", query="open invoice")
    assert all(f"invoice {number}: open" in result for number in (1, 2, 3))
    assert "13 more matching lines" in result


def test_old_without_new_removes_nothing(desk):
    desk.grants["writable"] = ["/notes"]
    assert "both `old` and `new`" in desk.call("edit_note", path="a", old="tea")
    assert desk.host.calls == []


@pytest.mark.parametrize(("item", "start"), [("tea", "Nothing changed"), ("jam", "Not called")])
def test_only_a_mistaken_tick_asks_for_a_corrected_call(desk, monkeypatch, item, start):
    with pytest.raises(MalformedInput) as refusal:
        Outline.of(NoteText.decode(b"- [x] tea\n")).marking([item], [], "")

    def refuse(*_, **__):
        raise desk.akshi.Fault("invalid", refusal.value.why)

    monkeypatch.setattr(desk.akshi, "_fetch", refuse)
    desk.grants["writable"] = ["/notes"]
    assert desk.call("edit_note", path="a", tick=[item]).startswith(start)


def test_name_that_fits_no_file_points_to_the_search(desk):
    desk.note("Shop.md", NOTE)
    assert "use find_files" in desk.call("read_file", path="grocery list")
