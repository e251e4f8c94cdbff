"""Remove the `<think>` block that some local models put at the start of a reply.

Only a leading block is reasoning. The same tag later in the text is part of the answer.
"""

from typing import Final, Literal

OPEN: Final = "<think>"
CLOSE: Final = "</think>"
INDENT_CHARS_MAX: Final = 64  # whitespace before the block; bounds the text that is held back


class ThinkFilter:
    """Filters a streamed reply. The output does not depend on how the reply is split."""

    def __init__(self) -> None:
        self._state: Literal["start", "thinking", "gap", "answer"] = "start"
        self._held = ""

    def feed(self, chunk: str) -> str:
        """Return the answer text that `chunk` adds. A possible partial tag is held back."""
        text = self._held + chunk
        self._held = ""
        if self._state == "start":
            start = text[:INDENT_CHARS_MAX].lstrip() + text[INDENT_CHARS_MAX:]
            if start.startswith(OPEN):
                self._state = "thinking"
            elif OPEN.startswith(start):
                self._held = text
                return ""
            else:
                self._state = "answer"
        if self._state == "thinking":
            reasoning, closed, text = text.partition(CLOSE)
            if closed:
                self._state = "gap"
            else:
                self._held = reasoning[-len(CLOSE) :]
        if self._state == "gap":
            text = text.lstrip()
            if text:
                self._state = "answer"
        return text

    def finish(self) -> str:
        """Return held text that turned out not to be a tag. An unclosed block is all reasoning."""
        return self._held if self._state == "start" else ""


def without_thinking(reply: str) -> str:
    """Return a complete reply without its leading `<think>` block."""
    think_filter = ThinkFilter()
    return think_filter.feed(reply) + think_filter.finish()
