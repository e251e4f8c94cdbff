"""Choose the attachment that `keep_file` means, read it, and derive its stored name."""

import base64
import json
import mimetypes
import re
import unicodedata
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import PurePosixPath
from typing import Any, Final

import trio

from akshi_mesh.assistant.documents.notes.folder import FILE_BYTES_MAX, STEM_CHARS_MAX
from identity.blobs import PIECE_BYTES, blob_at
from sandbox.capabilities.base import require_port
from sandbox.capabilities.blobs import BlobPort
from sandbox.errors import MalformedInput
from sandbox.formats.file_names import portable, with_letters_only
from sandbox.ports import TaskRun
from sync.storage.database import Database
from sync.tasks.conversations import user_messages

# Types that are neither notes nor programs, and that load nothing when they are opened.
KEPT_SUFFIX: Final = re.compile(
    r"\.(?:pdf|jpe?g|png|gif|webp|hei[cf]|avif|tiff?|bmp|docx?|xlsx?|pptx?|od[tsp]|rtf|epub|csv|tsv"
    r"|ics|vcf|eml|gpx|pkpass|zip|mp[34]|m4a|og[ag]|opus|wav|flac|mov|webm)"
)
_IMAGE_SUFFIX: Final = re.compile(r"\.(?:jpe?g|png|gif|webp|hei[cf]|avif|tiff?|bmp)")


@dataclass(frozen=True, slots=True)
class Attachment:
    """A file in a message of the task `task_id`. `is_own` means that the owner attached it."""

    task_id: bytes
    part: Mapping[str, Any]
    is_own: bool

    @property
    def name(self) -> str:
        return str(self.part.get("filename", ""))

    def stored_name(self) -> PurePosixPath:
        """Return a safe file name. Raises MalformedInput if files of this type are not kept."""
        path = PurePosixPath(self.name.replace("\\", "/"))
        suffix = path.suffix.lower() or mimetypes.guess_extension(str(self.part.get("mediaType")))
        if not KEPT_SUFFIX.fullmatch(suffix or ""):
            raise MalformedInput(
                "only documents, images, recordings and zip files are kept; add text to a note"
            )
        # NUL marks the replaced characters, so that each run of them becomes one underscore.
        stem = re.sub(r"\0+", "_", with_letters_only(path.stem, " _()+,-", filler="\0"))
        stem = portable(stem[:STEM_CHARS_MAX].strip(" _-"))
        return PurePosixPath(f"{stem or 'attachment'}{suffix}")

    async def read(self, blobs: BlobPort | None) -> bytes:
        """Return the inline content or the blob. Raises MalformedInput or PortRefused."""
        blob = blob_at(self.part.get("url"))
        if blob is None:
            try:  # A2A allows both alphabets, with or without padding
                return base64.urlsafe_b64decode(f"{self.part['raw']}==")
            except ValueError as malformed:
                raise MalformedInput("the attachment is not valid base64") from malformed
        if blob.size > FILE_BYTES_MAX:
            raise MalformedInput(f"the attachment is larger than {FILE_BYTES_MAX >> 20} MiB")
        store = require_port(blobs, "this node stores no blobs")
        chunks = []
        for offset in range(0, blob.size, PIECE_BYTES):
            chunks.append(store.read(self.task_id, blob.cid, offset=offset, count=PIECE_BYTES))
            await trio.lowlevel.checkpoint()
        return b"".join(chunks)


def attachments_named(
    name: str, task: TaskRun, conversation: bytes | None, database: Database
) -> Sequence[Attachment]:
    """Return the attachments that `name` fits, in `task` or else earlier in its `conversation`.

    Raises:
        MalformedInput: There are none.
    """
    earlier = user_messages(database, conversation)
    messages = [(task.id, task.message_json), *earlier]
    by_message = [list(_attachments_in(task_id, json.loads(text))) for task_id, text in messages]
    return _best_matches(by_message, name)


def _attachments_in(task_id: bytes, message: Mapping[str, Any]) -> Iterator[Attachment]:
    """Yield the files of an A2A message, which may be several chat messages that were merged."""
    parts = message["parts"]
    listed = (message.get("metadata") or {}).get("messageStarts")  # any sender can set this
    starts = [at for at in listed if isinstance(at, int)] if isinstance(listed, list) else []
    for start, end in pairwise([0, *starts, len(parts)]):
        yield from _in_chat_message(task_id, parts[start:end])


def _in_chat_message(task_id: bytes, parts: Sequence[Mapping[str, Any]]) -> Iterator[Attachment]:
    # Text and files that the owner did not write, such as forwarded ones, have metadata.
    typed_at = next((at for at, part in enumerate(parts) if part.keys() == {"text"}), None)
    has_quote = any(part.get("filename") == "quote.txt" for part in parts)
    for at, part in enumerate(parts):
        if "raw" in part or blob_at(part.get("url")):
            # The files of a quoted message come before the owner's text.
            is_quoted = has_quote and typed_at is not None and at < typed_at
            is_own = typed_at is not None and not is_quoted and not part.get("metadata")
            yield Attachment(task_id, part, is_own)


def _best_matches(messages: Sequence[Sequence[Attachment]], name: str) -> Sequence[Attachment]:
    """Return the attachments that `name` fits, in the newest message that has any, or a fallback.

    `messages` are ordered newest first. The photos of an album all have the same name.
    """
    wanted = PurePosixPath(_folded(name))

    def is_similar(file: Attachment) -> bool:
        found = PurePosixPath(_folded(file.name))
        return wanted.name in {found.name, found.stem}

    for fits in (lambda file: file.name == name, is_similar):
        for message in messages:
            if files := list(filter(fits, message)):
                return files
    # No name fits. A model sees an image without its name, and may describe any file in its own
    # words, so fall back to the latest files if the choice is clear.
    latest = next(filter(None, messages), ())
    are_images = all(str(file.part.get("mediaType")).startswith("image/") for file in latest)
    suffix = wanted.suffix
    may_be_image = _IMAGE_SUFFIX.fullmatch(suffix) or not KEPT_SUFFIX.fullmatch(suffix)
    if latest and ((are_images and may_be_image) or (len(latest) == 1 and not suffix)):
        return latest
    raise MalformedInput("this conversation has no attachment of that name")


def _folded(name: str) -> str:
    return unicodedata.normalize("NFC", name.casefold())
