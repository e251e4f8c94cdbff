"""Any output of an agent becomes messages that the messengers accept, and nothing is lost."""

import re
from collections import Counter

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from akshi_mesh.assistant.channels import deltachat, telegram
from akshi_mesh.assistant.channels.rendering import AGENT_MARK, agent_messages
from tests.akshi_mesh.assistant.channels.fake_telegram import STYLES, check_text

SYNTAX = [
    *("**", "*", "_", "~~", "`", "```", "\n```\n", "\n", "\n\n", " ", "    ", "\t", "\r", "\\"),
    *("\n# ", "\n> ", "\n- ", "\n1. ", "\n---\n", "|", "\n|-|-|\n", "[", "]", "(", ")", "![", '"'),
    *("<", ">", "<b>", "&amp;", "😀", "⚙️", "\u202e", "\x00", "\x1b", "\ud800", "]: "),
    *("[label](https://example.org/a)", "](https://example.org/b)", "](tg://user?id=1)"),
    *("<https://example.org/c>", '<a href="https://example.org/d">', '(https://example.org/e "'),
]
# Greek words stand for content, because Markdown gives them no meaning.
PIECES = st.sampled_from(SYNTAX) | st.text("αβγδ", min_size=1, max_size=6) | st.text(max_size=3)
OUTPUTS = st.builds(
    lambda pieces, times: "".join(pieces) * times,
    st.lists(PIECES, max_size=40),
    st.sampled_from([1, 1, 2, 150]),
)


def shown(markdown, limits=telegram.LIMITS):
    return [text.removeprefix(AGENT_MARK) for text, _ in agent_messages(markdown, limits)]


def greek(text):
    text = text.replace("%CE%B1", "α").replace("%CE%B2", "β")  # within a URL
    text = text.replace("%CE%B3", "γ").replace("%CE%B4", "δ")
    return Counter(re.findall("[αβγδ]", text))


@given(OUTPUTS)
@example("😀" * 5_000)
@example("**α** `β` " * 400)
@example("```\n" + "α\n" * 5_000)
@example("> " * 30 + "α")
@example('[α](https://example.org/a "β")\n\n```γ δ\n```')
def test_any_output_is_accepted_by_telegram_without_hidden_links_or_lost_text(markdown):
    messages = agent_messages(markdown, telegram.LIMITS)
    for text, entities in messages:
        check_text(text, [{"type": kind, "offset": at, "length": n} for kind, at, n in entities])
        assert {entity.style for entity in entities} <= STYLES
        assert text.startswith(AGENT_MARK)
        assert not re.search("[\u202e\x1b\r]", text)
    joined = "".join(text.removeprefix(AGENT_MARK) for text, _ in messages)
    assert greek(joined) >= greek(markdown)
    assert joined.count("example.org") >= markdown.count("example.org")


@given(OUTPUTS)
def test_any_output_fits_delta_chat_without_being_collapsed(markdown):
    for text, entities in agent_messages(markdown, deltachat.LIMITS):
        assert sum(1 + len(line) // 100 for line in text.split("\n")) <= 38
        assert entities == ()


@pytest.mark.parametrize(
    ("markdown", "text"),
    [
        ("[bank.example](https://evil.example/x)", "bank.example (https://evil.example/x)"),
        ("![chart](https://evil.example/x.png)", "!chart (https://evil.example/x.png)"),
        ("<https://example.org/a>", "https://example.org/a"),
        ("# Title\ntext", "Title\n\ntext"),
        ("- a\n  - b\n- c\n\n3. d\n4. e", "• a\n   • b\n• c\n\n3. d\n4. e"),
        ("| a | b |\n|-|-|\n| 1 | |\n| 3 | 4 |", "a | b\n1 | \n3 | 4"),
        ("> a\n> b", "│ a\n│ b"),
        ("", None),
    ],
)
def test_markdown_is_laid_out_as_plain_text(markdown, text):
    assert shown(markdown) == ([] if text is None else [text])


def test_strikethrough_keeps_its_marks_where_there_are_no_styles():
    assert shown("~~Monday~~ Friday", deltachat.LIMITS) == ["~~Monday~~ Friday"]


def test_long_text_is_split_between_paragraphs():
    paragraph = "word " * 499 + "end."
    assert shown(f"{paragraph}\n\n{paragraph}") == [paragraph, paragraph]
