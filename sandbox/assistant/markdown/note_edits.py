"""Compute edits to a Markdown note that follow its headings and lists.

An ambiguous or partial match is refused. Functions then raise MalformedInput with advice for the
model, which never quotes the note, because its content may be private.
"""

import re
import unicodedata
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Final, Self

from sandbox.assistant.markdown.note_items import (
    are_items,
    as_items,
    is_ticked,
    name_of,
    split_line,
    ticked,
)
from sandbox.assistant.markdown.note_outline import Item, NoteSection, sections_of, visible_lines
from sandbox.assistant.markdown.note_passages import common_prefix_length, replace_passage
from sandbox.assistant.markdown.note_text import (
    LIST_ITEM,
    NoteText,
    Splice,
    indent_of,
    strip_endings,
)
from sandbox.errors import MalformedInput

SPLICES_MAX: Final = 100  # per edit, because undoing it searches the note for each splice
_LABEL_LEVEL: Final = 7  # a list's label acts as a heading below Markdown's six levels
_HEADING: Final = re.compile(r"#{1,6} ")
_RULE: Final = re.compile(r"[-*_ ]*")  # a horizontal rule or a blank line
_TABLE_RULE: Final = re.compile(r"\|[ :]*-[-|: ]*")  # below the header of a new table
# A quote, an HTML tag or a table's rule. Each of these blocks continues until a blank line.
_OPEN_BLOCK: Final = re.compile(r" *+(?:>|</?[A-Za-z]\w*+[ />]|(?=.*\|)[|: ]*+-[-|: ]*+$)")
_FOOTER_RULE: Final = re.compile(r"[-*_]{3,} *")
_FOOTER_LINES_MAX: Final = 4  # more lines below a horizontal rule are content, not a footer
_TAGS: Final = re.compile(r"(?:#[^\s#]+ )*#[^\s#]+ *|&nbsp;")  # `#a #b`, or a spacer
# `[[note]]` or `[text](url)`
_LINK: Final = re.compile(r"\[\[[^\[\]]*\]\] *|\[[^\[\]]*\]\([^\s\[\]()]*\) *")
_SPACE_NOT_BETWEEN_DIGITS: Final = re.compile(r"(?<!\d) | (?!\d)")
_SENTENCE_ENDS: Final = (".", "!", "?", "\u3002")
_NAME_A_HEADING: Final = "read the note, and set `heading` to the title above the right list"


