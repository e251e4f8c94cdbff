"""Reduce an S3 server's response to the parts that an agent may see.

An error often quotes the signed request: the key's ID, the signature, and the signed text as
spaced hexadecimal bytes. With a signature, an agent could have the request repeated without the
gate, and redaction does not know these forms. So an error keeps only its status and its `Code`.
"""

import re
from collections.abc import Iterable
from html import escape
from typing import Final

from sandbox.formats.s3_deletes import outcomes_in

XML_HEADERS: Final = (("content-type", "application/xml"),)
# A code is a few capitalized words, which may follow the name of a service, as in `KMS.NotFound`.
# Needing an early lowercase letter rules out the ID of a key, such as AKIA….
_CODE: Final = re.compile(
    rb"<Code>((?:[A-Z][A-Za-z]{1,7}\.)?[A-Z]{1,5}[a-z][A-Za-z0-9]{0,46})</Code>"
)
_ERROR: Final = re.compile(rb"<Error[ >]")
_OBJECT_HEADER: Final = re.compile(
    r"accept-ranges|cache-control|content-(?:disposition|encoding|language|length|range|type)"
    r"|date|etag|expires|last-modified|x-amz-(?:checksum|meta)-.+"
    r"|x-amz-(?:bucket-region|mp-parts-count|server-side-encryption|storage-class|version-id)"
    r"|x-amz-(?:delete-marker|expiration|missing-meta|restore|tagging-count)"
    r"|x-amz-server-side-encryption-(?:aws-kms-key-id|bucket-key-enabled)"
)


def code_of(body: bytes) -> str:
    """Return the `Code` of an error response, or "" if it has none."""
    found = _CODE.search(body)
    return found[1].decode() if found else ""


def is_error(body: bytes) -> bool:
    """Return whether the XML result of a write is an error, which S3 may send with status 200."""
    return _ERROR.search(body) is not None


def error_body(code: str, message: str) -> bytes:
    """Return an error document that S3 clients display."""
    text = escape("".join(filter(str.isprintable, message)), quote=False)
    return f"<Error><Code>{code}</Code><Message>akshi: {text}</Message></Error>".encode()


def batch_result(body: bytes) -> bytes:
    """Return the result of a batch delete, in which a failure has only its key and its code.

    Raises MalformedInput if `body` is not such a result.
    """
    elements = []
    for outcome in outcomes_in(body):
        if outcome.code is None:
            elements.append(f"<Deleted>{outcome.fields}</Deleted>")
        else:
            code = code_of(outcome.code.encode()) or "Unknown"
            reason = f"<Code>{code}</Code><Message>akshi: the S3 server kept this key</Message>"
            elements.append(f"<Error>{outcome.fields}{reason}</Error>")
    return f"<DeleteResult>{''.join(elements)}</DeleteResult>".encode()


def object_headers(headers: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return the headers of a successful response that describe the object."""
    return [(name, value) for name, value in headers if _OBJECT_HEADER.fullmatch(name.lower())]
