"""The decompressed copy of an upload, compared with the standard library's result."""

import gzip
import random
import zlib

import pytest

from sandbox.errors import MalformedInput
from sandbox.formats.compressed_body import MEMBERS_MAX, PIECE_BYTES, members_of, pieces_of


def content_of(chunks, encoding="gzip", bytes_max=1 << 20):
    pieces = [piece.content for piece in pieces_of(chunks, encoding, bytes_max=bytes_max)]
    assert all(len(piece) <= PIECE_BYTES for piece in pieces)
    return b"".join(pieces)


def random_gzip(draw):
    sizes = draw.choices([0, 1, 900, PIECE_BYTES, 2 * PIECE_BYTES + 1], k=draw.randint(1, 3))
    contents = [
        (draw.randbytes(draw.choice([1, 5_000])) * size)[:size] for size in sizes if size < 999
    ]
    contents += [draw.randbytes(9).ljust(size) for size in sizes if size >= 999]
    return b"".join(gzip.compress(content, draw.choice([0, 1, 9]), mtime=0) for content in contents)


@pytest.mark.parametrize("seed", range(20))
def test_content_equals_that_of_gzip_wherever_the_chunks_end(seed):
    draw = random.Random(seed)
    body = random_gzip(draw)
    cut = draw.randrange(len(body))
    assert content_of([body[:cut], body[cut:]]) == gzip.decompress(body)


def test_damaged_body_is_refused_or_has_the_content_that_gzip_finds():
    draw = random.Random(1)
    refusals = 0
    for _ in range(300):
        body = bytearray(random_gzip(draw))
        start = draw.randrange(len(body))
        body[start : start + draw.randint(0, 2)] = draw.randbytes(draw.randint(0, 2))
        try:
            members_of(bytes(body), "gzip", bytes_max=1 << 20)
        except MalformedInput:
            refusals += 1
        else:
            assert content_of([bytes(body)]) == gzip.decompress(body)
    assert 0 < refusals < 300


def test_bomb_is_refused_one_piece_after_the_limit():
    sizes = []
    pieces = pieces_of([gzip.compress(bytes(20 << 20), 1)], "gzip", bytes_max=PIECE_BYTES)
    with pytest.raises(MalformedInput, match="more than"):
        sizes.extend(len(piece.content) for piece in pieces)
    assert sum(sizes) == 2 * PIECE_BYTES


@pytest.mark.parametrize(
    ("encoding", "body"),
    [
        ("gzip", gzip.compress(b"") * (MEMBERS_MAX + 1)),
        ("gzip", gzip.compress(b"a") + b"\0" + gzip.compress(b"b")),
        ("gzip", zlib.compress(b"a")),
        ("deflate", gzip.compress(b"a")),
        ("deflate", zlib.compress(b"a") * 2),
    ],
    ids=["members", "padding", "zlib as gzip", "gzip as zlib", "two streams"],
)
def test_body_that_servers_read_differently_is_refused(encoding, body):
    with pytest.raises(MalformedInput):
        content_of([body], encoding)


def test_copy_has_every_free_field_of_a_gzip_header():
    packed = gzip.compress(b"tea")
    body = packed[:3] + b"\x1c" + packed[4:10] + b"\3\0a\0b" + b"name\0note\0" + packed[10:]
    assert gzip.decompress(body) == b"tea"
    assert members_of(body, "gzip", bytes_max=9) == [
        {"extra": "a\0b", "file_name": "name", "comment": "note", "body": "tea"}
    ]


def test_no_copy_of_deflate_data_that_has_two_readings():
    # As raw deflate, the zlib header 78 01 and the next byte open a stored block of one byte.
    size = 0xFFFE
    content = b"\x01\x01\x00\xfe\xffB".ljust(size)
    block = b"\0" + size.to_bytes(2, "little") + b"\x01\0" + content
    body = b"\x78\x01" + block + b"\x03\0" + zlib.adler32(content).to_bytes(4)
    assert zlib.decompress(body) == content
    assert zlib.decompressobj(-15).decompress(body[:6]) == b"\x01"
    with pytest.raises(MalformedInput, match="both"):
        members_of(body, "deflate", bytes_max=1 << 20)
