"""How the reader rearranges a web page whose address it was given."""

import re
import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sandbox.reader import page_layout
from sandbox.reader.outline import Remark, findings_of
from sandbox.reader.webpage import html_blocks

URL = "https://news.example/today/index.html"
STORY = "<p>" + "Story text. " * 30 + "</p>"
MENU = "".join(f"<li><a href=/{number}>Section {number}</a>" for number in range(40))
SCRIPTS_NOTE = "its scripts may show more text"


def read(html, url=URL):
    """Return a page's text with its headings, and its notes."""
    findings = list(findings_of(html_blocks(html.encode(), page_url=url)))
    sections = [found for found in findings if not isinstance(found, Remark)]
    text = "\n".join(f"{found.heading}\n{found.header}\n{found.text}" for found in sections)
    return text, [found.why for found in findings if isinstance(found, Remark)]


def assert_order(html, *words):
    text, _ = read(html)
    assert sorted(words, key=text.index) == list(words), text


@pytest.mark.parametrize(
    "box",
    [
        *("nav", "aside", "footer", "header", "form", "div hidden", "div role=banner"),
        *("span role=navigation", "div id=site-footer", "ul class='top menu'"),
    ],
)
def test_surroundings_move_behind_the_content(box):
    html = f"<title>Title</title><{box}>Around</{box.split()[0]}>{STORY}"
    assert_order(html, "Title", "Story", page_layout.MENUS_HEADING, "Around")


@pytest.mark.parametrize("main", ["main", "div role=main"])
def test_main_comes_before_other_text_and_menus(main):
    html = f"<nav>Menu</nav><p>Other</p><form><{main}><aside>Advert</aside>{STORY}"
    assert_order(html, "Story", "Other", "Menu", "Advert")


def test_hidden_main_is_not_preferred_and_hidden_text_keeps_its_mark():
    html = f"<main hidden>Old <nav>menu</nav></main><main>{STORY}</main>"
    assert_order(html, "Story", "[hidden: Old]", "[hidden: menu]")


@pytest.mark.parametrize("wrapper", ["form", "div class=has-sidebar", "header"])
def test_wrapper_around_the_whole_page_stays(wrapper):
    html = f"<{wrapper}><nav>Menu</nav>{STORY}</{wrapper.split()[0]}><p>Other"
    assert_order(html, "Story", "Other", "Menu")


@pytest.mark.parametrize(
    "own", ["<article><header>Headline</header>", "<div><header><h1>Headline</h1></header>"]
)
def test_header_of_an_article_stays(own):
    html = f"<header><h1><a href=/>Site</a></h1></header>{own}{STORY}"
    assert_order(html, "Headline", "Story", "Site")


@pytest.mark.parametrize(
    ("html", "addresses"),
    [
        ("<a href='a b.html#top'>x</a>", ["https://news.example/today/a%20b.html"]),
        ("<base href=/old/><a href=a>x</a>", ["https://news.example/old/a"]),
        ("<base href=javascript:f()><a href=/a>x</a>", ["https://news.example/a"]),
        ("<a href=//b.example/><img alt=x></a><a href=//b.example/>y</a>", ["https://b.example/"]),
        ("<a href=/a><img></a><a href=/a>x</a>", ["https://news.example/a"]),
        ("<a href=mailto:ann@b.example>x</a>", ["mailto:ann@b.example"]),
        ("<a href=' JavaScript:f()'>x</a><a href='java\nscript:f()'>x</a>", []),
        ("<a href=data:text/html,a>x</a><a href=file:///a>x</a><a href='http://['>x</a>", []),
        ("<a href=#top>x</a><a href=index.html#top>x</a><a>x</a>", []),
        ("<template><a href=/a>x</a></template>y", []),
        (f"<a href=/{'a' * page_layout.ADDRESS_CHARS_MAX}>x</a>", []),
    ],
)
def test_usable_address_is_written_once_and_absolute(html, addresses):
    assert re.findall(r"x <(.*?)>", " ".join(read(html)[0].split())) == addresses
    assert read(html)[0].count("<") == len(addresses)


