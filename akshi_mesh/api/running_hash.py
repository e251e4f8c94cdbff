"""Hash a file while it is read. The node and its clients both check downloads this way."""


class RunningHash:
    """The SHA-256 of the first `offset` bytes of a file whose reader may seek."""

    def __init__(self) -> None:
        import hashlib  # a client that opens no file does not need OpenSSL

        self._new = hashlib.sha256
        self._hash = self._new()
        self.offset = 0

    def add(self, offset: int, data: bytes) -> None:
        """Hash the part of `data` that continues the hashed bytes. Offset 0 starts over."""
        if offset == 0:
            self._hash = self._new()
            self.offset = 0
        if offset <= self.offset:
            rest = memoryview(data)[self.offset - offset :]
            self._hash.update(rest)
            self.offset += len(rest)

    def refutes(self, size_bytes: int, sha256: str) -> bool:
        """Return whether the whole file was hashed, and its hash is not `sha256`."""
        return self.offset == size_bytes and self._hash.hexdigest() != sha256
