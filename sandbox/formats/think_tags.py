"""Remove the `<think>` block that some local models put at the start of a reply.

Only a leading block is reasoning. The same tag later in the text is part of the answer.
"""

from typing import Final, Literal

OPEN: Final = "<think>"
CLOSE: Final = "</think>"
INDENT_CHARS_MAX: Final = 64  # whitespace before the block; bounds the text that is held back


class ThinkFilter:
    """Removes the leading `<think>` block from a model's streamed reply.

    The output is the same however the reply is split into chunks.
    """

    def __init__(self) -> None:
        self._state: Literal["start", "thinking", "gap", "answer"] = "start"
        self._held = ""

    def feed(self, chunk: str) -> str:
        """Consume the next chunk of a model's reply, and return the text that is not reasoning.

        Text that may be the start of a `<think>` tag is buffered until the next call.
        """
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
        """End the reply, and return any buffered text that turned out not to be a `<think>` tag.

        A `<think>` block that was never closed is discarded.
        """
        return self._held if self._state == "start" else ""


def without_thinking(reply: str) -> str:
    """Return a complete reply without its leading `<think>` block."""
    think_filter = ThinkFilter()
    return think_filter.feed(reply) + think_filter.finish()
