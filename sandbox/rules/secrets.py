"""Selects the secrets to inject into a request, and detects and redacts secrets in data.

A secret is bound to one endpoint and one header, for one agent or all agents on the node. Scheme,
host and port must match exactly, the path must match in whole segments, and the method must be
listed. An agent cannot see, name or request a secret; the node selects it based on the request.

Detection is by case-insensitive exact match, across chunk boundaries, in the encodings that an
honest server might use: raw, base64 (all three alignments, both alphabets, optional padding, also
JSON- or URL-escaped), full or minimal percent-encoding, JSON and HTML escapes, JSON nested in JSON,
hex, and UTF-16.

    feed(chunk) ─▶ [ held back: one byte less than the longest encoding ] ─▶ clean bytes

No list of encodings can catch a server that deliberately hides a secret (reversed, interleaved,
compressed, encrypted, base32, double-encoded). Also not covered are line-wrapped base64, and up to
six bits of the first and last byte where base64 shares a character with adjacent data. The caller
must decompress data first.

A single pass finds all encodings, so the cost depends on the length of the data and
not on the number of secrets (measured: 2 to 15 ms per MiB).
"""

import base64
import binascii
import html
import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from typing import Annotated, Final, Self
from urllib.parse import quote

from identity.cbor import NULLABLE, Record
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import METHODS, EndpointRule, Url, segments
from sandbox.rules.names import NAME_PATTERN
from sandbox.rules.reserved_hosts import S3_KEYS_HOST
from sandbox.rules.s3_signatures import AccessKey
from sandbox.rules.text_runs import TEXT_BYTES, long_runs

MARK: Final = b"[redacted]"
# The minimum batch to scan. Without batching, a server that sends single bytes would cause the
# held-back data to be rescanned for each one.
SCAN_BYTES: Final = 16_384
FLOWING_SCAN_BYTES: Final = 64  # the batch size within a long word, when streaming to a user
# The automaton holds only a suffix of each encoding, so long secrets do not enlarge it. A prefix
# would be less selective, because tokens of one kind all start alike.
END_BYTES: Final = 32
# The shortest prefix match that cannot be a coincidence. Long encodings require a third of their
# length.
START_BYTES: Final = 12
# Characters that are left unescaped by: strict encoders, path encoders, encodeURIComponent,
# encodeURI.
_SAFE = ("", "/", "!'()*", ";,/?:@&=+$!*'()#")
_DOT_NET = {ord(c): f"\\u{ord(c):04x}" for c in "\"'<>&+`"} | {ord("\\"): "\\\\"}
_GO = {ord(c): f"\\u{ord(c):04x}" for c in "<>&"}
# For `_unquoted`. Quoted-printable uses = instead of %, and joins lines; secrets are single-line.
_AS_QP = bytes.maketrans(b"%=\r\n", b"=\xff  ")
_FROM_QP = bytes.maketrans(b"\xfe\xff", b"%=")
_BREAKS = (b" \t", b"\r\n", bytes(range(128, 256)))  # whitespace and non-ASCII bytes
_STARS = b"\0" + b"*" * 255  # zero bytes are preserved, so masked UTF-16 also reads as stars
_CONTINUATION_BYTES = range(0x80, 0xC0)  # of UTF-8
_ESCAPE = re.compile(rb"%[0-9A-Fa-f]{2}")

