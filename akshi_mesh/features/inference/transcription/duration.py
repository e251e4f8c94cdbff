"""Bound the duration of a recording without decoding it.

The sender chooses the duration that a message or a file header claims, so neither is used.
"""

from typing import Final

BYTES_PER_S_MIN: Final = 750  # Opus's lowest bit rate, 6 kbit/s
PACKET_S_MAX: Final = 0.12  # the longest Opus packet (RFC 6716)
# An Ogg page's header ends with the number of its segments, and their sizes follow (RFC 3533).
_HEADER_BYTES: Final = 27
_FLAGS_OFFSET: Final = 5
_STARTS_STREAM: Final = 0x02  # the flag on the first page of a logical stream
_CONTINUED: Final = 255  # a packet ends with the first segment that is shorter


def longest_duration_s(audio: bytes) -> float:
    """Return the longest time that `audio` can plausibly last. This walks the whole file."""
    by_size_s = len(audio) / BYTES_PER_S_MIN
    # Some phones record at thirty times that bit rate, so the size alone would exhaust a budget.
    packets = _count_opus_packets(audio)
    return by_size_s if packets is None else min(by_size_s, packets * PACKET_S_MAX)


def _count_opus_packets(audio: bytes) -> int | None:
    """Return the number of packets, or None unless all of `audio` is one Opus stream in Ogg."""
    packets = 0
    page = 0  # like `table` and `body`, an offset into `audio`
    while page < len(audio):
        table = page + _HEADER_BYTES
        if table > len(audio) or not audio.startswith(b"OggS", page):
            return None
        sizes = audio[table : table + audio[table - 1]]
        body = table + len(sizes)
        if page == 0 and not audio.startswith(b"OpusHead", body):
            return None
        if page > 0 and audio[page + _FLAGS_OFFSET] & _STARTS_STREAM:
            return None
        packets += len(sizes) - sizes.count(_CONTINUED)
        page = body + sum(sizes)
    return packets