@dataclass(frozen=True, slots=True)
class Outline:
    """A parsed note, whose methods compute edits without applying them. `lines` have no endings."""

    note: NoteText
    lines: Sequence[str]
    sections: Sequence[NoteSection]

    @classmethod
    def of(cls, note: NoteText) -> Self:
        """Parse `note`. Raises TooComplex."""
        lines = strip_endings(note.lines)
        return cls(note, lines, sections_of(lines))

    def section_at(self, line: int) -> NoteSection:
        return next(section for section in reversed(self.sections) if section.start <= line)

    def appending(self, text: str, heading: str) -> tuple[Splice, str]:
        """Return the change that adds `text` below `heading`, and the heading that it ends up in.

        `heading` may be empty if only one section could be meant, or if `text` has its own heading.
        Lines that can be items continue the section's first list. Other text goes at its end.
        """
        added = self.note.normalize(text).split("\n")
        if _HEADING.match(text):
            section = self._without_footer(self._with_subsections(heading)[-1])
            title = self._section_named(heading).title if heading else ""
            return self._append_to(section, added), title
        section = self._section_named(heading) if heading else self._default_section()
        lists = self._lists(section)
        if not are_items(added):
            return self._append_to(section, added), section.title
        if not lists:
            return self._first_items(section, added), section.title
        if len(lists) > 1 and self._label_of(lists[0], section):
            raise MalformedInput(f"there are several lists; {_NAME_A_HEADING}")
        last = lists[0][-1]
        rest = self.lines[last.end : section.end]
        is_prose = _is_sentence(text) and any(map(_is_sentence, rest))
        if is_prose:  # it continues the text below the list
            return self._append_to(section, added), section.title
        items = as_items(added, self.lines[last.start])
        return Splice(last.end, (), self.note.with_endings(items)), section.title

    def marking(self, tick: Sequence[str], remove: Sequence[str], heading: str) -> list[Splice]:
        """Return the changes that tick off items, and remove items with their children."""
        by_name: dict[str, list[Item]] = {}
        for section in self._with_subsections(heading):
            for item in section.items:
                by_name.setdefault(name_of(self.lines[item.start]), []).append(item)
        changed: dict[int, str | None] = {}  # new lines by index; None removes the line
        for name in tick:
            item = self._item(by_name, name, prefers_open=True)
            if not is_ticked(self.lines[item.start]):
                changed[item.start] = ticked(self.lines[item.start])
        for name in remove:
            item = self._item(by_name, name, prefers_open=False)
            changed |= dict.fromkeys(range(item.start, item.end))
        if not changed:
            raise MalformedInput("nothing to change: those items are already ticked off")
        return self._splices(changed)

    def replacing(self, old: str, new: str, heading: str) -> list[Splice]:
        """Return the changes that replace `old`, which must be whole items or whole words."""
        sections = self._with_subsections(heading)
        first_line = sections[0].start
        text = "".join(f"{line}\n" for line in self.lines[first_line : sections[-1].end])
        old = self.note.normalize(old).strip("\n")
        new = self.note.normalize(new).strip("\n")
        passage = replace_passage(text, old, new)
        start = first_line + passage.start
        removed = passage.removed
        added = passage.added
        if added == removed:
            raise MalformedInput("nothing to change: the note already says that")
        if len(added) == len(removed):
            pairs = enumerate(zip(removed, added, strict=True), start)
            return self._splices({line: now for line, (was, now) in pairs if was != now})
        items = [item for section in sections for item in section.items]
        return [self._smallest_splice(start, removed, added, items)]

    def _smallest_splice(
        self, start: int, removed: Sequence[str], added: Sequence[str], items: Sequence[Item]
    ) -> Splice:
        """Replace the lines `removed` at `start` with `added`, keeping their common lines."""
        same = common_prefix_length(removed, added)
        same_end = common_prefix_length(removed[same:][::-1], added[same:][::-1])
        stop = start + len(removed) - same_end
        start += same
        added = added[same : len(added) - same_end]
        if not added:  # removing an item also removes its children
            stop = max([stop, *(item.end for item in items if start <= item.start < stop)])
        elif start == stop and indent_of(added[0]) <= indent_of(self.lines[start - 1]):
            # A new item comes after the children of the item above it.
            start = stop = next((item.end for item in items if item.start == start - 1), start)
        return Splice(start, self.note.lines[start:stop], self.note.with_endings(added))

    def _section_named(self, heading: str) -> NoteSection:
        """Return the section titled `heading`, or else the list whose label is `heading`."""
        labeled = []
        for section in self.sections:
            starts = [item.start for item in section.items]
            for outer in self._lists(section):
                if label := self._label_of(outer, section):
                    start = outer[0].start
                    end = outer[-1].end
                    items = section.items[bisect_left(starts, start) : bisect_left(starts, end)]
                    labeled.append(NoteSection(label, _LABEL_LEVEL, start, start, end, items))
        # Prefer headings to labels, and then the exact title to a similar title.
        for sections in (self.sections[1:], labeled):
            for key in (_bare_title, _title_key):
                found = [section for section in sections if key(section.title) == key(heading)]
                if len(found) > 1:
                    raise MalformedInput("several headings have that name; use `old` and `new`")
                if found:
                    return found[0]
        raise MalformedInput(
            "the note has no such heading; read it. To add a heading, start the text with `## `"
        )

    def _with_subsections(self, heading: str) -> Sequence[NoteSection]:
        """Return the section `heading` and its subsections, or all sections if it is empty."""
        if not heading:
            return self.sections
        found = [self._section_named(heading)]
        for section in self.sections:
            if section.start > found[0].start:
                if section.level <= found[0].level:
                    break
                found.append(section)
        return found

    def _default_section(self) -> NoteSection:
        """Return the section to add to if no heading is given. Refuse if there are several."""
        top, *headed = self.sections
        if top.items or not headed:  # no heading could name this list
            return top
        # A heading that only introduces subheadings, such as a title, is not a candidate.
        places = [
            section
            for section, following in zip(headed, [*headed[1:], top], strict=True)
            if section.items or following.level <= section.level
        ]
        if len(places) > 1:
            raise MalformedInput(f"the note has several sections; {_NAME_A_HEADING}")
        return places[0]

    def _lists(self, section: NoteSection) -> list[list[Item]]:
        """Return the top-level items of each list in `section`."""
        lists: list[list[Item]] = []
        for item in section.items:
            last = lists[-1][-1] if lists else None
            if last and item.start < last.end:
                continue  # a nested item
            # A new list starts after other text, or at a clearly smaller indentation.
            if (
                last is None
                or "".join(self.lines[last.end : item.start]).strip()
                or indent_of(self.lines[item.start]) < indent_of(self.lines[last.start]) - 1
            ):
                lists.append([])
            lists[-1].append(item)
        return lists

    def _label_of(self, items: Sequence[Item], section: NoteSection) -> str:
        """Return the line of text above a list, such as "Dairy:", or ""."""
        above = self.lines[max(section.body, items[0].start - 2) : items[0].start]
        label = next((line for line in reversed(above) if line.strip()), "")
        # A line with "::" is a Logseq or Dataview property.
        is_label = not (LIST_ITEM.fullmatch(label) or _RULE.fullmatch(label) or "::" in label)
        return label.strip() if is_label else ""

    def _first_items(self, section: NoteSection, added: list[str]) -> Splice:
        """Start a list in a section without one, in the style of the note's other lists."""
        end = self._text_end(section)
        title = LIST_ITEM.fullmatch(self.lines[section.start]) if section.level else None
        others = [self.lines[other.items[0].start] for other in self.sections if other.items]
        has_prose = any(line[:1].isalnum() for line in self.lines[section.body : end])
        if title:  # in Logseq, a heading is itself an item, and its list is indented below it
            added = as_items(added, f"{title['indent']}\t-")
        elif others and not has_prose and not others[0].lstrip()[0].isdigit():
            added = as_items(added, others[0])
        return self._append_to(section, added)

    def _append_to(self, section: NoteSection, added: Sequence[str]) -> Splice:
        """Add lines after the text of `section`, with the blank lines that Markdown needs."""
        end = self._text_end(section)
        if added[0].startswith("|") and not any(map(_TABLE_RULE.fullmatch, added)):
            rows = (at + 1 for at in range(section.body, end) if self.lines[at].startswith("|"))
            end = max(rows, default=end)  # a row joins its table, above any footer
        above = self.lines[end - 1] if end else ""
        block = takewhile(str.strip, reversed(self.lines[section.body : end]))
        is_in_block = any(map(_OPEN_BLOCK.match, block))
        is_row = all(
            line.startswith("|") or (is_in_block and " | " in line) for line in (above, added[0])
        )
        is_item = bool(LIST_ITEM.fullmatch(added[0]))
        is_text_below_text = not section.items and are_items(added)
        may_follow = not is_in_block and (is_item or is_text_below_text)
        if above.strip() and not (is_row or may_follow):
            added = ["", *added]
        if not is_item and "".join(self.lines[end : end + 1]).strip():
            added = [*added, ""]
        return Splice(end, (), self.note.with_endings(added))

    def _without_footer(self, section: NoteSection) -> NoteSection:
        """Return `section` without the note's footer, if it is the last section.

        A footer consists of lines of tags, of links that follow a list, or of the note's only
        horizontal rule and a few lines below it.
        """
        if section is not self.sections[-1]:
            return section
        visible = list(visible_lines(self.lines))
        filled = [at for at in range(section.body, section.end) if visible[at].strip()]
        end = section.end
        while filled:
            line = visible[filled[-1]]
            if not (_TAGS.fullmatch(line) or (section.items and _LINK.fullmatch(line))):
                break
            end = filled.pop()
        bodies = (at for other in self.sections for at in range(other.body, other.end))
        rules = [at for at in bodies if _FOOTER_RULE.fullmatch(visible[at])]
        if len(rules) == 1 and rules[0] in filled[-_FOOTER_LINES_MAX - 1 :]:
            is_in_code = any(line.startswith(("```", "~~~")) for line in visible[rules[0] :])
            if not is_in_code:
                end = rules[0]
        return replace(section, end=end)

    def _text_end(self, section: NoteSection) -> int:
        """Return where a section's text ends, before blank lines, rules and comments."""
        visible = list(visible_lines(self.lines))
        for end in range(section.end, section.body, -1):
            if not _RULE.fullmatch(visible[end - 1]):
                return end
        # The section is empty. Above the first heading, its end is safely below any front matter.
        return section.body if section.level else section.end

    def _item(self, by_name: dict[str, list[Item]], name: str, *, prefers_open: bool) -> Item:
        """Return the only item called `name`. With `prefers_open`, unticked items come first."""
        items = by_name.get(name_of(name), []) if name_of(name) else []
        if not items:
            raise MalformedInput(
                f"nothing was changed: no list item is called {name!r}; give its whole text"
            )
        if prefers_open:
            items = [item for item in items if not is_ticked(self.lines[item.start])] or items[:1]
        exact = [item for item in items if self.lines[item.start].strip() == name.strip()]
        if len(exact or items) > 1:
            raise MalformedInput(
                f"nothing was changed: several items are called {name!r}; give the heading"
            )
        return (exact or items)[0]

    def _splices(self, changed: dict[int, str | None]) -> list[Splice]:
        """Group the `changed` lines into one splice for each run of consecutive lines."""
        runs: list[tuple[int, list[str], list[str]]] = []
        for at, line in sorted(changed.items()):
            if at - 1 not in changed:
                runs.append((at, [], []))
            _, removed, added = runs[-1]
            removed.append(self.note.lines[at])
            if line is not None:
                ending = self.note.lines[at][len(self.lines[at]) :]
                added.append(line + ending)
        if len(runs) > SPLICES_MAX:
            raise MalformedInput(f"that changes over {SPLICES_MAX} passages; do it in parts")
        return [Splice(*run) for run in runs]


def _bare_title(title: str) -> str:
    return title.strip().lstrip("-# ")


def _title_key(title: str) -> str:
    """Reduce a heading to its letters and numbers, so that "to-do" finds "To do:"."""
    spaced = "".join(c if unicodedata.category(c)[0] in "LMN" else " " for c in name_of(title))
    return _SPACE_NOT_BETWEEN_DIGITS.sub("", " ".join(spaced.split())) or _bare_title(title)


def _is_sentence(text: str) -> bool:
    first_line = text.partition("\n")[0]
    return text.rstrip().endswith(_SENTENCE_ENDS) and not split_line(first_line).marker