VALUE_BYTES_MIN: Final = 16  # shorter values can occur by chance or be guessed
VALUE_BYTES_MAX: Final = 4_096  # a token with many claims; servers accept 8 KiB of headers
SEARCHED_BYTES: Final = 128 << 10  # per event loop step, which takes 1 to 5 ms
OVERLAP_BYTES: Final = 32 << 10  # more than the longest encoding of a secret
FORMAT_CHARS_MAX: Final = 256
HEADER_CHARS_MAX: Final = 64
PART_BYTES_MIN: Final = 8  # the shortest password in `user:password` to search for separately
HEADER_DEFAULT: Final = "Authorization"
FORMAT_DEFAULT: Final = "Bearer {}"
PLAIN: Final = "{}"
BASE64: Final = "{base64}"  # for Basic authentication, with the value `user:password`
_VALUE = re.compile(r"[\x21-\x7e]([\x20-\x7e]*[\x21-\x7e])?")
_LOGIN_VALUE = re.compile(r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]+")
_HEADER = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")  # RFC 9110 §5.6.2
_FORMAT = re.compile(r"[\x21-\x7e]([\x20-\x7e]*[\x21-\x7e])?")
# The prefix for the node's own users of secrets. Agent names cannot contain a colon.
OF_NODE: Final = "node:"
# The passwords of databases are bound to endpoints below this URL, which no request can reach.
DATABASE_PLACES: Final = "https://postgres.invalid/"
# Environment variable names that indicate a credential. Length alone is not enough: treating a path
# or URL as a secret would block every request that contains it.
CREDENTIAL_NAME: Final = re.compile(
    r"(TOKEN|KEY|SECRET|PASSWORD|PASSWD|(^|_)(PASS|PAT|AUTH))(_[0-9]+)?$", re.IGNORECASE
)
_URL_PASSWORD: Final = re.compile(r"[\w+.-]+://[^/:]*:([^/]+)@")
# Headers for framing and routing cannot carry secrets, and not even the owner may set them.
_HEADERS_REFUSED = re.compile(
    r"accept-encoding|connection|content-(encoding|length|type)|expect|host|keep-alive"
    r"|proxy-.*|te|trailer|transfer-encoding|upgrade|via"
)
# Takes the data, and returns (pattern number, start, end) for each match, ordered by end.
type _Matcher = Callable[[bytes], list[tuple[int, int, int]]]


@dataclass(frozen=True, slots=True)
class Watch:
    """A secret to search for, in all its encodings. The repr hides the value.

    `is_guessable` is true if the value is weak enough to be brute-forced.
    """

    name: str
    spellings: tuple[bytes, ...] = field(repr=False)
    is_guessable: bool = False

    @classmethod
    def over(cls, name: str, *texts: bytes, is_guessable: bool = False) -> Self:
        """Build search patterns for the secret `name`, which any of `texts` would reveal.

        The texts must be UTF-8, and too long to occur by chance.

        Cost: about 50 us for a text of 40 bytes.
        """
        found = {spelling.lower(): None for text in texts for spelling in _spellings(text)}
        return cls(name, tuple(found), is_guessable)


@dataclass(frozen=True, slots=True)
class SecretHit:
    """A match of the secret `watch`, from byte offset `start` to `end`."""

    start: int
    end: int
    watch: Watch


