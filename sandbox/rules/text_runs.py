"""Drop the parts of binary data that cannot contain a secret, before the costly search.

Every encoding of an ASCII secret is a run of *text bytes*, with or without further percent escapes.
Compressed or encrypted data has hardly any long run: 2 in 5 of its bytes are text bytes, so 15 in a
row occur once in 2 MB. Finding those runs costs less than one search, and the search would need
two passes, because such data always contains `%`.

The text bytes do not depend on the secrets, so the time of a search does not reveal their letters.
"""

from typing import Final

# Printable ASCII, the zero bytes of UTF-16, and four bytes that `_unquoted` turns into text.
TEXT_BYTES: Final = frozenset(range(0x20, 0x7F)).union(b"\0\r\n\xfe\xff")
KEPT_BYTES_MIN: Final = 4_096  # at a time, so that many short runs do not cost a step each
_FLAGS: Final = bytes(byte in TEXT_BYTES for byte in range(256))


def long_runs(data: bytes, run_bytes: int) -> bytes:
    """Return parts of `data` that contain each run of at least `run_bytes` text bytes, whole.

    A part ends with the data, or with a byte that is not text. So joining the parts makes no new
    run, and percent escapes in the result are decoded as they are in `data`.
    """
    flags = data.translate(_FLAGS)
    run = b"\1" * run_bytes
    parts = []
    end = 0
    while (start := flags.find(run, end)) >= 0 and end < len(data):
        end = flags.find(0, start + KEPT_BYTES_MIN) + 1 or len(data)
        parts.append(data[start:end])
    return b"".join(parts)
