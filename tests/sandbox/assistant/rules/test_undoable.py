"""Which changes need no approval because they can be undone: one refusal for each condition."""

import pytest

from sandbox.assistant.rules import note_blocks, undoable
from sandbox.assistant.rules.undoable import NOTICE_MS, FolderReader, ShownSize
from sandbox.rules.labels import CLEAN, SPEECH, Label, LabelRules

ASSISTANT = FolderReader(
    has_labels=True, is_documents_agent=False, is_through_server=False, is_open_to_others=False
)
DOCUMENTS = ASSISTANT._replace(has_labels=False, is_documents_agent=True)
FAR = NOTICE_MS + 1


def is_plain(note, line="text", *, changes_urls=False):
    """Return whether putting `line` at the `@` of `note` is covered. Removing it must agree."""
    after = note.replace("@", line).split("\n")
    before = [old for old in note.split("\n") if old != "@"]
    verdict = undoable.covers_text(before, after, [line], changes_urls=changes_urls)
    assert verdict == undoable.covers_text(after, before, [line], changes_urls=changes_urls)
    return verdict


def test_rule_needs_the_setting_and_an_owner_who_is_looking():
    assert undoable.applies(LabelRules(ask_less=True), is_attended=True)
    assert not undoable.applies(LabelRules(ask_less=True), is_attended=False)
    assert not undoable.applies(LabelRules(), is_attended=True)
    assert not undoable.applies(None, is_attended=True)


def test_own_voice_note_is_not_untrusted_text():
    assert undoable.has_read_untrusted(Label.from_outside("https://a.example"))
    assert not undoable.has_read_untrusted(CLEAN | Label.from_outside(SPEECH))


@pytest.mark.parametrize("field", ShownSize._fields)
def test_turn_may_reach_each_limit_but_not_exceed_it(field):
    earlier = ShownSize(undoable.LINES_MAX - 1, undoable.CHARS_MAX - 1, undoable.SCHEDULES_MAX - 1)
    assert undoable.fits(earlier, ShownSize(1, 1, 1))
    assert not undoable.fits(earlier, ShownSize(1, 1, 1)._replace(**{field: 2}))


@pytest.mark.parametrize("near", [NOTICE_MS, -1, None])
def test_both_times_must_be_over_an_hour_away(near):
    assert undoable.covers_cancel(due_ms=FAR + 5, now_ms=5)
    assert not undoable.covers_cancel(due_ms=near and near + 5, now_ms=5)
    assert not undoable.covers_move(is_reminder=True, old_ms=near, new_ms=FAR, now_ms=0)
    assert not undoable.covers_move(is_reminder=True, old_ms=FAR, new_ms=near, now_ms=0)


def test_only_a_reminder_may_move():
    assert undoable.covers_move(is_reminder=True, old_ms=FAR, new_ms=FAR, now_ms=0)
    assert not undoable.covers_move(is_reminder=False, old_ms=FAR, new_ms=FAR, now_ms=0)


def test_folder_must_be_neither_trusted_nor_public():
    assert undoable.covers_folder([ASSISTANT, DOCUMENTS], is_trusted=False, is_public=False)
    assert not undoable.covers_folder([ASSISTANT], is_trusted=True, is_public=False)
    assert not undoable.covers_folder([ASSISTANT], is_trusted=False, is_public=True)


@pytest.mark.parametrize(
    "reader",
    [
        ASSISTANT._replace(has_labels=False),
        ASSISTANT._replace(is_through_server=True),
        ASSISTANT._replace(is_open_to_others=True),
        DOCUMENTS._replace(is_open_to_others=True),
    ],
)
def test_one_other_reader_is_enough_to_ask(reader):
    assert not undoable.covers_folder([ASSISTANT, reader], is_trusted=False, is_public=False)


@pytest.mark.parametrize(
    "line",
    ["Prose: 2 > 1.", "## Title", "- [x] ~~tea~~", "| a | b |", "[a](https://a.example)", ""],
)
def test_prose_headings_lists_tables_and_links_are_plain(line):
    assert is_plain("# Note\n@", line)
    assert not is_plain("# Note\n@", line, changes_urls=True)


@pytest.mark.parametrize("mark", ["`a`", "~~~", "<", "{}", "![", "[:", "#+"])
def test_line_with_a_mark_is_not_plain(mark):
    assert not undoable.covers_text([], [], ["plain", f"a {mark} b"], changes_urls=False)


@pytest.mark.parametrize(
    "note",
    [
        "---\na: 1\n@\n---",
        "\n\ufeff+++\n@",
        "```js\n@\n```",
        "~~~\n```\n@",
        "````\n```\n@",
        "```\n``` js\n@",
        "```\n    ```\n@",
        "- ```dataviewjs\n@\n  ```",
        "A `$= dv.x(\n@\n)` span",
        "[:div\n@\n]",
        "<script>\n\n@\n\n</script>",
        "<SCRIPT>\n<b>x</b>\n@",
        "<div><div></div>\n@",
        "<div></div></div></div><div>\n@",
        '<img src="a>\n@',
        "<!--\n@\n-->",
        "<%* a = '%>'\n@\n%>",
        "<?php\n@\n?>",
        "{% raw %}\n@\n{% endraw %}",
        "#+BEGIN_QUERY\n@\n#+END_QUERY",
    ],
)
def test_line_within_a_block_is_not_plain(note):
    assert not is_plain(note)


@pytest.mark.parametrize(
    "note",
    [
        "---\na: 1\n---\n@",
        "---\n---\n@",
        "Title\n---\n@\n---",
        "```\na\n```\n@\n```\nb\n```",
        "- ```\n  a\n  ```\n@",
        "```a``` and `b`\n@",
        "`a`, `b` and `c`\n@",
        "}\n@\n{a}",
        "An open ` mark\n\n@",
        "@\n<script>",
        "<b>a</b> {{b}} <!-- c --> <% d %> <? e ?> }\n#+begin\n#+end\n@",
        'a<br>b <img src="a.png"> <https://a.example> </p> a < b\n@',
    ],
)
def test_line_outside_the_blocks_of_a_note_is_plain(note):
    assert is_plain(note)


def test_indented_line_is_code_unless_it_is_in_a_list():
    assert is_plain("- a\n  b\n\n@", "\t- c")
    assert not is_plain("- a\n\nText\n\n@", "\t- c")
    assert not is_plain(" Text\n\n@", "\t- c")
    assert not is_plain("@", "\t- c")


def test_change_may_not_turn_other_lines_into_a_block():
    assert not is_plain("@\n---\nrun: this\n---")
    assert not is_plain("@\nrun: this\n---", "---")


def test_note_that_is_too_long_to_scan_is_not_covered():
    lines = ["a"] * undoable.NOTE_LINES_MAX
    assert undoable.covers_text(lines, lines, [], changes_urls=False)
    assert not undoable.covers_text([*lines, "b"], lines, [], changes_urls=False)


def test_opening_fence_belongs_to_its_block():
    assert not undoable.covers_text(["```text"], ["```js"], [], changes_urls=False)


def test_overlapping_blocks_visit_each_line_once():
    """Otherwise a note with many kinds of tags would take quadratic time."""
    lines = ["<a>", "<b>", "</b><c>", "", "</a>", "</c>"]
    assert list(note_blocks._between_marks(lines)) == list(range(len(lines)))