class Search:
    """Finds the secrets in `watches`, in all their encodings, in one pass over the data.

    Construction is expensive, so reuse the instance.
    """

    def __init__(self, watches: Sequence[Watch]) -> None:
        self.watches = tuple(watches)
        self.longest = max((len(s) for watch in watches for s in watch.spellings), default=1)
        by_end: dict[bytes, list[tuple[bytes, Watch]]] = {}
        for watch in watches:
            for spelling in watch.spellings:
                by_end.setdefault(spelling[-END_BYTES:], []).append((spelling, watch))
        self._spelled = list(by_end.values())
        self._ends = _matcher(list(by_end)) if by_end else None
        self._starts: _Matcher | None = None  # created on first use
        self._begun: list[list[tuple[bytes, Watch]]] = []
        # Find bytes that occur in no encoding, where a stream can safely be split. Only whole byte
        # classes are used, so that the split points reveal nothing more about the secrets.
        letters = {byte for watch in watches for spelling in watch.spellings for byte in spelling}
        breaks = [group for group in _BREAKS if letters.isdisjoint(group)]
        self.unbroken = bytes(set(range(256)).difference(*breaks))
        # `_unquoted` appends a space, so a match can be one byte longer than its run.
        lengths = [len(spelling) for watch in watches for spelling in watch.spellings]
        self._run_bytes = min([VALUE_BYTES_MIN, *lengths]) - 1
        self._is_text = letters <= TEXT_BYTES

    def hits(self, data: bytes) -> Iterator[SecretHit]:
        """Yield every occurrence of a secret in `data`, in any order. They may overlap."""
        if self._ends is None:
            return
        lowered = data.lower()
        for number, _, end in self._ends(lowered):
            for spelling, watch in self._spelled[number]:
                if lowered.endswith(spelling, 0, end):
                    yield SecretHit(end - len(spelling), end, watch)

    def beginnings(self, data: bytes) -> Iterator[SecretHit]:
        """Yield matches of at least the first third of a secret, to catch truncated secrets.

        Only use this if whoever sees the result cannot influence `data`. Otherwise they could guess
        a secret one character at a time.
        """
        if self._ends is None:
            return
        if self._starts is None:
            by_start: dict[bytes, list[tuple[bytes, Watch]]] = {}
            for watch in self.watches:
                for spelling in watch.spellings:
                    third = spelling[: max(START_BYTES, len(spelling) // 3)]
                    by_start.setdefault(third, []).append((spelling, watch))
            self._begun = list(by_start.values())
            self._starts = _matcher(list(by_start))
        lowered = data.lower()
        for number, start, end in self._starts(lowered):
            for spelling, watch in self._begun[number]:
                text = lowered[start : start + len(spelling)]
                yield SecretHit(start, start + _common(spelling, text, end - start), watch)

    def escaped_hits(self, data: bytes) -> Iterator[SecretHit]:
        """Yield the secrets that appear in `data` once its percent escapes are decoded.

        The offsets refer to the undecoded `data`. If `data` contains no `%`, nothing is yielded.
        """
        hits = list(self.hits(_unquoted(data))) if b"%" in data else []
        if not hits:
            return
        # Map offsets back to the original: this has the decoded length, with a zero byte for each
        # escape.
        escapes = _ESCAPE.sub(b"\0", data.replace(b"\0", b" "))
        counted = before = 0
        for hit in sorted(hits, key=lambda hit: hit.start):
            before += escapes.count(0, counted, hit.start)
            counted = hit.start
            within = escapes.count(0, hit.start, hit.end)
            yield SecretHit(hit.start + 2 * before, hit.end + 2 * (before + within), hit.watch)

    def found(self, *texts: bytes) -> list[Watch]:
        """Return the watched secrets that occur in `texts`, even if partly percent-encoded."""
        if self._ends is None:
            return []
        parts = [long_runs(text, self._run_bytes) if self._is_text else text for text in texts]
        escaped = (part for part, text in zip(parts, texts, strict=True) if b"%" in text)
        views = [*parts, *map(_unquoted, escaped)]
        return list({hit.watch: None for view in views for hit in self.hits(view)})


class Mask:
    """Overwrites secrets in a file with `*`, so that all other bytes keep their offsets.

    To catch a secret that crosses a chunk boundary, pass `cover` an extra `margin` bytes on each
    side of the chunk. `cover` can run in a thread. Call `report` afterward to invoke `on_found`.
    """

    def __init__(self, search: Search, on_found: Callable[[Watch], None] | None = None) -> None:
        self.margin = search.longest - 1
        self._search = search
        self._on_found = on_found
        self._found: dict[Watch, None] = {}

    def cover(self, data: bytes) -> bytes:
        """Return `data` with its secrets masked. The length is unchanged."""
        hits = list(self._search.hits(data))
        if not hits:
            return data
        covered = bytearray(data)
        for hit in hits:
            covered[hit.start : hit.end] = data[hit.start : hit.end].translate(_STARS)
            self._found[hit.watch] = None
        return bytes(covered)

    def report(self) -> None:
        """Call `on_found` once for each secret that was masked."""
        if self._on_found is not None:
            for watch in self._found:
                self._on_found(watch)


class Redactor:
    """Redacts secrets from a stream. The output does not depend on how the input is chunked.

    Attributes:
        scan_bytes: How much data is buffered before it is scanned. Smaller values lower latency,
            but use more CPU time.
        hits: The number of matches per secret name, in the stream and in calls to `text`.

    Args:
        search: The secrets to look for.
        on_found: Called once for each secret that is found.
        with_parts: Also redact truncated secrets (see `Search.beginnings`) and partially
            percent-encoded ones.
    """

    def __init__(
        self,
        search: Search,
        on_found: Callable[[Watch], None] | None = None,
        *,
        with_parts: bool = False,
    ) -> None:
        self._search = search
        self._on_found = on_found
        self._with_parts = with_parts
        self._hold = search.longest - 1
        self._buffer = b""
        self._waiting: list[bytes] = []
        self._waiting_bytes = 0
        self.scan_bytes = max(SCAN_BYTES, self._hold)
        self._covered = 0  # leading bytes of the buffer whose replacement was already returned
        self.hits: dict[str, int] = {}
        self._is_flowing = False

    def mask(self) -> Mask:
        """Return a `Mask`, which hides the same secrets without changing the data's length."""
        return Mask(self._search, self._on_found)

    def flowing(self) -> Self:
        """Switch to low-latency mode, which emits each word as soon as it is complete.

        Every incomplete word is held back, not only one that looks like the start of a secret.
        Otherwise, someone who controls the text could recover a secret one character at a time by
        watching which prefixes are delayed.
        """
        assert not self._with_parts, "a percent-encoded secret may have breaks in it"
        self._is_flowing = True
        self.scan_bytes = FLOWING_SCAN_BYTES
        return self

    def feed(self, chunk: bytes) -> bytes:
        """Add a chunk, and return the redacted bytes that are ready, which may be none."""
        if not self._search.watches:
            return chunk
        self._waiting.append(chunk)
        self._waiting_bytes += len(chunk)
        has_break = self._is_flowing and chunk.rstrip(self._search.unbroken)
        if self._waiting_bytes < self.scan_bytes and not has_break:
            return b""
        return self._advance(is_end=False)

    def finish(self) -> bytes:
        """Flush and return the rest of the stream. The redactor can then be reused."""
        return self._advance(is_end=True)

    def text(self, text: str) -> str:
        """Redact a standalone string, without affecting the stream."""
        if not self._search.watches:
            return text
        data = text.encode("utf-8", "surrogatepass")
        found = self._found(data, cut=len(data))
        if not found:
            return text
        whole = [_whole_characters(data, start, end) for start, end in found]
        clean, _ = _redact_until(data, whole, cut=len(data), covered=0)
        return clean.decode("utf-8", "surrogatepass")

    def _advance(self, *, is_end: bool) -> bytes:
        buffer = b"".join((self._buffer, *self._waiting))
        self._waiting = []
        self._waiting_bytes = 0
        cut = len(buffer) if is_end else max(0, len(buffer) - self._hold)
        if self._is_flowing:
            cut = max(cut, len(buffer.rstrip(self._search.unbroken)))
        found = self._found(buffer, cut=cut)
        clean, self._covered = _redact_until(buffer, found, cut=cut, covered=self._covered)
        self._buffer = buffer[cut:]
        return clean

    def _found(self, data: bytes, *, cut: int) -> list[tuple[int, int]]:
        """Return the sorted byte ranges of the secrets in `data`, and update the `hits` counts.

        Overlapping matches of one secret count once. A match that starts at or after the offset
        `cut` is left for the next batch.
        """
        search = self._search
        parts = (*search.beginnings(data), *search.escaped_hits(data)) if self._with_parts else ()
        hits = [hit for hit in (*search.hits(data), *parts) if hit.start < cut]
        hits.sort(key=lambda hit: (hit.start, hit.end))
        ends: dict[str, int] = {}
        for hit in hits:
            name = hit.watch.name
            earlier_end = ends.get(name, 0)
            if hit.start >= earlier_end:
                if name not in self.hits and self._on_found is not None:
                    self._on_found(hit.watch)
                self.hits[name] = self.hits.get(name, 0) + 1
            ends[name] = max(earlier_end, hit.end)
        return [(hit.start, hit.end) for hit in hits]


def _common(spelling: bytes, text: bytes, known: int) -> int:
    """Return the length of the prefix that `spelling` and `text` have in common.

    Their first `known` bytes are assumed to be equal.
    """
    pairs = zip(spelling[known:], text[known:], strict=False)
    return known + sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], pairs))


