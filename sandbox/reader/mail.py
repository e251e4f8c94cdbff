"""The text of a mail or a mailbox, with its attachments."""

import email
import email.policy
import re
from collections.abc import Callable, Iterator
from email.message import EmailMessage
from typing import Final, cast

from sandbox.reader.markup import html_blocks
from sandbox.reader.outline import Block, Finding, Heading, Remark, one_line
from sandbox.reader.text import decoded

# Returns the text of an attachment, from its content, its name and its media type.
ReadAttached = Callable[[bytes, str, str], Iterator[Finding]]
_HEADERS: Final = ("From", "To", "Cc", "Date")
_NEXT_MAIL: Final = re.compile(rb"^From [^\n]{0,200}\d\d:\d\d[^\n]{0,40}\n", re.MULTILINE)


def mail_blocks(data: bytes, read_attached: ReadAttached) -> Iterator[Block]:
    """Yield each mail below its subject."""
    for one in _NEXT_MAIL.split(data) if data.startswith(b"From ") else [data]:
        if one.strip():
            mail = email.message_from_bytes(
                one.lstrip(b"\xef\xbb\xbf"), policy=email.policy.default
            )
            yield from _message(mail, read_attached, level=1)


def _message(mail: EmailMessage, read_attached: ReadAttached, *, level: int) -> Iterator[Block]:
    yield Heading(level, str(mail.get("Subject") or "(no subject)"))
    yield "\n".join(f"{name}: {mail[name]}" for name in _HEADERS if mail[name])
    yield from _part(mail, read_attached, level=level + 1)


def _part(part: EmailMessage, read_attached: ReadAttached, *, level: int) -> Iterator[Block]:
    kind, name = part.get_content_type(), one_line(part.get_filename() or "")[:100]
    if kind in ("multipart/encrypted", "application/pkcs7-mime", "application/x-pkcs7-mime"):
        yield Remark("a mail in it is encrypted", "save its text from your mail program")
    elif part.is_multipart():
        inner = cast("list[EmailMessage]", part.get_payload())
        if kind == "multipart/alternative":  # the last is the richest; the first may be a stub
            inner = [one for one in inner if one.get_content_type() != "text/calendar"][-1:]
        read = _message if kind == "message/rfc822" else _part
        for one in inner:
            yield from read(one, read_attached, level=level)
    elif kind in ("text/plain", "text/html") and not name:
        yield from _body(part)
    elif not (kind.endswith("-signature") or (kind.startswith("image/") and part["Content-ID"])):
        name = name or kind
        yield Heading(level, name)
        for found in read_attached(_content(part), name, kind):
            if isinstance(found, Remark):
                place = f", page {found.page}" if found.page else ""
                yield Remark(f"its attachment {name}{place}: {found.why}", found.remedy)
            else:
                yield found


def _body(part: EmailMessage) -> Iterator[Block]:
    charset = part.get_content_charset() or ""
    if part.get_content_subtype() == "html":
        yield from html_blocks(_content(part), charset)
    else:
        text, doubts = decoded(_content(part), charset)
        yield from doubts
        yield text


def _content(part: EmailMessage) -> bytes:
    return cast("bytes | None", part.get_payload(decode=True)) or b""
