"""What counts as the owner's own words, and as ticking off a list item."""

import pytest

from sandbox.assistant.rules.note_exceptions import (
    NoteExceptions,
    as_typed,
    is_own_words,
    is_tick,
    typed_ticks,
)


def test_punctuation_alone_is_not_the_owners_words():
    assert not is_own_words("--", "add -- milk")


def test_word_that_was_typed_keeps_its_letter_case():
    assert as_typed("Milk", "add milk") == "Milk"


def test_text_that_already_qualifies_is_not_respelled(monkeypatch):
    monkeypatch.setattr("sandbox.assistant.rules.note_exceptions._SPELLINGS_MAX", 1)
    exceptions = NoteExceptions(typed="lemon lemons", is_wide=True, has_read_untrusted=True)
    assert exceptions.respelled("lemons", None) == "lemons"


def test_unchanged_lines_between_ticks_are_not_counted():
    removed, added = ["- tea", "- jam", "- milk"], ["- [x] tea", "- jam", "- [x] milk"]
    assert typed_ticks(removed, added, "list", "tick tea and milk on the list") == 2


@pytest.mark.parametrize(
    ("removed", "added", "expected"),
    [
        (["- [ ] tea"], ["- [x] tea"], True),
        (["- tea", "- jam", "- milk"], ["- tea", "- milk"], True),
        (["- tea"], ["- tea"], False),
        (["Tea"], [], False),
    ],
)
def test_only_one_list_item_is_ticked_off_or_removed(removed, added, expected):
    assert is_tick(removed, added) is expected
