"""Detects links in agent-written text that the user did not type.

Mail and chat clients may fetch links automatically, which can exfiltrate data to any host. They
find URLs in markup, and bare host names such as `example.org` in plain text. The latter are
detected with linkify-it-py, as in Markdown renderers. Text that is too expensive to check counts as
a link, and so does every text if the library fails its self-test. docs/spec/labels.md lists the
forms that are not detected.
"""

import html
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from linkify_it import LinkifyIt

WORDS_MAX: Final = 2_048  # candidate words per call; each takes a few microseconds
WORD_CHARS_MAX: Final = 4_096  # Python refuses to parse a numeric entity of over 4,300 digits
# linkify is quadratic in word length. These limits cap it at 4 ms per word and 30 ms per call.
NAME_CHARS_MAX: Final = 128
NAMES_CHARS_MAX: Final = 1_024
LABELS_MAX: Final = 10  # DNS labels per host name; linkify misses longer names
AROUND_CHARS_MAX: Final = 4  # punctuation around a user-typed link; more could encode data
# Special-use top-level domains, and those common on private networks.
_RESERVED: Final = "corp example home internal invalid lan local localhost onion test"
# The self-test. linkify-it-py 3.0 misses some of these, even with the options that we set.
SAMPLE_HOSTS: Final = ("a.b.com", "b.com?d=1", "b.com:443", "a.пример.com", "192.0.2.7")

_MAY_LINK: Final = re.compile(r"[.:/\\&].")
# Any scheme with slashes, a web scheme without them, and a host without a scheme.
_ADDRESS_START: Final = re.compile(
    r"(?i)[a-z]://|(?:https?|ftp|file):[\w/\\%\[]|(?<![\w/\\])[/\\]{2}.|www\.\w|\.[a-z]{2,24}/\w"
)
_MARKUP: Final = re.compile(r"(?i)<[a-z]|\][(:]")
# In markup, a URL can contain whitespace if it is in attribute quotes or angle brackets.
_QUOTED_VALUE: Final = re.compile(r"""(?<=[=(:]) ?(?="([^"]*)"|'([^']*)'|<([^<>]*)>)""")
_STYLE: Final = re.compile(r"(?i)<style|style ?=")
_CSS_ESCAPE: Final = re.compile(r"(?i)\\|&bsol;|&#(?:x0*5c|0*92)")  # can hide any URL
_MARKDOWN_ESCAPE: Final = re.compile(r"\\(?=[!-/:-@\[-`{-~])")
_DOTTED_LABEL: Final = re.compile(r"\.([^\W_]{1,63}(?:--[^\W_]{1,63})?)")
_IP: Final = re.compile(r"\d\.\d{1,3}\.\d{1,3}\.\d")
# linkify misses links after these characters, but Markdown strips emphasis before it looks for
# links.
_BETWEEN: Final = re.compile(r"[_*~]|:(?!\d)|\.\.|(?<!\w)[-.@/]")
_MAIL_ADDRESS: Final = re.compile(r"[(<\"']?\w[\w.+-]{0,63}@[a-zA-Z0-9.-]{1,128}[)>\"',;:!?]{0,2}")


def has_link(texts: Iterable[str], *, is_typed: Callable[[str], bool]) -> bool:
    """Return whether `texts` contain a link for which `is_typed` returns False.

    >>> has_link(["See evil.example?d=940"], is_typed=lambda link: False)
    True
    >>> has_link(["See (https://a.org), or notes.txt."], is_typed="https://a.org".__eq__)
    False
    """
    finder = _Finder(is_typed)
    return any(detector_fault() or finder.finds(" ".join(text.split())) for text in texts)


@cache
def detector_fault() -> str | None:
    """Return why the installed linkify-it-py is unusable, or None if it passes the self-test."""
    for sample in SAMPLE_HOSTS:
        try:
            is_found = _Finder(lambda _: False).finds(sample)
        except Exception as error:  # another version can fail in any way
            return f"linkify-it-py failed with {error!r}"
        if not is_found:
            return f"linkify-it-py did not detect the link {sample}"
    return None


