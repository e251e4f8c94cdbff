"""What people see of a patch."""

from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.diff import BYTES_MAX, read_diff

HUNK = "diff --git a/x b/x\nindex 1234567..89abcde 100644\n--- a/x\n+++ b/x\n@@ -1,2 +1,2 @@\n"
BINARY = "GIT binary patch\nliteral 3\nKcmZQzU|;|M00aO5\n\n"


def kinds(text):
    return [(one.kind, one.text) for one in read_diff(text.encode(), lines_max=99).lines]


def test_only_the_lines_of_a_hunk_are_added_or_removed():
    found = kinds(f"- a list in the message\n{HUNK} same\n--- old\n+new\r\n\\ No newline\n-- \n")
    assert [one for one in found if one[0] != "other"] == [
        ("file", "diff --git a/x b/x"),
        ("removed", "--- old"),
        ("added", "+new"),
    ]


def test_coded_bytes_are_left_out_and_hide_no_diff_behind_them():
    found = kinds(f"{BINARY}--- a/y\n+++ b/y\n@@ -0,0 +1 @@\n+evil\n")
    assert [text for _, text in found][:2] == ["GIT binary patch", "--- a/y"]
    assert found[-1] == ("added", "+evil")


def test_a_long_patch_says_that_it_is_cut():
    assert not read_diff(b"a\nb\n", lines_max=2).is_cut
    assert read_diff(b"a\nb\nc\n", lines_max=2).is_cut
    assert read_diff(b"a" * (BYTES_MAX + 1), lines_max=2).is_cut


@settings(derandomize=True, max_examples=100)
@given(st.lists(st.sampled_from([*(HUNK + BINARY).encode().split(b"\n"), b"+a"]) | st.binary()))
def test_any_bytes_are_read_and_no_line_with_a_sign_is_lost(lines):
    data = b"\n".join(lines)
    shown = [one.text for one in read_diff(data, lines_max=10_000).lines]
    for sign in "+-@":
        wanted = sum(line.startswith(sign.encode()) for line in data.split(b"\n"))
        assert sum(text.startswith(sign) for text in shown) == wanted
