"""Detect whether a change to a note may make a viewer load a URL, and so exfiltrate data.

Spec: docs/spec/labels.md, "Notes".
"""

import html
import re
from collections import Counter
from collections.abc import Iterator
from typing import Final

from sandbox.rules.links import WORD_CHARS_MAX

# A link's target may contain spaces if it is in angle brackets.
_WORD_OR_TARGET: Final = re.compile(r"(?:<[^<>\n]*+>|\S)+")
# The end of a reference definition, `[label]: URL`. Its URL may be on the next line, or quoted.
_DEFINITION: Final = re.compile(r"\]:(?:(?<=\]:)[\s>]++|.)*")
_DEFINED_LABEL: Final = re.compile(r"\[[^\[\]]*+\]:")
_FRONT_MATTER: Final = re.compile(r"(?s)---\n.*?(?:\n---\n|\Z)")
_REMOTE: Final = re.compile(r"(?i)(?:https?|ftp|file|data):|[/\\]{2}")
_TAG_START: Final = re.compile(r"<[A-Za-z]")
# A tag without attribute values, or an autolink.
_PLAIN_TAG: Final = re.compile(
    r"""(?i)<(?!style|script)[^<>=]*+>|<https?://(?:(?!style)[^\s<>"'])*>"""
)
# A well-formed tag, whose end every viewer finds at the same place.
_WHOLE_TAG: Final = re.compile(
    r"""<(?!(?i:style|script))[\w-]++(?:\s++[\w:-]++(?:=(?:"[^"<>]*+"|'[^'<>]*+'))?)*\s*+/?>"""
)
# These decide whether a viewer renders an image, or shows or hides its source text.
_QUOTING: Final = re.compile(r"(?m)[`$\\]|~~~|%%|<!--|-->|^(?: {4}|\t)")


def changes_loaded_urls(before: str, after: str) -> bool:
    """Return whether a viewer may load a URL for the note `after` that it did not for `before`.

    Viewers parse Markdown differently, so this errs toward True.
    """
    loaded = Counter(_loaded(after))
    # A change to the quoting can reveal an image that was already there, but was shown as code.
    is_requoted = _QUOTING.findall(before) != _QUOTING.findall(after)
    return bool(loaded - Counter(_loaded(before))) or (bool(loaded) and is_requoted)


def _loaded(text: str) -> Iterator[str]:
    """Yield the passages of a note that may determine which URLs a viewer loads."""
    if front_matter := _FRONT_MATTER.match(text):  # for example, a cover image
        yield from (line for line in front_matter[0].split("\n") if "//" in line)
    yield from _images(text)
    yield from _tags(text)


def _images(text: str) -> Iterator[str]:
    """Yield the Markdown images that may be remote, and the definitions that they may refer to."""
    definitions = list(filter(_is_remote, _DEFINITION.findall(text)))
    for paragraph in text.split("\n\n"):
        _, image, rest = paragraph.partition("![")
        # Viewers disagree on where an image ends, so take all lines up to the last remote target.
        ends = [word.end() for word in _WORD_OR_TARGET.finditer(rest) if _is_remote(word[0])]
        if ends:
            yield rest[: ends[-1]] + rest[ends[-1] :].partition("\n")[0]
        if image and definitions:
            yield rest.rpartition("]")[0]  # the labels in it choose among the definitions
    if definitions and "![" in text:
        yield from definitions
        yield from _DEFINED_LABEL.findall(text)


def _tags(text: str) -> Iterator[str]:
    """Yield the HTML tags that have attribute values, and any style sheet or script."""
    for start in _TAG_START.finditer(text):
        if _PLAIN_TAG.match(text, start.start()):
            continue
        if tag := _WHOLE_TAG.match(text, start.start()):
            yield tag[0]
            continue
        rest = text[start.start() :]  # it is unclear where this tag ends
        if re.search(r"(?i)=|<style|<script", rest):
            yield rest
        return


def _is_remote(target: str) -> bool:
    if len(target) > WORD_CHARS_MAX:
        return True
    return bool(_REMOTE.search("".join(html.unescape(target).split())))
