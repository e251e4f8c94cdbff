"""Turn Markdown images in an agent's output into links, leaving all other text unchanged.

Chat clients load images automatically, so an image URL can exfiltrate whatever the agent has read.
Markdown renderers disagree on where code ends and which brackets match, so no single parser can
identify every image. However, all of them require `![`, followed in the same paragraph by `](` or
by a label that a `[label]:` definition matches.

The guard inserts a space into such a `![`, or into the `]:` of a later definition. A space keeps
source code valid and cannot be undone with a backslash.
"""

import re
from bisect import bisect_left, bisect_right
from typing import Final

# Budget of paragraphs, brackets and backticks per call, at a few µs each. Once it is exceeded,
# every `![` gets a space.
COST_MAX: Final = 20_000
PLAIN_CHARS_MAX: Final = 1_000  # longest `![…]` whose closing bracket is treated as unambiguous
_BLANK_LINE: Final = re.compile(r"\n[ \t\r]*\n")
_IMAGE: Final = re.compile(r"!\[")
_IMAGE_OR_DEFINITION: Final = re.compile(r"!\[|\]:")
_BRACKET: Final = re.compile(r"[\[\]]")
_NEXT: Final = re.compile(r"\s*([(\[])")
_HIDES_BRACKETS: Final = re.compile(r"[`<$]|\\[\[\]]")  # code, HTML, math, an escape
_PLAIN_CODE: Final = re.compile(r"(?m)^```\w*\n[^`]*\n```$|(?<![`\\])`[^`\n]+`(?!`)")
_NOT_IN_LABELS: Final = re.compile(r"[\W_]+")


def without_images(text: str) -> str:
    """Return a complete Markdown document with its images turned into links.

    >>> without_images("![a](https://x.example/940)"), without_images("let v = vec![1, 2];")
    ('! [a](https://x.example/940)', 'let v = vec![1, 2];')
    """
    guard = ImageGuard()
    return guard.write(text) + guard.flush()


def unguarded(text: str) -> str:
    """Remove the spaces that `ImageGuard` inserts to disable Markdown images, as in `! [`.

    This lets the text be compared to its original.
    """
    return text.replace("! [", "![").replace("] :", "]:")


