"""CIDs of WebAssembly files: CIDv1, raw, sha2-256, as text in base32 ("bafkrei…").

Other tools give the same bytes the same name. A CID is four fixed bytes and a digest, in base32, so
this file builds it by hand: importing multiformats costs 70 to 220 ms at the start of a node.
multiformats is loaded only to read CIDs, and a test compares both.
"""

import base64
import re
from functools import lru_cache
from threading import Lock
from typing import Final

from identity.errors import MalformedText

DIGEST_BYTES: Final = 32
# multiformats creates its codecs on first use and fails if two threads do this at the same time.
_ONE_AT_A_TIME: Final = Lock()
_DECODED_MAX: Final = 256  # decoding takes 0.5 ms, and each log of an agent repeats its CID
_PREFIX: Final = b"\x01\x55\x12\x20"  # CIDv1, raw, sha2-256, 32 bytes
_SHAPE: Final = re.compile(r"bafkrei[a-z2-7]{52}")  # 36 bytes; the first four are always the same


def wasm_cid(digest: bytes) -> str:
    """Return the CID of the file whose SHA-256 is `digest`.

    Raises:
        MalformedText: not 32 bytes.
    """
    if type(digest) is not bytes or len(digest) != DIGEST_BYTES:
        raise MalformedText("cid", repr(digest), why="a sha2-256 digest is 32 bytes")
    return "b" + base64.b32encode(_PREFIX + digest).decode().rstrip("=").lower()


def is_wasm_cid(text: str) -> bool:
    """Return whether `text` has the form of a CID from `wasm_cid`."""
    return bool(_SHAPE.fullmatch(text))


def wasm_digest(text: str) -> bytes:
    """Return the SHA-256 digest in a CID that `wasm_cid` made.

    Raises:
        MalformedText: another base, version, codec or hash, or not the one spelling.
    """
    if type(text) is not str or not _SHAPE.fullmatch(text):
        raise MalformedText("cid", str(text), why="want bafkrei and 52 more base32 digits")
    return _decode(text)


@lru_cache(maxsize=_DECODED_MAX)
def _decode(text: str) -> bytes:
    from multiformats import CID

    try:
        with _ONE_AT_A_TIME:
            return bytes(CID.decode(text).raw_digest)
    except ValueError as failure:  # the unused bits of the last character are not zero
        raise MalformedText("cid", text, why="not the one spelling of its digest") from failure
