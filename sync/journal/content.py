"""Tell a record's patch and an entry with files from a plain entry. Spec: docs/spec/records.md.

Older nodes reject an entry with a new field, so the kind is a mark at the end of `originator`, and
the text is JSON. Any admitted node can sign a mark, so a mark grants nothing.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple, Self

from sync.errors import JournalError
from sync.journal.entry import Entry

PATCH_MARK: Final = " +1"
FILES_MARK: Final = " +2"
FILES_MAX: Final = 16  # per entry; their descriptions share its 16 KiB with the text
FILE_BYTES_MAX: Final = 1 << 30
_DELETES: Final = ({"_deleted": True}, {"_deleted": True, "_erased": True})
_LABEL: Final = re.compile(r"[^\x00-\x1f\x7f\ud800-\udfff]{1,255}")
_SHA256: Final = re.compile(r"[0-9a-f]{64}")
_CANONICAL: Final = json.JSONEncoder(
    sort_keys=True, separators=(",", ":"), allow_nan=False, ensure_ascii=False
)


@dataclass(frozen=True, slots=True)
class EntryFile:
    """An entry's description of one of its files. Its writer chose `name` and `media_type`."""

    name: str
    media_type: str
    size_bytes: int
    sha256: str

    def __post_init__(self) -> None:
        for label in (self.name, self.media_type):
            if not _LABEL.fullmatch(label):
                why = "expected 1 to 255 characters, without control characters"
                raise JournalError(f"invalid file name or type {label[:80]!r}: {why}")
        if type(self.size_bytes) is not int or not 0 <= self.size_bytes <= FILE_BYTES_MAX:
            raise JournalError(f"could not attach {self.name!r}: a file holds at most 1 GiB")
        if not _SHA256.fullmatch(self.sha256):
            raise JournalError(f"the hash of {self.name!r} is not SHA-256 in lowercase hex")

    @classmethod
    def from_json(cls, fields: Any) -> Self:
        """Validate a decoded description, or raise JournalError."""
        try:
            return cls(**fields)
        except TypeError as failure:
            raise JournalError("the description of a file is malformed") from failure


class EntryContent(NamedTuple):
    """An entry as its writer's caller gave it. `record` is the ID that a patch changes."""

    originator: str
    text: str
    record: str | None = None
    files: tuple[EntryFile, ...] = ()

    def extras(self) -> dict[str, Any]:
        """Return `record` and `files` as JSON for an agent, or nothing for a plain entry."""
        if self.record is None and not self.files:
            return {}
        return {"record": self.record, "files": list(map(asdict, self.files))}


def canonical_json(value: object) -> str:
    """Return the one JSON text of `value`. Raises ValueError, TypeError or RecursionError."""
    text = _CANONICAL.encode(value)
    text.encode()  # raises ValueError for a lone surrogate
    return text


def text_with_files(text: str, files: Sequence[EntryFile]) -> str:
    """Return the text to store under `FILES_MARK`."""
    if len(files) > FILES_MAX:
        raise JournalError(f"could not attach {len(files)} files: an entry has at most {FILES_MAX}")
    return canonical_json({"text": text, "files": list(map(asdict, files))})


def content_of(originator: str, tag: str, text: str) -> EntryContent:
    """Decode an entry's stored fields. An entry that describes its files wrongly has none."""
    if originator.endswith(PATCH_MARK):
        return EntryContent(originator.removesuffix(PATCH_MARK), text, tag, _patch_files(text))
    if not originator.endswith(FILES_MARK):
        return EntryContent(originator, text)
    originator = originator.removesuffix(FILES_MARK)
    try:
        match json.loads(text):
            case {"text": str(inner), "files": list(files)} if len(files) <= FILES_MAX:
                inner.encode()
                return EntryContent(originator, inner, None, tuple(map(EntryFile.from_json, files)))
    except ValueError, RecursionError:
        pass
    return EntryContent(originator, text)


def erasable_record(data: bytes) -> str | None:
    """Return the record's ID for a patch, even a malformed one, unless it is a delete."""
    entry = Entry.parse(data)
    if not entry.originator.endswith(PATCH_MARK):
        return None
    try:
        is_delete = json.loads(entry.text)["set"] in _DELETES
    except ValueError, TypeError, KeyError, RecursionError:
        is_delete = False
    return None if is_delete else entry.tag


def has_file(patch: str) -> bool:
    """Return whether the only field of a patch is a file, without parsing the patch."""
    return patch.startswith('{"file":true,')


def _patch_files(text: str) -> tuple[EntryFile, ...]:
    if not has_file(text):
        return ()
    try:
        (description,) = json.loads(text)["set"].values()
        return (EntryFile.from_json(description),)
    except ValueError, KeyError, AttributeError, RecursionError:
        return ()