def test_addresses_of_many_short_links_go_to_the_end_but_those_of_headlines_do_not():
    links = " ".join(f"<a href=/wiki/{number}>word{number}</a>" for number in range(500))
    text, _ = read(f"<p>{links}<h2><a href=/story>The council approves the new bridge</a></h2>x")
    content, _, listed = text.partition(page_layout.LINKS_HEADING)
    assert "bridge <https://news.example/story>" in content
    assert len("".join(re.findall(r"<(\S+/wiki/\d+)>", content))) <= page_layout.INLINE_CHARS_MAX
    assert "word499 <https://news.example/wiki/499>" in listed
    assert text.count("/wiki/") == 500


def test_link_in_code_is_only_listed():
    text, _ = read("<pre><a href=/print>print</a>(1)</pre>")
    assert "print(1)" in text
    assert "print <https://news.example/print>" in text


@pytest.mark.parametrize(
    ("html", "label"),
    [
        ("<div hidden><a href=/a>secret</a></div>", "[hidden: secret]"),
        ("<a href=/a hidden>secret</a>", "[hidden: secret]"),
        ("<a href=/a>one <b style='display: none'>two</b> three</a>", "one [hidden: two] three"),
        (f"<a href=/a hidden>{'x' * 300}</a>", f"[hidden: {'x' * 200}]"),
        ("<a href=/a><s>$20</s> $15</a>", "~~$20~~ $15"),
        ("<a href=/a><b>one <i>two</i></b> three</a>", "one two three"),
        ("<a href=/a>one<template><b>unused</b></template></a>", "one"),
        (f"<a href=/a>deep{'<b>' * 2_000}", "deep"),
    ],
    ids=lambda value: value[:30],
)
def test_listed_link_keeps_the_order_and_marks_of_its_text(html, label):
    text, _ = read(f"<pre>{html}</pre>")
    assert text.splitlines()[-1] == f"{label} <https://news.example/a>"


def test_links_beyond_the_limit_get_a_note(monkeypatch):
    monkeypatch.setattr(page_layout, "LINKS_MAX", 3)
    text, notes = read(MENU)
    assert (text.count("<"), notes) == (3, ["only 3 of its links have an address"])


@pytest.mark.parametrize("menu", [f"<nav>{MENU}</nav><footer>{STORY}</footer>", f"<ul>{MENU}</ul>"])
def test_page_that_needs_scripts_gets_a_note_despite_its_menu(menu):
    page = f"{menu}<main>Loading</main><script src=app.js></script>"
    assert read(page)[1] == [SCRIPTS_NOTE]
    assert read(page.replace("Loading", STORY))[1] == []


def test_page_without_its_address_is_read_as_before():
    text, notes = read(f"<nav>{MENU}</nav><main>Loading</main><script></script>", url="")
    assert text.split()[:2] + text.split()[-1:] == ["Section", "0", "Loading"]
    assert ("<" in text, notes) == (False, [])


TAGS = """main|main hidden|nav|aside|header|footer|form|article|h1|h2|p|pre|table|tr|td|
div class=menu|div hidden|span role=navigation|a href=/a|a href=b|title|title role=main|select|
td role=main|
option|noscript|template|s|svg|br role=search|img alt=picture role=main|base href=//b.example"""
OPENING = [tag.strip() for tag in TAGS.split("|")]
PIECES = [f"<{tag}>" for tag in OPENING] + [f"</{tag.split()[0]}>" for tag in OPENING]


@pytest.mark.job("long")
@settings(derandomize=True, max_examples=120)
@given(st.lists(st.sampled_from(PIECES), min_size=5, max_size=40))
def test_no_text_is_lost_or_added(pieces):
    html = "".join(f"{piece}w{number}w" for number, piece in enumerate(pieces))
    before, after = (re.findall(r"w\d+w|picture", read(html, url)[0]) for url in ("", URL))
    assert set(after) == set(before)


@pytest.mark.job("long")  # the work is in lxml, where only CPU time can measure it
@pytest.mark.parametrize(
    "unit",
    [
        *("<form><div class=menu>x", "<main><nav>x", "<a href=/N><div>", "<pre><a href=/N>x</a>"),
        *("<nav>x</nav>", "<h1><div>x", "<table><div>x", "<table><tr><div>x"),
    ],
)
def test_hostile_page_takes_linear_time_and_space(unit):
    def cpu_s(count):
        html = "".join(unit.replace("N", str(number)) for number in range(count))
        start_s = time.process_time()
        assert len(read(html)[0]) < 10 * len(html)
        return time.process_time() - start_s

    assert cpu_s(3_000) < 30 * cpu_s(300) + 0.3
