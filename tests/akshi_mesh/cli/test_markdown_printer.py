"""Rendering streamed Markdown, checked on an emulated terminal."""

import base64
import io
import re
import subprocess
import sys

import pyte
import pytest
import regex
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.assistant.chat.clipboard import copy_from_answer
from akshi_mesh.cli import markdown_printer, preview
from akshi_mesh.cli.markdown_printer import MarkdownPrinter
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation.escape import MARK, width_of
from akshi_mesh.presentation.terminal import chunks

ANSWER = """\
# Fruit

This table is a **simple example** of how `Python` code can be used to create a table with colors.

| Fruit | Price |
| --- | ---: |
| Apple | 1.20 |
| 香蕉 | 12.00 |

9. Wash it
   - with *cold* water
10. Eat it

```python
def eat(fruit):
    return "yum"
```
"""
OWN_SEQUENCES = re.compile(r"\x1b\[[0-9;]*m|\r(\x1b\[\d+A)?|\x1b\[[KJ]")


class FakeTerminal(io.StringIO):
    def isatty(self):
        return True


def printed(pieces, width):
    stream = FakeTerminal()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(markdown_printer, "columns", lambda _: width)
        patch.delenv("NO_COLOR", raising=False)
        printer = MarkdownPrinter(stream)
        for piece in pieces:
            printer.end_line() if piece is None else printer.write(piece)
    return stream.getvalue()


def screen_of(output, width):
    screen = pyte.HistoryScreen(width, markdown_printer.HEIGHT_DEFAULT, history=10_000)
    pyte.Stream(screen).feed(output.replace("\n", "\r\n"))
    return screen


def rows_on(screen):
    lines = [*screen.history.top, *(screen.buffer[y] for y in range(screen.cursor.y + 1))]
    return ["".join(line[x].data for x in range(screen.columns)).rstrip() for line in lines]


def displayed(*pieces, width=80):
    """Return the rows on the screen and in its scrollback, without the margin."""
    *rows, last = rows_on(screen_of(printed([*pieces, None], width), width))
    assert last == ""
    assert all(f"{row} ".startswith(MARK) for row in rows), rows
    return [row[len(MARK) :] for row in rows]


def test_answer_is_rendered_and_wrapped_between_words():
    assert displayed(ANSWER, width=40) == [
        "Fruit",
        "",
        "This table is a simple example of",
        "how Python code can be used to",
        "create a table with colors.",
        "",
        "Fruit  Price",
        "-----  -----",
        "Apple   1.20",
        "香蕉   12.00",
        "",
        "9. Wash it",
        "   • with cold water",
        "10. Eat it",
        "",
        "def eat(fruit):",
        '    return "yum"',
    ]


@pytest.mark.parametrize("width", [40, 200])
def test_streaming_by_character_leaves_the_same_screen(width):
    assert displayed(*ANSWER, width=width) == displayed(ANSWER, width=width)


def test_unfinished_block_is_rendered_before_the_answer_ends():
    screen = screen_of(printed(["It is **very", "** warm"], 80), 80)
    assert rows_on(screen) == [f"{MARK}It is very warm"]
    assert screen.buffer[0][len(f"{MARK}It is ")].bold


def test_code_keywords_are_colored_unless_no_color_is_set(monkeypatch):
    code = "```python\nreturn 1\n```"
    assert screen_of(printed([code], 80), 80).buffer[0][len(MARK)].fg == "magenta"
    monkeypatch.setenv("NO_COLOR", "1")
    stream = FakeTerminal()
    MarkdownPrinter(stream).write(code)
    assert stream.getvalue() == f"{MARK}return 1"


def test_table_taller_than_the_screen_is_printed_once_and_aligned():
    lines = ["| n | name |\n|---|---|\n", *(f"| {n * n} | x |\n" for n in range(40))]
    assert displayed(*lines) == ["n     name", "----  ----", *(f"{n * n:<6}x" for n in range(40))]


def test_table_that_cannot_fit_becomes_records():
    cells = "|".join(["a long value"] * 4)
    rows = displayed(f"a|b|c|d\n-|-|-|-\n{cells}\n", width=40)
    assert rows == [f"{name}: a long value" for name in "abcd"]


def test_chinese_wraps_between_characters_but_not_before_punctuation():
    assert displayed("今天天气很好。我们走吧", width=17) == ["今天天气很", "好。我们走吧"]


@pytest.mark.parametrize(
    ("source", "row"),
    [
        ("[https://bank.example](https://evil.example/a)", "https://bank.example (https://evil.example/a)"),
        ("<https://xn--80ak6aa92e.com>", "https://аррӏе.com (https://xn--80ak6aa92e.com)"),
        ("[run](javascript:x)", "[run](javascript:x)"),
        ("![](https://evil.example/a.png)", "! (https://evil.example/a.png)"),
    ],
)  # fmt: skip
def test_link_shows_its_destination(source, row):
    assert displayed(source) == [row]


@pytest.mark.parametrize(
    "source",
    [
        "a|b\n-|-\n1|2|kept",
        "> " * 25 + "kept",
        "[a]: https://kept.example",
        "<!-- kept -->",
        "```kept\n```",
        '[a](https://a.example "kept")',
    ],
)
def test_text_that_markdown_would_discard_is_shown(source):
    assert "kept" in "".join(displayed(source))