def _whole_characters(data: bytes, start: int, end: int) -> tuple[int, int]:
    """Widen a range of UTF-8 `data`, because part of a secret can end inside a character."""
    while data[start] in _CONTINUATION_BYTES:
        start -= 1
    while end < len(data) and data[end] in _CONTINUATION_BYTES:
        end += 1
    return start, end


def _redact_until(
    data: bytes, found: list[tuple[int, int]], *, cut: int, covered: int
) -> tuple[bytes, int]:
    """Redact `data` up to the offset `cut`, replacing each byte range in `found` with MARK.

    Return the result, and the number of bytes by which the last range extends past `cut`. Pass that
    number as `covered` with the next batch, whose first `covered` bytes are then skipped.
    """
    pieces: list[bytes] = []
    done = covered
    for start, end in found:
        if start >= done:  # adjacent findings are replaced separately, overlapping ones together
            pieces += (data[done:start], MARK)
        done = max(done, end)
    pieces.append(data[done:cut])
    return b"".join(pieces), max(0, done - cut)


def _unquoted(text: bytes) -> bytes:
    """Decode the percent escapes in `text`, for searching only, because the result is lossy.

    Line breaks are not preserved, and a `%` that does not start an escape becomes `=`. This uses
    the quoted-printable decoder, which is written in C, because `urllib.parse.unquote_to_bytes`
    takes 180 ms for 512 KiB of `%`.
    """
    for _ in range(2):  # the first pass leaves every second pair of %%%%
        text = text.replace(b"%%", b"\xfe%")
    return binascii.a2b_qp(text.translate(_AS_QP) + b" ").translate(_FROM_QP)


