"""How a patch is parsed for display."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.presentation.diff import BYTES_MAX, read_diff

HUNK = "diff --git a/x b/x\nindex 1234567..89abcde 100644\n--- a/x\n+++ b/x\n@@ -1,2 +1,2 @@\n"
BINARY = "GIT binary patch\nliteral 3\nKcmZQzU|;|M00aO5\n\n"


def kinds(text):
    return [(line.kind, line.text) for line in read_diff(text.encode(), lines_max=99).lines]


def test_only_hunk_lines_count_as_added_or_removed():
    found = kinds(f"- a list in the message\n{HUNK} same\n--- old\n+new\r\n\\ No newline\n-- \n")
    assert [entry for entry in found if entry[0] != "other"] == [
        ("file", "diff --git a/x b/x"),
        ("removed", "--- old"),
        ("added", "+new"),
    ]


def test_binary_patch_data_is_omitted_without_hiding_later_diff():
    found = kinds(f"{BINARY}--- a/y\n+++ b/y\n@@ -0,0 +1 @@\n+evil\n")
    assert [text for _, text in found][:2] == ["GIT binary patch", "--- a/y"]
    assert found[-1] == ("added", "+evil")


def test_long_patch_is_marked_as_truncated():
    assert not read_diff(b"a\nb\n", lines_max=2).is_cut
    assert read_diff(b"a\nb\nc\n", lines_max=2).is_cut
    assert read_diff(b"a" * (BYTES_MAX + 1), lines_max=2).is_cut


@pytest.mark.job("long")
@settings(derandomize=True, max_examples=100)
@given(st.lists(st.sampled_from([*(HUNK + BINARY).encode().split(b"\n"), b"+a"]) | st.binary()))
def test_arbitrary_patch_keeps_every_added_and_removed_line(lines):
    data = b"\n".join(lines)
    diff = read_diff(data, lines_max=10_000)
    shown = [line.text for line in diff.lines]
    by_file = [line for file in diff.files for line in file.lines]
    for kind in ("added", "removed"):
        assert [line for line in by_file if line.kind == kind] == [
            line for line in diff.lines if line.kind == kind
        ]
    assert bool(diff.warnings) or "GIT binary patch" not in shown or "@@" in "".join(shown)
    for sign in "+-@":
        wanted = sum(line.startswith(sign.encode()) for line in data.split(b"\n"))
        assert sum(text.startswith(sign) for text in shown) == wanted


def test_diff_lines_are_grouped_by_file_even_without_git_header():
    text = f"Subject: [PATCH] Repair\n{HUNK} same\n-old\n+new\n-- \n"
    text += "--- a/y\n+++ b/y\n@@ -0,0 +1 @@\n+y\n"
    files = read_diff(text.encode(), lines_max=99).files
    assert [(file.name, file.added, file.removed) for file in files if file.name] == [
        ("x", 1, 1),
        ("y", 1, 0),
    ]
    assert files[0].subject == "Repair"
    assert [line.text for line in files[1].lines] == ["@@ -1,2 +1,2 @@", " same", "-old", "+new"]


@pytest.mark.parametrize("change", [BINARY, "Binary files a/calc.py and b/calc.py differ\n"])
def test_text_file_patched_in_binary_form_gets_warning(change):
    diff = read_diff(f"diff --git a/calc.py b/calc.py\n{change}{HUNK}".encode(), lines_max=99)
    assert diff.warnings == ["the patch changes calc.py in binary form, which is not shown"]


def test_truncation_warning_names_omitted_files():
    data = f"{HUNK} same\n-old\n+new\ndiff --git a/late b/late\n{BINARY}".encode()
    assert read_diff(data, lines_max=5).warnings == [
        "this is only the beginning; the file has all changes, including changes to late"
    ]
    assert read_diff(HUNK.encode(), lines_max=5).warnings == []
