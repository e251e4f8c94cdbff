"""Which changes to a note may make a viewer load another URL."""

import pytest

from sandbox.assistant.rules.notes import WORD_CHARS_MAX, changes_loaded_urls

DEFINITIONS = "[a]: https://a.example/1\n\n[b]: https://a.example/2\n\n"
IMAGE = DEFINITIONS + "![cat][a]"


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (IMAGE, IMAGE.replace("[cat][a]", "[cat][b]"), True),
        (IMAGE, IMAGE.replace("example/1", "example/3"), True),
        (IMAGE, IMAGE + "\n\nMilk", False),
        (DEFINITIONS, DEFINITIONS.replace("example/1", "example/3"), False),
        ("Milk", "`Milk`", False),
        ("---\ntitle: Tea\n---\n", "---\ntitle: Milk\n---\n", False),
        (IMAGE, "[a]: cat.png\n\n" + IMAGE, True),
        ("![cat][a]", "![cat][a]\n\n[a]: cat.png", False),
        ("Milk", "Milk if a <b", False),
    ],
)
def test_only_a_change_that_affects_an_image_counts(before, after, expected):
    assert changes_loaded_urls(before, after) is expected


@pytest.mark.parametrize("excess", [0, 1])
def test_image_target_that_is_too_long_to_check_counts_as_remote(excess):
    assert changes_loaded_urls("", "![cat] " + "a" * (WORD_CHARS_MAX + excess)) is bool(excess)
