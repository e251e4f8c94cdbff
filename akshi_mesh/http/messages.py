"""Read and write the messages of HTTP/1.1, for the node's servers and for its client. No I/O.

    bytes ──feed──▶ MessageReader ──next──▶ Head, then bytes of the body, then END; and so on

llhttp, the parser of Node.js, does the parsing. This module adds the limits that llhttp leaves to
its users. Every command loads it.

Source: RFC 9112.
"""

from collections import deque
from collections.abc import Sequence
from enum import Enum
from http import HTTPStatus
from typing import Final, NamedTuple

import httptools

Headers = Sequence[tuple[bytes, bytes]]

HEAD_BYTES_MAX: Final = 65_536  # also limits trailers and chunk extensions
HEADERS_MAX: Final = 256  # browsers send 20
_PIECE_BYTES: Final = 8_192  # Bytes parsed per step: at most 400 messages, or about a millisecond.
_VERSIONS: Final = ("1.1", "1.0")


class MalformedHttp(Exception):
    """The input is not valid HTTP and cannot be read further. Respond with `status`."""

    def __init__(self, why: str, status: int = HTTPStatus.BAD_REQUEST) -> None:
        super().__init__(why)
        self.status = status


class Head(NamedTuple):
    """The start line and headers of an HTTP request or response.

    `method` and `target` are set for requests, and `status` for responses. Header names are in
    lower case. `keeps_alive` is true if the connection can be reused after this message.
    """

    method: bytes
    target: bytes
    status: int
    version: str
    headers: list[tuple[bytes, bytes]]
    keeps_alive: bool


class End(Enum):
    """The parser event that marks the end of an HTTP request or response."""

    END = "end"


END: Final = End.END


