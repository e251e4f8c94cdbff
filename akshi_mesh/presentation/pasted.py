"""Find a code in the text that a person pasted: a sentence, quoted mail or a command's output.

Each function returns the code alone. If there is none, it returns the text unchanged, so that the
strict parser which gets it next reports the error. Two different codes raise `UsageError`, because
a guess could trust the wrong node. Errors never repeat the text, which may be a secret.
"""

import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import accumulate, islice
from typing import Final

import base58

from akshi_mesh.errors import UsageError
from identity import cbor
from identity.errors import Malformed
from identity.grants import CHAIN_BYTES_MAX, grant_bytes
from identity.recovery_code import recovery_key

TEXT_CHARS_MAX: Final = 1 << 16  # a long mail thread
_INVITATION_CHARS_MAX: Final = 3_000  # decoding Base58 takes quadratic time
_PIECES_MAX: Final = 200  # the longest grant, wrapped at 30 columns
_MENTIONS_MAX: Final = 32  # each can take `_PIECES_MAX` attempts to decode
_WORD_CHARS_MAX: Final = 20  # after a prefix, anything longer is a code and not prose
_RECOVERY_CODE_CHARS: Final = 32

_INVITATION_PREFIX: Final = re.compile(r"(akshi:|akshi-fleet:)")
_GRANT_PREFIX: Final = re.compile(r"(akshi-grant:)")
_END_OF_CODE: Final = re.compile(r"[^\w\s>|+/-]", re.ASCII)  # mail quotes lines with > or |
_PIECE: Final = re.compile(r"[\w+/-]+", re.ASCII)
# An address or a path stays attached, and so does the member's name in NAME@FLEET.
_DID: Final = re.compile(r"(?<![\w@/])did:key:\w+(?:[@/#]\S{0,300}[\w*])?", re.ASCII)


def find_did(text: str) -> str:
    """Return the DID in `text`.

    >>> find_did("My key is <did:key:z6Mk>.")
    'did:key:z6Mk'
    """
    return _only("DID", _DID.findall(_plain(text))) or text


def find_recovery_code(text: str) -> str:
    """Return the recovery code in `text`, without hyphens. Its checksum identifies it."""
    codes = {}
    words = re.findall(r"[A-Za-z0-9]+", _plain(text))
    for first in range(len(words)):
        for code in accumulate(words[first : first + _RECOVERY_CODE_CHARS]):
            if len(code) == _RECOVERY_CODE_CHARS:
                with suppress(Malformed):
                    codes[recovery_key(code).public_key] = code
    return _only("recovery code", codes.values()) or text


def find_invitation(text: str) -> str:
    """Return the invitation to a node, a device group or a fleet in `text`."""
    found = _wrapped_codes(text, _INVITATION_PREFIX, _is_whole_invitation)
    return _only("invitation", found) or text


def find_grant(text: str) -> str:
    """Return the grant in `text`."""
    found = _wrapped_codes(text, _GRANT_PREFIX, _is_whole_grant)
    return _only("grant", found) or text


def _wrapped_codes(
    text: str, prefix: re.Pattern[str], is_whole: Callable[[str], bool]
) -> Iterator[str]:
    """Yield the code after each `prefix`, joining its lines until `is_whole` accepts it.

    A damaged code is yielded too, so that an older one in the same mail never takes its place.
    """
    _, *parts = prefix.split(_plain(text))
    mentions = set(zip(parts[::2], parts[1::2], strict=True))
    if len(mentions) > _MENTIONS_MAX:
        raise UsageError("the text contains too many codes", hint="paste only the code itself")
    for start, rest in mentions:
        pieces = _PIECE.findall(_END_OF_CODE.split(rest, maxsplit=1)[0])
        candidates = islice(accumulate(pieces, initial=start), _PIECES_MAX)
        if whole := next(filter(is_whole, candidates), None):
            yield whole
        elif any(len(piece) > _WORD_CHARS_MAX for piece in pieces[:2]):
            yield start + "".join(pieces)


def _is_whole_invitation(code: str) -> bool:
    if len(code) > _INVITATION_CHARS_MAX:
        return False
    try:
        base58.b58decode_check(code.partition(":")[2])
    except ValueError:
        return False
    return True


def _is_whole_grant(code: str) -> bool:
    """A grant has no checksum, but it is one CBOR array, which delimits itself."""
    try:
        return isinstance(cbor.loads(grant_bytes(code), size_max=CHAIN_BYTES_MAX), list)
    except Malformed:
        return False


def _plain(text: str) -> str:
    """Return `text` with plain spaces and hyphens, and without invisible characters."""
    if len(text) > TEXT_CHARS_MAX:
        raise UsageError(
            f"the text is longer than {TEXT_CHARS_MAX:,} characters",
            hint="paste only the code itself",
        )
    replacements = {"Cf": "", "Pd": "-", "Zs": " "}  # by Unicode category
    return "".join(replacements.get(unicodedata.category(char), char) for char in text)


def _only(kind: str, codes: Iterable[str]) -> str | None:
    different = set(codes)
    if len(different) > 1:
        raise UsageError(
            f"the text contains {len(different)} different {kind}s",
            hint=f"paste only the {kind} that you want to use",
        )
    return next(iter(different), None)