class _Finder:
    """Scans one call's text arguments for links, under a shared work limit."""

    def __init__(self, is_typed: Callable[[str], bool]) -> None:
        self._is_typed = is_typed
        self._words_left = WORDS_MAX
        self._chars_left = NAMES_CHARS_MAX

    def finds(self, text: str) -> bool:
        """Return whether `text` contains a link that the user did not type.

        Runs of whitespace in `text` must already be collapsed to single spaces.
        """
        if _STYLE.search(text) and _CSS_ESCAPE.search(text):
            return True
        for word in dict.fromkeys(filter(_MAY_LINK.search, text.split(" "))):
            if self._is_link(word) and not self._is_excused(word):
                return True
        return any(self._is_address(value) and not self._is_typed(value) for value in _quoted(text))

    def _is_excused(self, word: str) -> bool:
        """Return whether `word` contains only links that the user typed.

        The link may be surrounded by punctuation, or be the target of a Markdown link.
        """
        label, _, target = word.rpartition("](")
        if not self._is_typed_within(target):
            return False
        return not self._is_link(label) or self._is_typed_within(label)

    def _is_typed_within(self, word: str) -> bool:
        link = word.lstrip("([<\"'*`").rstrip(")]>\"'*`.,;:!?")
        before, _, after = word.partition(link or " ")
        is_short = max(len(before), len(after)) <= AROUND_CHARS_MAX
        return self._is_typed(word) or (is_short and self._is_typed(link))

    def _is_address(self, word: str) -> bool:
        self._words_left -= 1
        if self._words_left < 0 or len(word) > WORD_CHARS_MAX:
            return True
        return any(map(_ADDRESS_START.search, (word, _decoded(word).replace(" ", ""))))

    def _is_link(self, word: str) -> bool:
        if self._is_address(word):
            return True
        # Some renderers look for host names before decoding, so check both forms.
        return any(map(self._is_name, dict.fromkeys((word, *_decoded(word).split()))))

    def _is_name(self, word: str) -> bool:
        """Return whether linkify sees a host name or an IP address in `word`."""
        # Map every known TLD to .com. linkify initializes in 20 ms with one TLD, and 200 ms with
        # 1,500.
        named = _DOTTED_LABEL.sub(lambda label: ".com" if _is_domain(label[1]) else label[0], word)
        if not (".com" in named or _IP.search(word)) or _MAIL_ADDRESS.fullmatch(word):
            return False
        self._chars_left -= len(named)
        if self._chars_left < 0 or len(named) > NAME_CHARS_MAX or named.count(".") > LABELS_MAX:
            return True
        return bool(_linkify().test(_BETWEEN.sub(" ", named)) or _linkify().test(named))


def _quoted(text: str) -> Iterator[str]:
    """Yield the quoted values in HTML or Markdown that contain spaces.

    Such a value can be one URL, which splitting `text` into words would miss.
    """
    if _MARKUP.search(text):
        values = ("".join(found.groups("")) for found in _QUOTED_VALUE.finditer(text))
        yield from (value for value in values if " " in value)


def _decoded(word: str) -> str:
    """Return `word` as rendered: entities and escapes decoded, invisible characters removed."""
    shown = html.unescape(_MARKDOWN_ESCAPE.sub("", word))
    if not shown.isascii():
        shown = "".join(letter for letter in shown if unicodedata.category(letter) != "Cf")
    return " ".join(shown.split())


def _is_domain(label: str) -> bool:
    label = label.lower()
    return (label if label.isascii() else f"xn--{label.encode('punycode').decode()}") in _domains()


@cache
def _domains() -> frozenset[str]:
    from linkify_it.tlds import TLDS  # imported lazily, because few calls get this far

    return frozenset((*map(str.lower, TLDS), *_RESERVED.split()))


@cache
def _linkify() -> LinkifyIt:
    from linkify_it import LinkifyIt

    options = {"fuzzy_link": True, "fuzzy_ip": True, "fuzzy_email": False}
    return LinkifyIt(options=options).tlds(["com"])
