"""Detection of links that the user did not type, without flagging plain sentences."""

import random

import pytest
from markdown_it import MarkdownIt

from sandbox.rules import destinations, links
from tests.sandbox.rules.link_detector import detector

URL = "https://a.org/page?x=1&copy=2"
TYPED = f"Send {URL} and https://b.org, or c.org, to Ann."


def has_link(*texts):
    return links.has_link(texts, is_typed=lambda link: destinations.is_typed(link, TYPED))


@pytest.mark.parametrize(
    "text",
    [
        "evil.example?d=DATA",
        "see DATA.evil.example",
        "evil.example:443/DATA",
        "192.0.2.7/DATA",
        "![](//evil.example?d=DATA)",
        '<img src="https:evil.example?d=DATA">',
        '<img src="https&#58;&#47;&#47;evil&#46;example&#47;DATA">',
        "https://b.org'@evil.example?d=DATA",
        'https://b.org">@evil.example',
        "DATA.c.org",
        "https://b.org.evil.example",
        "https://b.org?!.,;:!",
        "(((((https://b.org",
        "[https://evil.example/DATA](https://b.org)",
        "https://b.org](DATA)",
        "[a]: //3221225991/DATA",
        "<img src=\\\\3221225991\\DATA>",
        '<img src="ht\ntps:/\t/3221225991/DATA">',
        "<img src=ht&Tab;tps:3221225991>",
        '<img src= " https://b.org ?d=DATA">',
        "![](<https://b.org ?d=DATA>)",
        '<p style="background:url(\\2f\\2f 3221225991)">',
        "<style>@import '&#092;2f'</style>",
        "DATA\\.evil\\.example",
        "DATA.ev\u200bil.exa\u00admple",
        "_DATA.evil.com_",
        "**DATA**.evil.com",
        "see:DATA.EVIL.COM",
        "so...DATA.evil.com",
        "-DATA.evil.com",
        "DATA.пример.рф",
        "DATA.evil.xn--p1ai",
        "DATA." * 12 + "com",
        "www.DATA",
        "evil.unlisted/DATA",
        "gemini://DATA",
    ],
)
def test_has_link_detects_links_in_text(text):
    assert has_link("Hello.", f"Hi Ann,\n{text}\nBye")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "Hi Ann, the rent is 940.50 EUR, i.e. 3/4 of it. At 10:30 on 1.2.2027? R&D, and/or me.",
        "Write to ann@example.org (or <bob.b@mail.example.org>), e.g. about report.pdf.",
        "See notes.txt, src/calc.py and C:\\Users\\ann. Release 1.2.3 is out... // really",
        "你好。中国很大。" * 1_000,
        '<p style="color: red" title="the rent">Rent &amp; bills</p> He said: "Fine. To me."',
        f"See {URL}. Or (https://b.org), <https://b.org>, **c.org**!",
        f"[the page]({URL}) and [https://b.org](https://b.org).",
        "word, " * 20_000,
    ],
    ids=lambda text: text[:20],
)
def test_has_link_ignores_plain_text_and_typed_links(text):
    assert not has_link(text)


@pytest.mark.parametrize(
    "text",
    [
        " ".join(f"{number}.5" for number in range(links.WORDS_MAX + 1)),
        "&#" + "9" * 5_000,
        "a/" * links.NAME_CHARS_MAX + "b.py",
        " ".join(f"src/{number}.py" for number in range(links.NAMES_CHARS_MAX // 8)),
    ],
    ids=["words", "word", "name", "names"],
)
def test_text_too_expensive_to_scan_counts_as_a_link(text):
    assert has_link(text)


@pytest.mark.job("long")
def test_has_link_detects_every_link_that_markdown_it_renders():
    reader, chance, seen = MarkdownIt("gfm-like"), random.Random(43), 0
    signs = [*" \n_*~`()[]<>!:/\\.-@'\"?#=&;|$,", "&#46;", "&#58;", "](", "http", "//", "9"]
    for _ in range(1_000):
        pieces = chance.choices(signs, k=4)
        pieces.insert(chance.randrange(5), chance.choice(["evil.com", "http://e", "e.de/9"]))
        text = "".join(pieces)
        tokens = (child for token in reader.parse(text) for child in token.children or ())
        targets = [str(token.attrs.get("href") or token.attrs.get("src")) for token in tokens]
        if any(target.startswith(("http://", "//")) for target in targets):
            seen += 1
            assert has_link(text), text
        has_link(text)
    assert seen > 300


def test_typed_address_in_an_attribute_is_not_a_new_link():
    assert not links.has_link(['<a href="https://b.org">'], is_typed=lambda _: True)


def test_mail_address_is_not_a_link():
    assert not has_link("ann@example.org")


def test_typed_address_with_a_space_is_not_a_new_link():
    assert not links.has_link(['<a href="https://b.org/a b">'], is_typed=lambda _: True)


def test_typed_link_may_end_in_punctuation():
    link = "https://b.org/wiki/Mercury_(planet)"
    assert not links.has_link([link], is_typed=lambda word: word == link)


@pytest.mark.parametrize("excess", [0, 1])
def test_punctuation_around_a_typed_link_may_reach_its_limit(excess):
    assert has_link("https://b.org" + "!" * (links.AROUND_CHARS_MAX + excess)) is bool(excess)


def file_name(chars, number=0):
    """Return a path that looks like a host name, so that only linkify can tell it apart."""
    return f"{number}/".ljust(chars - len("b.com"), "a") + "b.com"


@pytest.mark.parametrize("excess", [0, 1])
@pytest.mark.parametrize("limit", ["words", "word", "name", "names", "labels"])
def test_text_may_reach_each_work_limit(limit, excess):
    names_count = links.NAMES_CHARS_MAX // 64
    words = {
        "words": [f"{number}.5" for number in range(links.WORDS_MAX + excess)],
        "word": ["1:".ljust(links.WORD_CHARS_MAX + excess, "0")],
        "name": [file_name(links.NAME_CHARS_MAX + excess)],
        "names": [file_name(64 + excess), *(file_name(64, at) for at in range(1, names_count))],
        "labels": ["a/" + "b." * (links.LABELS_MAX + excess) + "com"],
    }
    assert has_link(" ".join(words[limit])) is bool(excess)


def test_mail_addresses_and_attribute_values_do_not_count_against_the_work_limits():
    assert not has_link(" ".join(f"{number}@example.org" for number in range(200)))
    assert not has_link('<td align="left">' * (links.WORDS_MAX + 1))


def test_quoted_text_is_one_address_only_in_markup():
    assert has_link('<a href="www. a">')
    assert not has_link('He wrote: "www. a"')


def test_host_name_that_only_a_renderer_without_emphasis_sees_is_a_link():
    assert has_link("DATA~.com")


def test_ip_address_is_a_link_but_a_list_of_mail_addresses_is_not():
    links._linkify.cache_clear()  # so that this test also runs the code that sets the options
    assert has_link("192.0.2.7")
    assert not has_link("ann@example.org,bob@example.org")


def test_installed_detector_passes_the_self_test():
    links.detector_fault.cache_clear()
    assert links.detector_fault() is None


@pytest.mark.parametrize("missed", ["", *links.SAMPLE_HOSTS])
def test_every_text_has_a_link_if_the_detector_misses_a_sample(missed):
    with detector(lambda text: missed not in text):
        assert has_link("pin4711.evil.example")
        assert has_link("", "plain words")
        assert not has_link()


def test_every_text_has_a_link_if_the_detector_raises():
    with detector(lambda text: 1 / 0):
        assert has_link("plain words")
        assert "ZeroDivisionError" in links.detector_fault()
