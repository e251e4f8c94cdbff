"""Scale a JPEG photo down to a size that every model accepts.

PDFium decodes the photo as the only object of a page. It has no encoder, so the result is a PNG.
"""

import base64
import io
import re
import struct
import zlib
from collections.abc import Iterator
from typing import IO, Final

import pypdfium2

from sandbox.reader.outline import NotReadable, TextSection

EDGE_PIXELS_MAX: Final = 1_568  # providers scale larger images down themselves
PNG_BYTES_MAX: Final = 2 << 20  # several fit into an agent's memory; Anthropic accepts 5 MB
_SECTION_CHARS: Final = 512 << 10  # half of what a host call may return
_HEADER_BYTES: Final = 128 << 10  # searched for Exif data, which is at most 64 KiB near the start
# The low bits of a photo are mostly sensor noise, which does not compress. This table keeps
# the top five bits of each byte, and repeats the top three so that white stays white.
_HIGH_BITS: Final = bytes(value & 0xF8 | value >> 5 for value in range(256))
# The Exif entry "Orientation", in either byte order. Phones store portraits sideways.
_ORIENTATION: Final = re.compile(
    rb"\x01\x12\0\x03\0\0\0\x01\0([\x01-\x08])|\x12\x01\x03\0\x01\0\0\0([\x01-\x08])\0"
)
# By orientation, the PDF matrix that puts the image upright onto the unit square.
_UPRIGHT: Final = {
    1: (1, 0, 0, 1, 0, 0),
    2: (-1, 0, 0, 1, 1, 0),
    3: (-1, 0, 0, -1, 1, 1),
    4: (1, 0, 0, -1, 0, 1),
    5: (0, -1, -1, 0, 1, 1),
    6: (0, -1, 1, 0, 0, 1),
    7: (0, 1, 1, 0, 0, 0),
    8: (0, 1, -1, 0, 1, 0),
}


def scaled_photo(file: IO[bytes]) -> Iterator[TextSection]:
    """Yield an upright, smaller copy of a JPEG, as consecutive chunks of a PNG in base64.

    Raises:
        NotReadable: The file is not a JPEG.
    """
    file.seek(0)
    data = file.read()
    if not data.startswith(b"\xff\xd8\xff"):
        raise NotReadable("it is not a JPEG", "send a screenshot of it")
    edge_pixels = EDGE_PIXELS_MAX
    while len(png := _png(_rendered(data, edge_pixels))) > PNG_BYTES_MAX:
        edge_pixels = edge_pixels * 4 // 5
    text = base64.b64encode(png).decode()
    for at in range(0, len(text), _SECTION_CHARS):
        yield TextSection(text[at : at + _SECTION_CHARS])


def _rendered(jpeg: bytes, edge_pixels: int) -> pypdfium2.PdfBitmap:
    """Decode a JPEG into an upright RGB bitmap whose longer edge is at most `edge_pixels`."""
    found = _ORIENTATION.search(jpeg, 0, _HEADER_BYTES)
    orientation = ord(found[1] or found[2]) if found else 1
    matrix = pypdfium2.PdfMatrix(*_UPRIGHT[orientation])
    with pypdfium2.PdfDocument.new() as pdf:
        image = pypdfium2.PdfImage.new(pdf)
        image.load_jpeg(io.BytesIO(jpeg), inline=True)
        size = image.get_px_size()
        scale = min(1, edge_pixels / max(size))
        width, height = (max(1, round(pixels * scale)) for pixels in size)
        if not matrix.a:  # a quarter turn
            width, height = height, width
        image.set_matrix(matrix.scale(width, height))
        page = pdf.new_page(width, height)
        page.insert_obj(image)
        return page.render(rev_byteorder=True)  # RGB instead of PDFium's BGR


def _png(bitmap: pypdfium2.PdfBitmap) -> bytes:
    """Encode an RGB bitmap as a PNG."""
    pixels = bytes(bitmap.buffer).translate(_HIGH_BITS)
    starts = range(0, bitmap.height * bitmap.stride, bitmap.stride)
    # Each row starts with its filter type, and 0 means unfiltered.
    rows = b"".join(b"\0" + pixels[start : start + 3 * bitmap.width] for start in starts)
    # 8 bits per channel, color type 2 (RGB), and the default compression, filter and interlacing.
    header = struct.pack(">II5B", bitmap.width, bitmap.height, 8, 2, 0, 0, 0)
    chunks = (b"IHDR" + header, b"IDAT" + zlib.compress(rows), b"IEND")
    # A chunk is framed by the length of its data (without the 4-byte type) and its CRC.
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        (len(chunk) - 4).to_bytes(4) + chunk + zlib.crc32(chunk).to_bytes(4) for chunk in chunks
    )