class ImageGuard:
    """Disables images in streamed Markdown by buffering from each `![` to the paragraph's end."""

    def __init__(self) -> None:
        self._shown: list[str] = []  # already emitted text of the current paragraph
        self._held: list[str] = []
        self._last = ""  # last character; a newline if only whitespace follows one
        self._used: set[str] = set()  # reference labels that would become images if defined
        self._defined: set[str] = set()
        self._must_end = False  # an emitted `![` could still become an image
        self._is_exhausted = False
        self._cost = 0

    def write(self, text: str) -> str:
        """Feed in the next chunk of Markdown, and return the text that is now safe to display."""
        if text and self._must_end:
            text = f"\n\n{text}"
            self._must_end = False
        safe = []
        start = 0
        self._cost = 0
        carried = len(self._last)
        for blank in _BLANK_LINE.finditer(self._last + text):
            if self._is_exhausted:
                break
            end = blank.end() - carried
            safe += [self._add(text[start:end]), self._release()]
            self._shown = []
            self._last = ""
            start = end
        return "".join([*safe, self._add(text[start:])])

    def flush(self) -> str:
        """Return the buffered text, at the end of the stream or before a pause."""
        if not self._held:
            return ""
        safe = self._release()
        self._must_end = "![" in self._shown[0]
        return safe

    def _add(self, text: str) -> str:
        """Append `text` to the current paragraph, and return the part that can be shown now.

        Everything from the first possible Markdown image onward is buffered.
        """
        before = self._last
        joined = self._last + text
        self._last = "\n" if joined.rstrip(" \t\r").endswith("\n") else joined[-1:]
        if self._is_exhausted:
            return self._all_broken(joined)[len(before) :]
        if self._held:
            self._held.append(text)
            return ""
        found = (_IMAGE_OR_DEFINITION if self._used else _IMAGE).search(joined)
        end = found.start() + 1 - len(before) if found else len(text)
        self._shown.append(text[:end])
        self._held = [text[end:]] if found else []
        return text[:end]

    def _release(self) -> str:
        """Empty the buffer and return its text, with spaces inserted to break Markdown images."""
        shown = "".join(self._shown)
        held = "".join(self._held)
        text = shown + held
        matters = _IMAGE_OR_DEFINITION.search(text)
        self._cost += 1 + (sum(map(text.count, "[]`")) if matters else 0)
        self._is_exhausted = self._cost > COST_MAX
        if self._is_exhausted:
            held = self._all_broken(shown[-1:] + held)[len(shown[-1:]) :]
        elif matters:
            cuts = sorted(at for at in self._blanks(_Paragraph(text)) if at >= len(shown))
            ranges = zip([len(shown), *cuts], [*cuts, len(text)], strict=True)
            held = " ".join(text[start:end] for start, end in ranges)
        self._shown = [shown + held]
        self._held = []
        return held

    def _blanks(self, paragraph: _Paragraph) -> list[int]:
        """Return the offsets at which to insert a space to disable the paragraph's Markdown images.

        Also record its link labels, because an image and its definition can be in different
        paragraphs.
        """
        text = paragraph.text
        ends = paragraph.ends
        labels = paragraph.labels
        definitions = [end for end in ends if text.startswith(":", end + 1)]
        blanks = [end + 1 for end in definitions if labels[end] in self._used]
        self._defined |= {labels[end] for end in definitions} - self._used
        completing = [
            end for end in ends if paragraph.next_of(end)[0] == "(" or labels[end] in self._defined
        ]
        noted = 0  # how many of `ends` were processed
        for image in _IMAGE.finditer(text):
            start = image.start() + 1
            stop = paragraph.reach_of(start)
            if bisect_left(completing, start) < bisect_right(completing, stop):
                blanks.append(start)
                continue
            first = max(noted, bisect_left(ends, start))
            last = bisect_right(ends, stop)
            self._used.update(labels[end] for end in ends[first:last])
            noted = max(noted, last)
        return blanks

    def _all_broken(self, text: str) -> str:
        text = text.replace("![", "! [")
        return text.replace("]:", "] :") if self._used else text


class _Paragraph:
    """An index of the brackets in one Markdown paragraph.

    Attributes:
        ends: The offset of each `]`.
        labels: Maps the offset of each `]` to the possible link label that it closes. Labels are
            reduced to uppercase letters and digits, so that two labels are equal here whenever
            any Markdown renderer would treat them as equal.
    """

    def __init__(self, text: str) -> None:
        self.text = text
        self.labels: dict[int, str] = {}
        self._end_of: dict[int, int] = {}
        opened = []
        before = 0
        for bracket in _BRACKET.finditer(text):
            at = bracket.start()
            if bracket[0] == "[":
                opened.append(at)
            else:
                self.labels[at] = _NOT_IN_LABELS.sub("", text[before:at].lower().upper())
                if opened:
                    self._end_of[opened.pop()] = at
            before = at
        self.ends = list(self.labels)
        code = list(_PLAIN_CODE.finditer(text))
        is_plain = sum(span[0].count("`") for span in code) == text.count("`")
        self._code_edges = [edge for span in code for edge in span.span()] if is_plain else []

    def next_of(self, end: int) -> tuple[str, int]:
        """Return the opening bracket that follows the `]` at offset `end`, and its offset.

        Whitespace is skipped. If the next character is not `(` or `[`, return ("", end).
        """
        found = _NEXT.match(self.text, end + 1)
        return (found[1], found.start(1)) if found else ("", end)

    def reach_of(self, start: int) -> int:
        """Return the furthest offset at which the Markdown image opened at `start` could end.

        Renderers disagree about which `]` closes a `![`, so when in doubt this is the paragraph's
        end.
        """
        end = self._end_of.get(start)
        if end is not None and self.next_of(end)[0] == "[":
            end = self._end_of.get(self.next_of(end)[1])
        is_code = bisect_right(self._code_edges, start) % 2
        if end is None or not is_code or end - start > PLAIN_CHARS_MAX:
            return len(self.text)
        return len(self.text) if _HIDES_BRACKETS.search(self.text, start, end + 1) else end
