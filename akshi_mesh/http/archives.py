"""Return an archive's stored bytes when its server labels them `Content-Encoding: gzip`.

Many servers add that header to a file such as `src-1.0.tar.gz`. Decompressing the file would break
its checksum. Secrets cannot be redacted from compressed data, so the archive is decompressed only
to scan it, and is refused if it contains a secret.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, Self

from akshi_mesh.http.client import HttpResponse, unusable
from sandbox.pacing.rate import settle
from sandbox.rules.secrets import SCAN_BYTES, Redactor

# Compressed bytes that wait for the scan of their content. Real archives need two chunks.
UNSCANNED_BYTES_MAX: Final = 4 << 20
ARCHIVE_SUFFIXES: Final = (".tar.gz", ".tgz", ".crate")
_GZIP_TYPES: Final = frozenset(
    f"application/{name}"
    for name in ("gzip", "x-gzip", "x-tgz", "x-compressed-tar", "x-gtar-compressed", "tar+gzip")
)
_TAR_TYPES: Final = frozenset({"application/x-tar", "application/x-gtar"})
_GENERIC_TYPES: Final = frozenset({"", "application/octet-stream", "binary/octet-stream"})
_GZIP_MAGIC: Final = b"\x1f\x8b"


def is_labeled_archive(response: HttpResponse, paths: Iterable[str], *, asked_gzip: bool) -> bool:
    """Return whether the gzip encoding of `response` may be part of the file itself.

    `paths` are the URL paths of the request, before and after redirects. A file such as
    `data.json.gz` with a specific content type is not an archive: its readers expect the JSON.
    """
    if not response.is_gzip or response.status not in (200, 206):
        return False
    header = next((value for name, value in response.headers if name.lower() == "content-type"), "")
    media_type = header.partition(";")[0].strip().lower()
    names = [path.lower() for path in paths]

    def is_named(*suffixes: str) -> bool:
        return any(name.endswith(suffixes) for name in names)

    if is_named(*ARCHIVE_SUFFIXES) or media_type in _GZIP_TYPES:
        return True
    if media_type in _TAR_TYPES:
        return not asked_gzip and not is_named(".tar")
    return media_type in _GENERIC_TYPES and is_named(".gz")


class StoredArchive:
    """Yields the compressed bytes of `response`, each after its content was scanned for secrets.

    If the content is itself gzip data, the server really compressed the archive again for the
    transfer, and the content is yielded instead. Iteration raises `RequestFailed`.
    """

    def __init__(self, response: HttpResponse, new_redactor: Callable[[], Redactor]) -> None:
        self._response = response
        self._unreleased = response.encoded = bytearray()
        self._content_scan = new_redactor()
        self._stored_scan = new_redactor()  # a gzip header can hold a file name and a comment
        self._start = b""  # the first content, until it shows whether that is gzip data
        self._content_bytes = 0
        self._scanned_bytes = 0
        self._released_bytes = 0
        # Pairs of an offset in the stored bytes, and the size of the content up to that offset.
        self._offsets: deque[tuple[int, int]] = deque()
        self._has_ended = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        if self._has_ended:
            raise StopAsyncIteration
        if self._response.encoded is None:
            return await anext(self._response)
        content = await anext(self._response, None)
        if content is None:
            self._has_ended = True
            self._content_scan.finish()
            return await self._release(len(self._unreleased))
        if len(self._start) < len(_GZIP_MAGIC):
            self._start += content
            if self._start.startswith(_GZIP_MAGIC):
                self._response.encoded = None
                return self._start
        self._content_bytes += len(content)
        self._scanned_bytes += await _scan(self._content_scan, content)
        return await self._release(self._releasable_bytes())

    def _releasable_bytes(self) -> int:
        """Return how many of the unreleased bytes have content that was scanned completely."""
        if len(self._unreleased) > UNSCANNED_BYTES_MAX:
            raise unusable("an archive with too much padding to be scanned for secrets")
        if not self._response.has_unread_content and len(self._start) >= len(_GZIP_MAGIC):
            received_bytes = self._released_bytes + len(self._unreleased)
            self._offsets.append((received_bytes, self._content_bytes))
        end = self._released_bytes
        while self._offsets and self._offsets[0][1] <= self._scanned_bytes:
            end, _ = self._offsets.popleft()
        return end - self._released_bytes

    async def _release(self, size_bytes: int) -> bytes:
        stored = bytes(self._unreleased[:size_bytes])
        del self._unreleased[:size_bytes]
        self._released_bytes += size_bytes
        await _scan(self._stored_scan, stored)
        if self._has_ended:
            self._stored_scan.finish()
        if self._content_scan.hits or self._stored_scan.hits:
            raise unusable("an archive that contains a secret, which cannot be redacted from it")
        return stored


async def _scan(redactor: Redactor, data: bytes) -> int:
    """Feed `data` to `redactor`, and return how many more bytes it has finished scanning."""
    scanned_bytes = 0
    for start in range(0, len(data), SCAN_BYTES):
        scanned_bytes += len(redactor.feed(data[start : start + SCAN_BYTES]))
        await settle()
    return scanned_bytes
