"""Content identifiers for WebAssembly files: CIDv1, raw, sha2-256, in base32 ("bafkrei…").

These match the CIDs that other tools compute. The format is just four fixed bytes and a digest, so
it is implemented here: importing multiformats would block the event loop for 70 to 220 ms. That
library is only used for CIDs that users supply in another base.
"""

import base64
import re
from typing import Final

from identity.errors import Malformed

DIGEST_BYTES: Final = 32
_PREFIX: Final = b"\x01\x55\x12\x20"  # CIDv1, raw, sha2-256, 32 bytes
_SHAPE: Final = re.compile(r"bafkrei[a-z2-7]{52}")  # 36 bytes; the first four are always the same


def wasm_cid(digest: bytes) -> str:
    """Return the CID for a SHA-256 `digest`. Raises Malformed unless it is 32 bytes."""
    if type(digest) is not bytes or len(digest) != DIGEST_BYTES:
        raise Malformed("cid", "a sha2-256 digest must be 32 bytes", text=repr(digest))
    return "b" + base64.b32encode(_PREFIX + digest).decode().rstrip("=").lower()


def is_wasm_cid(text: str) -> bool:
    """Return whether `text` has the form of a CID from `wasm_cid`."""
    return bool(_SHAPE.fullmatch(text))


def wasm_digest(text: str) -> bytes:
    """Extract the SHA-256 digest from a CID. Raises Malformed unless it is in `wasm_cid`'s form."""
    if type(text) is not str or not _SHAPE.fullmatch(text):
        raise Malformed("cid", "expected bafkrei and 52 more base32 digits", text=str(text))
    digest = base64.b32decode(f"{text[1:]}======", casefold=True)[len(_PREFIX) :]
    if wasm_cid(digest) != text:  # the unused bits of the last character are not zero
        raise Malformed("cid", "not the canonical encoding of its digest", text=text)
    return digest


def respelled(text: str) -> str:
    """Convert a CID in any base, such as base58, to base32. This may block on a slow import.

    Raises:
        Malformed: `text` is not the CID of a raw file hashed with SHA-256.
    """
    if is_wasm_cid(text):
        return text
    from multiformats import CID

    try:
        cid = CID.decode(text)
    except (ValueError, LookupError, TypeError) as failure:
        raise Malformed("cid", "expected a CID such as bafkrei…", text=text) from failure
    if (cid.codec.name, cid.hashfun.name) != ("raw", "sha2-256"):
        found = f"{cid.codec.name} and {cid.hashfun.name}"
        raise Malformed(
            "cid", f"unsupported codec or hash: expected raw and sha2-256, not {found}", text=text
        )
    return wasm_cid(bytes(cid.raw_digest))
