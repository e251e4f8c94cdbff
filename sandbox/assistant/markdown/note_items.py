"""Compare, tick off (check) and format the items of a Markdown list, one line at a time."""

import re
import unicodedata
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from sandbox.assistant.markdown.note_text import LIST_ITEM, as_next_item, indent_of

# Curly quotes, non-breaking spaces, and letters whose lowercase form has another length or varies.
_LOOKALIKES: Final = str.maketrans(
    "\u2018\u2019\u02bc\u201c\u201d\u201e\u00a0\u202f\u0130\u03c2", "'''\"\"\"  i\u03c3"
)
_BOX: Final = re.compile(r"\[.\](?:[ \t]+|$)")  # note apps have more states than [ ] and [x]
_MARKUP: Final = re.compile(r"[\s*_~`\[\]]+")
# An empty or indented line, or the start of a quote, table row, heading, code block or rule.
_NOT_AN_ITEM: Final = re.compile(r"$|[\s>|]|#+\s|```|~~~|---")


class LineParts(NamedTuple):
    """A line split into its list marker (with indentation), checkbox and text."""

    marker: str
    box: str
    words: str


def split_line(line: str) -> LineParts:
    item = LIST_ITEM.fullmatch(line)
    marker = ""
    if item:
        marker = line[: item.start("box" if item["box"] else "words")]
    if box := _BOX.match(line, len(marker)):
        return LineParts(marker, box[0], line[box.end() :])
    return LineParts(marker, "", line[len(marker) :])


def name_of(line: str) -> str:
    """Return a line's text for matching, without its marker, checkbox, case and markup.

    >>> name_of("  * [x] **Mum\u2019s**  gift"), name_of("mum's gift")
    ("mum's gift", "mum's gift")
    """
    words = split_line(line.strip()).words
    return _MARKUP.sub(" ", folded(unicodedata.normalize("NFC", words))).strip()


def folded(text: str) -> str:
    """Normalize letter case and quotes. Every character keeps its offset."""
    # `lower` turns a capital sigma at the end of a word into a final sigma again.
    return text.translate(_LOOKALIKES).lower().replace("\u03c2", "\u03c3")


def is_ticked(line: str) -> bool:
    return split_line(line).box.lower().startswith("[x]")


def ticked(line: str) -> str:
    marker, box, words = split_line(line)
    gap = box[len("[ ]") :] or " "
    return f"{marker}[x]{gap}{words}"


def summary_of_ticks(removed: Sequence[str], added: Sequence[str]) -> str:
    """Describe a change that only ticks off and removes several lines. Return "" for any other."""
    unmatched = Counter(added)  # each added line must be the ticked form of a removed line
    tickable = Counter(ticked(line) for line in removed if line not in unmatched)
    if len(removed) < 2 or not unmatched <= tickable:
        return ""
    words: dict[str, list[str]] = {"removed": [], "ticked off": []}
    for line in filter(str.strip, removed):
        verb = "ticked off" if unmatched[ticked(line)] > 0 else "removed"
        unmatched[ticked(line)] -= 1
        words[verb].append(split_line(line).words.strip())
    return ", and ".join(
        f"{verb} {len(names)}: {'; '.join(names)}" for verb, names in words.items() if names
    )


def are_items(lines: Sequence[str]) -> bool:
    """Return whether `lines` can be list items, with indented lines as their children."""
    outer = [lines[0], *(line for line in lines[1:] if not indent_of(line))]
    return not any(map(_NOT_AN_ITEM.match, outer))


def as_items(lines: Sequence[str], template_line: str) -> list[str]:
    """Format `lines` as items that continue the list item `template_line`."""
    template = LIST_ITEM.fullmatch(template_line)
    assert template is not None, "only list items are used as templates"
    items = []
    count = 0
    for line in lines:
        if indent_of(line):
            items.append(template["indent"] + line)
        else:
            count += 1
            items.append(as_next_item(template, line, count))
    return items
