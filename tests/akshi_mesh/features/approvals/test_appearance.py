"""Two texts that look the same in an approval request are the same text, on every surface."""

import base64
import json
import unicodedata

import pytest
from hypothesis import example, given, seed, settings
from hypothesis import strategies as st

from akshi_mesh.assistant.channels import deltachat, telegram
from akshi_mesh.assistant.channels.rendering import approval_messages
from akshi_mesh.assistant.channels.request_text import request_spans
from akshi_mesh.commands.approvals.lines import prompt_lines, request_lines
from akshi_mesh.features.approvals.notifications import full_text
from akshi_mesh.features.approvals.wording import describe_request
from sandbox.rules.labels import THE_WEB
from tests.akshi_mesh.features.approvals.appearance import (
    FAMILY,
    HINDI,
    IGNORABLE,
    KEYCAP,
    PERSIAN,
    SAMPLES,
    SCOTLAND,
    ZWJ,
    ZWNJ,
    appearance,
    in_browser,
    in_delta_chat,
    in_telegram,
)
from tests.akshi_mesh.gateways.dashboard.approval_requests import api_with, question
from tests.akshi_mesh.gateways.dashboard.serving import serving

TO_THE_WEB = {"outside": [], "private": ["files:/notes"], "place": THE_WEB}
CALLS = {
    "research": lambda text: question(
        "a2a.send", "self/web", json.dumps([{"text": text}]), objection=TO_THE_WEB
    ),
    "delegation": lambda text: question("a2a.send", "bob/clerk", json.dumps([{"text": text}])),
    "run": lambda text: question("schedule.add-run", "every 1d", text),
    "decision": lambda text: question("task.decide", text, "null", capability="decision"),
    "fact": lambda text: question("memory.remember", text),
    "tool": lambda text: question("mcp.call-tool", "mail", "send", json.dumps({"body": text})),
    "name": lambda text: question("mcp.call-tool", "mail", "send", json.dumps({text: [1]})),
}
INSERTIONS = st.one_of(
    st.sampled_from([ZWJ, ZWNJ, "\ufe0f", "\ufe0e", f"\ufe0f{ZWJ}"]),
    st.sampled_from(" \n\t\r\xa0\u2800\u0301\u0333\ufffc␣⏎\\"),
    st.sampled_from(IGNORABLE[:200]),
)


@st.composite
def similar_texts(draw):
    """Draw a text, and variants of it that a careless display would show in the same way."""
    text = draw(st.sampled_from(SAMPLES))
    texts = {text, unicodedata.normalize("NFD", text), text.replace("a.example", "b.example")}
    for _ in range(3):
        at = draw(st.sampled_from([0, len(text)]) | st.integers(0, len(text)))
        extra = draw(INSERTIONS)
        spelled = extra.encode("unicode_escape").decode()
        texts |= {text[:at] + middle + text[at:] for middle in (extra, extra * 2, spelled)}
        texts.add(text[:at] + text[at + 1 :])
    return sorted(texts)


def terminal(info):
    lines = request_lines(info | {"quorum": 1}, 400)
    return "\n".join(line for line in lines if not line.startswith("state"))


def chat(info, limits):
    (message,) = approval_messages(request_spans([(info, full_text(info))], limits), limits)
    return message.text


SURFACES = {
    "terminal": terminal,
    "telegram": lambda info: in_telegram(chat(info, telegram.LIMITS)),
    "deltachat": lambda info: in_delta_chat(chat(info, deltachat.LIMITS)),
}


def check_distinct(texts, screens):
    seen = {}
    for text, screen in zip(texts, screens, strict=True):
        other = seen.setdefault(appearance(screen), text)
        assert ascii(other) == ascii(text), "these texts look the same"


@pytest.mark.job("long")
@pytest.mark.parametrize("surface", SURFACES)
@pytest.mark.parametrize("call", CALLS)
@seed(7)
@settings(max_examples=max(10, settings.default.max_examples // 4))  # for each of 21 pairs
@given(similar_texts())
@example(["да", f"д\ufe0f{ZWJ}а", f"д{ZWNJ}а", "д\ufe0eа"])
@example(["a\tb", "a\\tb", "a\\x09b", "a b", " a b", "a  b", "a␣␣b"])
@example(["[a](https://a.example)", "[a](https://b.example)", "[a]\\x28https://a.example)"])
def test_different_texts_look_different(surface, call, texts):
    check_distinct(texts, [SURFACES[surface](CALLS[call](text)) for text in texts])


async def dashboard_pages(infos):
    api = api_with()
    pages = []
    async with serving(api) as browser:
        await browser.log_in()
        for info in infos:
            api.changed = api_with(info).changed
            pages.append((await browser.ask(f"/approvals/self/{info['id']}")).text)
    return pages


@pytest.mark.job("long")
@seed(7)
@settings(max_examples=max(10, settings.default.max_examples // 5))
@given(st.sampled_from(list(CALLS)), similar_texts())
@example("research", ["да", f"д\ufe0f{ZWJ}а", "да\n", "\nда", "да ", "<i>да"])
async def test_different_texts_look_different_in_dashboard(call, texts):
    pages = await dashboard_pages(map(CALLS[call], texts))
    check_distinct(texts, map(in_browser, pages))


def test_no_ignorable_character_hides_in_a_russian_question():
    texts = ["да", *(f"д{character}а" for character in IGNORABLE[:450])]
    check_distinct(texts, [terminal(CALLS["research"](text)) for text in texts])


async def test_scripts_and_emoji_stay_readable_on_every_surface():
    text = f"{PERSIAN} {HINDI} {FAMILY} {SCOTLAND} {KEYCAP} 🩷 ᠨᠠ\u180bᠷ\u180eᠠ"
    info = CALLS["research"](text)
    (page,) = await dashboard_pages([info])
    for screen in (*(show(info) for show in SURFACES.values()), page):
        assert text in screen.rpartition("research this question on the web")[2]


def test_body_that_is_not_valid_text_is_also_shown_as_base64():
    bodies = [base64.b64encode(b"the weather today" + end).decode() for end in (b"\xfe", b"\xff")]
    calls = [question("http-fetch.fetch", json.dumps({"body_base64": body})) for body in bodies]
    first, second = map(describe_request, calls)
    assert first.parts != second.parts


def test_long_prompt_shows_where_its_lines_end():
    wrapped, broken = (
        list(prompt_lines(json.dumps({"text": text}), 40))
        for text in ("x" * 50, "x" * 29 + "\n" + "x" * 21)
    )
    assert wrapped != broken