class MessageReader:
    r"""Splits the bytes of one connection into requests, or into responses.

    >>> reader = MessageReader(requests=True)
    >>> reader.feed(b"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nhi")
    >>> reader.next().target, reader.next(), reader.next() is END, reader.next()
    (b'/a', b'hi', True, None)
    """

    def __init__(self, *, requests: bool) -> None:
        self._parser_class = (
            httptools.HttpRequestParser if requests else httptools.HttpResponseParser
        )
        self._parser = self._parser_class(self)
        self._unparsed = bytearray()
        self._events: deque[Head | bytes | End] = deque()
        self._failure: MalformedHttp | None = None
        self._idle_bytes = 0  # bytes parsed since the last event
        self._target = b""
        self._headers: list[tuple[bytes, bytes]] = []
        self._body: list[bytes] = []
        self._body_left = 0  # bytes that the current message's Content-Length still promises
        self._upgrade: Head | None = None

    @property
    def unparsed_bytes(self) -> int:
        """The number of buffered bytes that have not been parsed yet."""
        return len(self._unparsed)

    @property
    def has_more(self) -> bool:
        """Whether `next` may return an event without more input."""
        return bool(self._events or self._unparsed)

    def feed(self, data: bytes) -> None:
        if len(data) <= self._body_left and not self.has_more and self._failure is None:
            self._parse(data)  # it is all body, which needs no copy and no small steps
        else:
            self._unparsed += data

    def next(self) -> Head | bytes | End | None:
        """Return the next parser event (headers, a non-empty body chunk or END), if there is one.

        None means that more input is needed.

        Raises:
            MalformedHttp: The input is invalid. All events before the error are returned first.
        """
        while not self._events:
            if self._failure is not None:
                raise self._failure
            if not self._unparsed:
                return None
            piece = bytes(self._unparsed[:_PIECE_BYTES])
            del self._unparsed[:_PIECE_BYTES]
            self._parse(piece)
        return self._events.popleft()

    def whole_body(self) -> bytes | None:
        """Consume and return the rest of the body if it is fully parsed, or return None."""
        events = self._events
        if events and events[0] is END:
            events.popleft()
            return b""
        if len(events) < 2 or events[1] is not END or not isinstance(body := events[0], bytes):
            return None
        events.popleft()
        events.popleft()
        return body

    def _parse(self, piece: bytes) -> None:
        try:
            self._parser.feed_data(piece)
        except httptools.HttpParserUpgrade as stopped:
            self._decline_upgrade(piece[stopped.args[0] :])
        except httptools.HttpParserCallbackError as stopped:
            if not isinstance(stopped.__context__, MalformedHttp):
                raise
            self._failure = stopped.__context__
        except httptools.HttpParserError as stopped:
            self._failure = MalformedHttp(str(stopped).lower())
        self._end_part()
        self._idle_bytes = 0 if self._events else self._idle_bytes + len(piece)
        if self._idle_bytes > HEAD_BYTES_MAX:
            self._failure = _too_large(f"more than {HEAD_BYTES_MAX} bytes of headers")

    def _decline_upgrade(self, rest: bytes) -> None:
        """Parse the request again without its `Upgrade` header, because llhttp skipped its body.

        Java and `curl --http2` offer HTTP/2 this way, and fall back to HTTP/1.1.
        """
        head = self._upgrade
        self._upgrade = None
        assert head is not None, "llhttp stops only after the headers of an upgrade request"
        line = b"%s %s HTTP/%s" % (head.method, head.target, head.version.encode())
        kept = [header for header in head.headers if header[0] != b"upgrade"]
        self._parser = self._parser_class(self)
        self._unparsed[:0] = write_head(line, kept) + rest

    def _end_part(self) -> None:
        if self._body:  # merge chunks, so that the sender cannot flood us with events
            self._events.append(b"".join(self._body))
            self._body.clear()

    # --- called by llhttp -----------------------------------------------------------------------

    def on_message_begin(self) -> None:
        self._target = b""
        self._headers = []

    def on_url(self, part: bytes) -> None:
        self._target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        if len(self._headers) >= HEADERS_MAX:
            raise _too_large(f"the HTTP message has more than {HEADERS_MAX} headers")
        self._headers.append((name.lower(), value.rstrip(b" \t")))

    def on_headers_complete(self) -> None:
        parser = self._parser
        method = b""
        status = 0
        headers, self._headers = self._headers, []  # trailers are dropped
        version = parser.get_http_version()
        if isinstance(parser, httptools.HttpRequestParser):
            method = parser.get_method()
            _check_request(method, self._target, version, headers)
        else:
            status = parser.get_status_code()
        head = Head(method, self._target, status, version, headers, parser.should_keep_alive())
        if not parser.should_upgrade():
            self._events.append(head)
            self._body_left = int(dict(headers).get(b"content-length", b"").lstrip(b"0") or 0)
        elif method:
            self._upgrade = head
        else:
            raise MalformedHttp("unsolicited protocol upgrade")

    def on_body(self, part: bytes) -> None:
        self._body.append(part)
        self._body_left -= len(part)

    def on_message_complete(self) -> None:
        self._body_left = 0
        if self._upgrade is None:
            self._end_part()
            self._events.append(END)


def _check_request(method: bytes, target: bytes, version: str, headers: Headers) -> None:
    if version not in _VERSIONS:
        raise MalformedHttp(
            f"HTTP version {version} is not supported", HTTPStatus.HTTP_VERSION_NOT_SUPPORTED
        )
    if method == b"CONNECT":
        raise MalformedHttp(
            "CONNECT is not supported: this server is not a proxy", HTTPStatus.NOT_IMPLEMENTED
        )
    if not target.isascii():
        raise MalformedHttp("the request target is not ASCII")
    hosts = [name for name, _ in headers].count(b"host")
    if hosts > 1 or (not hosts and version == "1.1"):
        raise MalformedHttp("expected exactly one Host header")


def _too_large(why: str) -> MalformedHttp:
    return MalformedHttp(why, HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE)


def write_head(first_line: bytes, headers: Headers) -> bytes:
    r"""Serialize the start line and headers of an HTTP request or response.

    >>> write_head(b"HTTP/1.1 200 OK", [(b"content-length", b"0")])
    b'HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n'

    Raises:
        ValueError: The input contains a line break or NUL, which could inject headers.
    """
    head = b"\r\n".join([first_line, *map(b": ".join, headers), b"\r\n"])
    if not head.count(b"\r") == head.count(b"\n") == len(headers) + 2 or b"\0" in head:
        raise ValueError("the head of an HTTP message contains a line break or a zero byte")
    return head
