"""Read server-sent events: their lines, and the JSON objects in them."""

import codecs
from typing import Any, Final

from sandbox.errors import MalformedInput, RequestFailed
from sandbox.formats import guest_json, long_json
from sandbox.formats.lines import LineSplitter

EVENT_BYTES_MAX: Final = 2 << 20  # fits a complete, escaped model response in one event


class EventLines(LineSplitter):
    r"""A splitter for server-sent events, whose lines may also end with ``\r\n`` or ``\r``.

    >>> lines = EventLines(bytes_max=10)
    >>> lines.feed(b"\xef\xbb\xbfone\r"), lines.feed(b"\ntwo\r\r")
    ([b'one'], [b'two', b''])

    Source: the HTML Standard, 9.2.5, which also allows the byte order mark.
    """

    def __init__(self, *, bytes_max: int) -> None:
        super().__init__(bytes_max=bytes_max)
        self._is_after_return = False
        self._is_first = True

    def feed(self, piece: bytes) -> list[bytes]:
        if not piece:
            return []
        new = piece.removeprefix(b"\n") if self._is_after_return else piece
        self._is_after_return = piece.endswith(b"\r")
        found = super().feed(new.replace(b"\r\n", b"\n").replace(b"\r", b"\n"))
        if found and self._is_first:
            found[0] = found[0].removeprefix(codecs.BOM_UTF8)
            self._is_first = False
        return found


class Events:
    """Decodes the JSON objects in a streamed response.

    An object may be on its own line, follow `data:`, or span several lines up to a blank line.
    """

    def __init__(self, *, values_max: int = guest_json.VALUES_MAX) -> None:
        self._values_max = values_max  # per object
        self._begun: list[bytes] = []  # the lines of an incomplete object
        self._size = 0

    async def read(self, line: bytes) -> list[dict[str, Any] | None]:
        """Consume one line of the stream, and return a list with zero or one decoded JSON objects.

        Return `[None]` for the `[DONE]` marker that ends the stream.

        Raises:
            RequestFailed: An event is invalid JSON or too large.
        """
        text = line.removeprefix(codecs.BOM_UTF8).strip()
        is_data = text.startswith(b"data:")
        text = text.removeprefix(b"data:").strip()
        if text == b"[DONE]":
            return [None]
        if not text and not is_data:  # an empty line ends an event
            lines = self._begun
            self._begun = []
            if not lines:
                return []
            if (event := await self._object(b"\n".join(lines))) is None:
                raise RequestFailed("a stream event is not JSON")
            return [event]
        if self._begun:
            self._begun.append(text)
            self._size += len(text) + 1
            if self._size > EVENT_BYTES_MAX:
                raise RequestFailed("a stream event is too large")
        elif text.startswith(b"{"):  # ignore comments, other fields and proxy noise
            if (event := await self._object(text)) is not None:
                return [event]
            self._begun = [text]
            self._size = len(text)
        return []

    async def _object(self, text: bytes) -> dict[str, Any] | None:
        try:
            value: dict[str, Any] | None = await long_json.read(text, values_max=self._values_max)
        except MalformedInput as malformed:
            raise RequestFailed("the response has too many JSON values") from malformed
        return value
