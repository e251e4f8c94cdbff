"""Encode records, such as invitations, as copyable strings: a prefix followed by Base58Check."""

import base58

from identity.cbor import Record
from identity.errors import Malformed
from identity.pasted import bare_code


def write_line(prefix: str, record: Record) -> str:
    return prefix + base58.b58encode_check(record.encode()).decode("ascii")


def read_line[RecordT: Record](prefix: str, kind: type[RecordT], text: str) -> RecordT:
    """Decode the invitation `text`, which starts with `prefix`, into a record of class `kind`.

    This reverses `write_line`, and ignores whitespace and enclosing punctuation. Raises Malformed
    if `text` is invalid.
    """
    word = bare_code(text)
    if not word.startswith(prefix):
        raise Malformed("line", f"expected the invitation to start with {prefix}")
    if len(word) > len(prefix) + kind.BYTES_MAX * 7 // 5:  # base58 needs 1.37 characters per byte
        raise Malformed("line", "the invitation is too long")
    try:
        data = base58.b58decode_check(word.removeprefix(prefix))
    except ValueError as failure:
        raise Malformed(
            "line", "the checksum does not match; a part is missing or changed"
        ) from failure
    return kind.decode(data)
