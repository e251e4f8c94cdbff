"""Split a stream into lines."""


class LineTooLong(Exception):
    """A line is longer than `bytes_max`."""


class LineSplitter:
    r"""Splits a byte stream into lines, in linear time even if fed one byte at a time.

    >>> lines = LineSplitter(bytes_max=10)
    >>> lines.feed(b"one\ntw"), lines.feed(b"o\n"), lines.rest()
    ([b'one'], [b'two'], b'')
    """

    def __init__(self, *, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._begun: list[bytes] = []
        self._size = 0

    def feed(self, piece: bytes) -> list[bytes]:
        """Return the lines that `piece` completes, without their line ends.

        Raises:
            LineTooLong: a line, complete or not, is longer than `bytes_max`.
        """
        first, *others = piece.split(b"\n")
        self._begun.append(first)
        self._size += len(first)
        found = []
        if others:
            found = [b"".join(self._begun), *others[:-1]]
            self._begun = [others[-1]]
            self._size = len(others[-1])
        if max(self._size, max(map(len, found), default=0)) > self._bytes_max:
            raise LineTooLong
        return found

    def rest(self) -> bytes:
        """Return the incomplete line at the end of the stream."""
        return b"".join(self._begun)