def test_plain_text_keeps_its_lines_and_indentation():
    text = "Traceback:\n  File __init__.py\n    raise Error\n\n2 * 3 < 7"
    assert displayed(text) == text.split("\n")


def test_backslash_is_kept_in_a_windows_path_but_still_escapes():
    assert displayed(r"C:\me\.config has \*1\.") == [r"C:\me\.config has *1."]


def test_crlf_split_across_pieces_is_one_line_break():
    assert displayed("a\r", "\nb") == ["a", "b"]


def test_code_block_continues_after_other_output():
    assert displayed("```\n*a*\n", None, "*b*\n```\n*c*") == ["*a*", "*b*", "c"]


@pytest.mark.parametrize(
    ("opening", "line"), [("```\n", "*word*\n"), ("h|i\n-|-\n", "word|x\n"), ("", "word ")]
)
def test_overlong_block_is_split_without_losing_text(monkeypatch, opening, line):
    monkeypatch.setattr(chunks, "TAIL_CHARS_MAX", 100)
    text = "\n".join(displayed(opening + line * 100))
    assert text.count(line.partition("|")[0].strip()) == 100
    assert "|" not in text


@pytest.mark.parametrize("line", ["word ", "- item\n", "| a | b |\n|-|-|\n", "```\nx\n", "[", "\n"])
def test_parsed_text_grows_linearly_with_the_answer(monkeypatch, line):
    monkeypatch.setattr(chunks, "TAIL_CHARS_MAX", 200)
    sizes = []
    render = markdown_printer.render_markdown
    monkeypatch.setattr(
        markdown_printer,
        "render_markdown",
        lambda text, width: sizes.append(len(text)) or render(text, width),
    )
    text = line * (2_000 // len(line))
    printed([text[start : start + 50] for start in range(0, len(text), 50)], 80)
    assert max(sizes) <= 200
    assert sum(sizes) <= 6 * len(text)


FRAGMENTS = [
    *("\x1b[2J", "\x9b", "\r", "\x07", "\u202e", "\u0301", "\u2028", "&#27;", "&#x202e;", "&#10;"),
    *("\n", "\n\n", " ", "    ", "\t", "- ", "1. ", "> ", "# ", "```", "```sh\n", "`", "**", "_"),
    *("|", "|-|-|\n", "a|b\n-|-\n", "---", "[a](https://a.example)", "\\", "~~", "<a@b.example>"),
    *("word", "x" * 45, "中文。", "привет", "😀", "é"),
]
# Python does not count these as printable.
HARMLESS = regex.compile(r"[\u200c\u200d\p{Extended_Pictographic}\p{Prepended_Concatenation_Mark}]")


@given(st.lists(st.sampled_from(FRAGMENTS) | st.text(max_size=5), max_size=40), st.integers(7, 60))
def test_hostile_text_stays_inside_the_margin_without_escape_sequences(pieces, width):
    output = printed([*pieces, None], width)
    for row in OWN_SEQUENCES.sub(lambda found: "\n" * ("\r" in found[0]), output).split("\n"):
        assert row == "" or row.startswith(MARK)
        assert HARMLESS.sub("", row).isprintable()
        assert width_of(row) < width


@pytest.mark.parametrize(
    "source", ["```{}\na\n```", "```sh\n{}\n```", "`{}`", '[a](https://a.example "{}")']
)
def test_escape_sequence_is_escaped_in_code_and_link_titles(source):
    assert "\\x1b[2J" in "".join(displayed(source.format("\x1b[2J")))


def test_combining_marks_cannot_pile_up_across_styles():
    output = printed(["a" + "`\u0301\u0301\u0301`\u0301" * 20], 200)
    assert "\u0301" * 5 not in OWN_SEQUENCES.sub("", output)


def test_piped_answer_is_not_rendered(capsys):
    preview.print_answer(ANSWER)
    assert capsys.readouterr().out == f"{ANSWER}\n"


def test_dumb_terminal_shows_the_source(monkeypatch):
    monkeypatch.setenv("TERM", "dumb")
    monkeypatch.setattr(sys, "stdout", FakeTerminal())
    preview.print_answer("**a**")
    assert sys.stdout.getvalue() == f"{MARK}**a**\n"


@pytest.mark.smoke
def test_commands_do_not_import_the_renderer_until_they_show_an_answer():
    program = (
        "import sys, akshi_mesh.commands.task.follow, akshi_mesh.assistant.chat.conversation\n"
        "print({'markdown_it', 'pygments'} & set(sys.modules))"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"


def test_copy_sends_a_code_block_without_control_characters(monkeypatch):
    monkeypatch.setattr(sys, "stdout", FakeTerminal())
    copy_from_answer("```\nfirst\n```\n```make\na:\n\tb\x1b[201~\n```", "2")
    encoded = re.fullmatch(r"\x1b\]52;c;(.*)\x07", sys.stdout.getvalue())[1]
    assert base64.b64decode(encoded) == b"a:\n\tb\\x1b[201~"


def test_copy_rejects_a_missing_code_block(monkeypatch):
    monkeypatch.setattr(sys, "stdout", FakeTerminal())
    with pytest.raises(UsageError, match="has 1 code block"):
        copy_from_answer(ANSWER, "2")
    assert sys.stdout.getvalue() == ""