def _spellings(text: bytes) -> Iterator[bytes]:
    yield text
    yield from _escaped(text)
    yield from _fully_escaped(text)
    for core in _base64_cores(text):
        yield core
        yield from _escaped(core)


def _base64_cores(text: bytes) -> Iterator[bytes]:
    """Yield the substrings by which `text` can be recognized inside longer base64 data.

    There is one for each of the three byte alignments, in both base64 alphabets.
    """
    for shift, lead in ((0, 0), (1, 2), (2, 3)):
        core = base64.b64encode(bytes(shift) + text)[lead : (shift + len(text)) * 4 // 3]
        yield core
        yield core.translate(bytes.maketrans(b"+/", b"-_"))


def _escaped(text: bytes) -> Iterator[bytes]:
    """Yield `text` with its special characters escaped in the common JSON, HTML and URL styles."""
    plain = text.decode()
    for in_json in {json.dumps(plain, ensure_ascii=way)[1:-1]: None for way in (True, False)}:
        slashed = in_json.replace("/", "\\/")
        for escaped in (in_json, slashed, in_json.translate(_GO), plain.translate(_DOT_NET)):
            yield escaped.encode()
            yield json.dumps(escaped)[1:-1].encode()  # JSON nested in the text of an MCP result
    yield html.escape(plain, quote=False).encode()
    yield html.escape(plain).encode()
    for safe in _SAFE:
        yield quote(plain, safe=safe).encode()
    yield quote(plain, safe=" ").replace(" ", "+").encode()


def _fully_escaped(text: bytes) -> Iterator[bytes]:
    """Yield `text` with every character encoded: as hex, UTF-16, or URL, JSON or HTML escapes."""
    digits = text.hex()
    pairs = [digits[at : at + 2] for at in range(0, len(digits), 2)]
    yield digits.encode()
    yield "".join(f"%{pair}" for pair in pairs).encode()
    plain = text.decode()
    units = plain.encode("utf-16-be").hex(" ", 2).split()
    yield "".join(f"\\u{unit}" for unit in units).encode()
    yield "".join(f"&#x{ord(char):02x};" for char in plain).encode()
    yield "".join(f"&#{ord(char)};" for char in plain).encode()
    yield plain.encode("utf-16-le")


@dataclass(frozen=True, slots=True)
class SecretBinding:
    """A rule that adds the secret `name` to a header of matching HTTP requests.

    >>> binding = SecretBinding.parse("weather", "https://api.example.com/v1", methods=("GET",))
    >>> binding.covers("reader", Url.parse("https://api.example.com/v1/today"), "GET")
    True
    >>> binding.covers("reader", Url.parse("https://api.example.com/v1/today"), "POST")
    False

    Attributes:
        endpoint: the URL prefix and methods to match. The host cannot be a wildcard, and the
            scheme is https unless `http://` is given.
        agent: the only agent that uses it, or None for all agents of this node.
        format: the template for the header value, in printable ASCII. It contains one placeholder:
            `{}` for the secret, or `{base64}` for its base64 encoding.
    """

    name: str
    endpoint: EndpointRule
    agent: str | None = None
    header: str = HEADER_DEFAULT
    format: str = FORMAT_DEFAULT

    def __post_init__(self) -> None:
        _check_name(self.name, self.name)
        if self.agent is not None:
            _check_name(self.name, self.agent.removeprefix(OF_NODE))
        if self.endpoint.host.startswith("*."):
            raise MalformedInput(
                "expected one host: a secret cannot be bound to a wildcard",
                what="secret",
                text=self.name,
            )
        if self.endpoint.is_private or self.endpoint.follows:
            raise MalformedInput(
                "expected an endpoint such as https://host/path", what="secret", text=self.name
            )
        if len(self.header) > HEADER_CHARS_MAX or not _HEADER.fullmatch(self.header):
            raise MalformedInput(
                "expected a header such as Authorization", what="secret", text=self.name
            )
        if _HEADERS_REFUSED.fullmatch(self.header.lower()):
            raise MalformedInput(
                f"a secret cannot be sent in the header {self.header}",
                what="secret",
                text=self.name,
            )
        if len(self.format) > FORMAT_CHARS_MAX or not _FORMAT.fullmatch(self.format):
            raise MalformedInput(
                "expected a format such as 'Bearer {}'", what="secret", text=self.name
            )
        if self.format.count(PLAIN) + self.format.count(BASE64) != 1:
            raise MalformedInput(
                "expected one {} or {base64} in the format", what="secret", text=self.name
            )

    @classmethod
    def parse(
        cls,
        name: str,
        endpoint: str,
        *,
        methods: Iterable[str] = (),
        agent: str | None = None,
        header: str = HEADER_DEFAULT,
        format: str = FORMAT_DEFAULT,
    ) -> Self:
        """Build the rule that adds the secret `name` to requests for `endpoint`.

        `endpoint` has the form `[http://]host[:port][/path]`. Empty `methods` means any method.

        Raises:
            MalformedInput: An argument is invalid.
        """
        if " " in endpoint:
            raise MalformedInput(
                "expected an endpoint such as https://host/path", what="secret", text=name
            )
        words = EndpointRule.read_methods(methods)
        try:
            rule = EndpointRule.parse(endpoint)
            rule = EndpointRule(rule.host, rule.scheme, rule.port, rule.path, words or METHODS)
        except MalformedInput as malformed:
            raise MalformedInput(str(malformed), what="secret", text=name) from malformed
        return cls(name, rule, agent, header, format)

    @property
    def place(self) -> str:
        """The URL prefix to which the secret may be sent, such as `https://example.org/v1`."""
        rule = self.endpoint
        path = "" if rule.path == "/" else rule.path
        return f"{Url(rule.scheme, rule.host, rule.port).origin}{path}"

    def covers(self, agent: str, url: Url, method: str) -> bool:
        """Return whether the secret is used for this request of `agent`."""
        return self.agent in {None, agent} and self.endpoint.covers(url, method)

    def written(self, value: str) -> str:
        """Return the header value that carries the secret `value`."""
        if BASE64 in self.format:
            return self.format.replace(BASE64, _base64(value))
        return self.format.replace(PLAIN, value)


@dataclass(frozen=True, slots=True)
class StoredBinding(Record):
    """The endpoint, agent and header that a secret is used for, as stored in `secrets.box`."""

    scheme: Annotated[str, 1]
    host: Annotated[str, 2]
    port: Annotated[int, 3]
    path: Annotated[str, 4]
    methods: Annotated[tuple[str, ...], 5]
    agent: Annotated[str | None, 6, NULLABLE]
    header: Annotated[str, 7]
    format: Annotated[str, 8]

    @classmethod
    def of(cls, binding: SecretBinding) -> Self:
        rule = binding.endpoint
        place = (rule.scheme, rule.host, rule.port, rule.path, rule.methods)
        return cls(*place, binding.agent, binding.header, binding.format)

    def binding(self, name: str) -> SecretBinding:
        """Convert this stored record to a `SecretBinding` for the secret `name`.

        Raises MalformedInput if the fields are invalid.
        """
        try:
            rule = EndpointRule(self.host, self.scheme, self.port, self.path, self.methods)
        except MalformedInput as malformed:
            raise MalformedInput(str(malformed), what="secret", text=name) from malformed
        return SecretBinding(name, rule, self.agent, self.header, self.format)


@dataclass(frozen=True, slots=True)
class SecretSource:
    """A configured secret: which requests it is added to, and where its value comes from.

    `variable` names an environment variable of the node; if it is None, the value is in
    `secrets.box`.
    """

    binding: SecretBinding
    variable: str | None = None


@dataclass(frozen=True, slots=True)
class Injection:
    """An HTTP header with a secret, added just before a request is sent.

    The repr does not show the value.
    """

    name: str
    header: str
    value: str = field(repr=False)


def check_value(name: str, value: str, bindings: Sequence[SecretBinding] = ()) -> None:
    """Raise `MalformedInput` unless `value` is usable as the secret `name`.

    It must fit in an HTTP header, and be long enough that leak detection does not match it by
    chance. The error message never contains any part of the value.

    A value may be shorter if all its `bindings` are for databases. The node then sends it only in a
    login, whose responses no agent sees, so it is never scanned for. It need not be ASCII either.
    """
    places = [binding.place for binding in bindings]
    is_login = bool(places) and all(place.startswith(DATABASE_PLACES) for place in places)
    shortest = 1 if is_login else VALUE_BYTES_MIN
    if not shortest <= len(value) <= VALUE_BYTES_MAX:
        why = f"expected a value of {shortest} to {VALUE_BYTES_MAX} characters"
        raise MalformedInput(f"{why}, not {len(value)}", what="secret", text=name)
    if is_login:
        if not _LOGIN_VALUE.fullmatch(value) or len(value.encode()) > VALUE_BYTES_MAX:
            why = f"the value must be one line of text, of at most {VALUE_BYTES_MAX} bytes"
            raise MalformedInput(why, what="secret", text=name)
    elif not _VALUE.fullmatch(value):
        raise MalformedInput(
            "the value must be one line of printable ASCII", what="secret", text=name
        )
    if any(binding.endpoint.host == S3_KEYS_HOST for binding in bindings):
        AccessKey.parse(value)


def is_scanned_for(value: str) -> bool:
    """Return whether a secret is long enough to redact: "shop" would also match in "Workshop"."""
    return len(value) >= VALUE_BYTES_MIN


def chosen(
    bindings: Iterable[SecretBinding], agent: str, url: Url, method: str
) -> tuple[SecretBinding, ...]:
    """Select the secrets to inject into a request: the most specific binding for each header.

    A binding for one agent is more specific than one for all; then the longer path wins, then the
    one with fewer methods. A revoked binding still counts: a less specific one never replaces it.
    """
    best: dict[str, SecretBinding] = {}
    for binding in sorted(bindings, key=_specificity):
        if binding.covers(agent, url, method):
            best[binding.header.lower()] = binding
    return tuple(best.values())


def texts_of(value: str, formats: Iterable[str]) -> tuple[bytes, ...]:
    """Return the strings that would reveal the secret `value` if a server echoed them.

    `formats` are the header templates in which it is sent. For Basic authentication, the result
    also has the encoded or decoded credentials and the password, if they are long enough.
    """
    texts = {value: None}
    for format_ in formats:
        if BASE64 in format_:
            texts[_base64(value)] = None
        pair = _pair(value, format_)
        if pair is not None:
            password = pair.partition(":")[2]
            if len(pair) >= VALUE_BYTES_MIN:
                texts[pair] = None
            if len(password) >= PART_BYTES_MIN:
                texts[password] = None
    return tuple(text.encode() for text in texts)


def guessed_texts(value: str, formats: Iterable[str]) -> tuple[str, ...]:
    """Return the parts of the secret `value` that an attacker would have to guess.

    `formats` are the header templates in which the secret is sent. For HTTP Basic authentication,
    the part is the password, or the whole `user:` string if the password is empty (some servers
    take an API key as the user name). For other formats, it is `value` itself.
    """
    pairs = [_pair(value, format_) for format_ in formats]
    return tuple({(pair.partition(":")[2] or pair) if pair else value: None for pair in pairs})


def _pair(value: str, format_: str) -> str | None:
    """Return the `user:password` of HTTP Basic authentication for `value`, or None."""
    if BASE64 in format_:
        return value
    if not format_.lower().startswith("basic "):
        return None
    try:
        return base64.b64decode(value, validate=True).decode("ascii")
    except binascii.Error, UnicodeDecodeError:
        return None


def _specificity(binding: SecretBinding) -> tuple[bool, int, int, str]:
    rule = binding.endpoint
    depth = 0 if rule.path == "/" else len(segments(rule.path))
    return (binding.agent is not None, depth, -len(rule.methods), binding.name)


def _base64(value: str) -> str:
    return base64.b64encode(value.encode()).decode("ascii")


def _check_name(secret: str, name: str) -> None:
    if not NAME_PATTERN.fullmatch(name):
        why = "expected 1 to 64 letters, digits, _, . or -, not starting with . or -"
        raise MalformedInput(f"the name {name[:64]!r}: {why}", what="secret", text=secret[:64])


def credential_in(name: str, value: str) -> str | None:
    """Return the credential in an environment variable, or None if it does not seem to hold one.

    That is the password in a URL, or the whole value if the name ends in a word such as TOKEN. It
    must also be valid as a secret, so very short values yield None.
    """
    if url := _URL_PASSWORD.match(value):
        value = url[1]
    elif not CREDENTIAL_NAME.search(name):
        return None
    try:
        check_value(name, value)
    except MalformedInput:
        return None
    return value


def is_for_vault(name: str, value: str) -> bool:
    """Return whether an environment variable holds a storable credential, rather than a path."""
    return not value.startswith("/") and credential_in(name, value) is not None


def _matcher(patterns: Sequence[bytes]) -> _Matcher:
    """Return a function that finds all matches of non-empty `patterns`, even overlapping ones."""
    from ahocorasick_rs import BytesAhoCorasick

    return partial(BytesAhoCorasick(patterns).find_matches_as_indexes, overlapping=True)
