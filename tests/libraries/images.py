"""Write and measure images without a library."""

import struct
import zlib
from random import Random


def noise_png(width, height):
    dice = Random(1)
    pixels = b"".join(b"\0" + dice.randbytes(3 * width) for _ in range(height))
    header = struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0)
    chunks = b"IHDR" + header, b"IDAT" + zlib.compress(pixels, 0), b"IEND"
    framed = (
        (len(chunk) - 4).to_bytes(4) + chunk + zlib.crc32(chunk).to_bytes(4) for chunk in chunks
    )
    return b"\x89PNG\r\n\x1a\n" + b"".join(framed)


def jpeg_size(jpeg):
    """Return the width and height of a baseline JPEG."""
    return struct.unpack_from(">HH", jpeg, jpeg.index(b"\xff\xc0") + 5)[::-1]
