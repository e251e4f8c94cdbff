"""Extract the text of an email or mbox file, including attachments."""

import base64
import email
import email.policy
import re
from collections.abc import Callable, Iterator
from email.headerregistry import BaseHeader, HeaderRegistry
from email.message import EmailMessage
from typing import Final, cast

from sandbox.reader.outline import (
    Block,
    Finding,
    Heading,
    Remark,
    TextSection,
    findings_of,
    guarded,
    one_line,
)
from sandbox.reader.text import decoded
from sandbox.reader.webpage import html_blocks

# Returns the text of an attachment, from its content, its name and its media type.
ReadAttached = Callable[[bytes, str, str], Iterator[Finding]]
_HEADERS: Final = ("From", "Reply-To", "To", "Cc", "Bcc", "Date")
_NEXT_MAIL: Final = re.compile(rb"^From [^\n]{0,200}\d\d:\d\d[^\n]{0,40}\n", re.MULTILINE)
_ENCRYPTED: Final = ("multipart/encrypted", "application/pkcs7-mime", "application/x-pkcs7-mime")
_MAILS: Final = ("message/rfc822", "message/global")
_BODIES: Final = ("text/plain", "text/html")
_LINK: Final = re.compile(r"\b(?:https?://|mailto:|cid:)\S{1,2000}")  # HTML has them in attributes
_WORD: Final = re.compile(r"[^\W_]+")
_FIGURE: Final = re.compile(r"\d\d")  # single digits number lists and links
_NEW_SHARE_MAX: Final = 0.1  # an alternative with a smaller share of new words is a duplicate
_TYPED = HeaderRegistry()
_AS_TEXT = HeaderRegistry(use_default_map=False)


def _header(name: str, value: str) -> BaseHeader:
    try:
        return _TYPED(name, value)
    except Exception:  # Python's parser raises all kinds of errors for a bad address or date
        return _AS_TEXT(name, value)


_POLICY: Final = email.policy.default.clone(header_factory=_header)


def mail_blocks(data: bytes, read_attached: ReadAttached) -> Iterator[Block]:
    """Yield the content of each email in `data`, with its subject as a heading."""
    data = data.removeprefix(b"\xef\xbb\xbf").lstrip()
    mails = _NEXT_MAIL.split(data) if data.startswith(b"From ") else [data]
    for number, mail in enumerate(filter(bytes.strip, mails), 1):
        yield from guarded(_mail(mail, read_attached, level=1), f"its mail {number}")


def _mail(data: bytes, read_attached: ReadAttached, *, level: int) -> Iterator[Block]:
    yield from _message(email.message_from_bytes(data, policy=_POLICY), read_attached, level=level)


def _message(mail: EmailMessage, read_attached: ReadAttached, *, level: int) -> Iterator[Block]:
    yield Heading(level, str(mail.get("Subject") or "(no subject)"))
    yield "\n".join(f"{name}: {mail[name]}" for name in _HEADERS if mail[name])
    yield from _part(mail, read_attached, level=level + 1)


def _part(part: EmailMessage, read_attached: ReadAttached, *, level: int) -> Iterator[Block]:
    kind = part.get_content_type()
    if kind in _ENCRYPTED:
        yield Remark("a mail in it is encrypted", "save its text from your mail program")
    elif part.is_multipart():
        yield from _parts(part, read_attached, level=level)
    elif _is_body(part):
        yield from _body(part, level=level)
    elif not (kind.endswith("-signature") or _is_inline_picture(part)):
        name = one_line(part.get_filename() or "")[:100] or kind
        yield Heading(level, name)
        for found in read_attached(_content(part), name, kind):
            if isinstance(found, Remark):
                place = f", page {found.page}" if found.page else ""
                yield Remark(f"its attachment {name}{place}: {found.why}", found.remedy)
            else:
                yield found


def _parts(parent: EmailMessage, read_attached: ReadAttached, *, level: int) -> Iterator[Block]:
    kind = parent.get_content_type()
    inner = cast("list[EmailMessage]", parent.get_payload())

    def read(part: EmailMessage) -> Iterator[Block]:
        return guarded(_part(part, read_attached, level=level), "a part of a mail in it")

    if kind in _MAILS and str(parent["Content-Transfer-Encoding"]).lower() == "base64":
        data = base64.b64decode(f"{inner[0].get_payload()}==")  # happens, despite RFC 2046
        yield from _mail(data, read_attached, level=level)
    elif kind in _MAILS:
        yield from _message(inner[0], read_attached, level=level)
    elif kind.startswith("message/"):  # a delivery report, whose content is header fields
        for fields in inner:
            yield "\n".join(f"{name}: {value}" for name, value in fields.items())
            yield from read(fields)
    else:
        # Emit body text first, or it would appear under the preceding attachment's heading.
        texts = [
            child
            for child in inner
            if _is_body(child) or child.get_content_maintype() == "multipart"
        ]
        found = [list(read(child)) for child in texts]
        for blocks in _differing(found) if kind == "multipart/alternative" else found:
            yield from blocks
        known = set(map(id, texts))
        for child in inner:
            yield from () if id(child) in known else read(child)


def _differing(alternatives: list[list[Block]]) -> list[list[Block]]:
    """Keep the last (richest) MIME alternative, and any others that add information."""
    kept = list[list[Block]]()
    known = set[str]()
    for blocks in reversed(alternatives):
        sections = (item for item in findings_of(blocks) if isinstance(item, TextSection))
        text = " ".join(
            f"{section.heading} {section.header} {section.text}" for section in sections
        )
        words = set(_WORD.findall(_LINK.sub("", text).casefold()))
        new = words - known
        if not kept or len(new) > _NEW_SHARE_MAX * len(words) or any(map(_FIGURE.search, new)):
            kept.append(blocks)
            known |= words
    return kept[::-1]


def _is_body(part: EmailMessage) -> bool:
    return part.get_content_type() in _BODIES and not part.get_filename()


def _is_inline_picture(part: EmailMessage) -> bool:
    is_picture = part.get_content_maintype() == "image"
    return is_picture and "Content-ID" in part and part.get_content_disposition() != "attachment"


def _body(part: EmailMessage, *, level: int) -> Iterator[Block]:
    charset = part.get_content_charset() or ""
    if part.get_content_subtype() == "html":
        for block in html_blocks(_content(part), charset):  # nest its headings under the subject
            yield block._replace(level=block.level + level) if isinstance(block, Heading) else block
    else:
        text, doubts = decoded(_content(part), charset)
        yield from doubts
        yield text


def _content(part: EmailMessage) -> bytes:
    return cast("bytes | None", part.get_payload(decode=True)) or b""
