"""The values that stand for files in journal entries and records. This module does no I/O."""

import os
from collections.abc import Mapping
from contextvars import ContextVar
from typing import IO, Any

# Pydantic reads a record from JSON text, so the record's files reach it this way, by attribute.
record_files: ContextVar[Mapping[str, File]] = ContextVar("record_files")


class File:
    """A file to attach to an entry or a record. No JSON value converts to it.

    Args:
        source: A path, the content as bytes, or a binary stream. A seekable stream is read from its
            start. The stream is not closed.
        name: By default, the last part of the path, or else ``file``.
        media_type: By default, it is guessed from the name.
    """

    # The client and the SDK import this module under different names, so `isinstance` can fail.
    __akshi_file__ = True
    # A file that was read from a record has these four instead of a `source`.
    size_bytes: int | None = None
    sha256 = ""
    journal = ""
    place = ""
    is_consumed = False  # whether `source` is a pipe that has been read

    def __init__(
        self,
        source: str | os.PathLike[str] | bytes | IO[bytes],
        *,
        name: str | None = None,
        media_type: str | None = None,
    ) -> None:
        is_path = isinstance(source, str | os.PathLike)
        if not (is_path or isinstance(source, bytes | bytearray) or hasattr(source, "read")):
            raise TypeError(f"File takes a path, bytes or a stream, not {type(source).__name__}")
        path = source if is_path else getattr(source, "name", None)
        if not name and isinstance(path, str | os.PathLike):
            name = os.path.basename(path)  # noqa: PTH119 - pathlib is slow to import in an agent
        self.source: Any = source
        self.name = (name or "file").encode(errors="replace").decode()  # a path need not be UTF-8
        self.media_type = media_type or _media_type_of(self.name)

    def __repr__(self) -> str:
        return f"<File {self.name!r}, {self.media_type!r}>"

    @classmethod
    def __get_pydantic_core_schema__(cls, *_: Any) -> Any:
        from pydantic_core import core_schema

        def validate(value: Any, info: Any) -> Any:
            file = value if is_file(value) else record_files.get({}).get(info.field_name)
            if file is None:
                raise ValueError("expected a File")
            return file

        def serialize(file: File, info: Any) -> object:
            if info.mode_is_json():
                return description_of(file)
            opaque = File(b"")  # `model_dump` would turn a `StoredFile` into a plain dict
            opaque.__dict__ = vars(file)
            return opaque

        serializer = core_schema.plain_serializer_function_ser_schema(serialize, info_arg=True)
        return core_schema.with_info_plain_validator_function(validate, serialization=serializer)

    @classmethod
    def __get_pydantic_json_schema__(cls, *_: Any) -> dict[str, Any]:
        return {"type": "object"}


class StoredFile(File, dict[str, Any]):
    """A file that was read from a record. Writing it to any field keeps its bytes.

    It is also the dict of its `name`, `media_type`, `size_bytes` and `sha256`, so that a record's
    value converts to JSON.
    """

    def __init__(self, description: Mapping[str, Any], journal: str = "", place: str = "") -> None:
        self.update(description)
        self.source = None
        self.name = self["name"]
        self.media_type = self["media_type"]
        self.size_bytes = self["size_bytes"]
        self.sha256 = self["sha256"]
        self.journal = journal
        self.place = place


def is_file(value: object) -> bool:
    """Return whether `value` is a `File`."""
    return hasattr(type(value), "__akshi_file__")


def description_of(file: File) -> dict[str, Any]:
    """Return a file's description as JSON."""
    return {key: getattr(file, key) for key in ("name", "media_type", "size_bytes", "sha256")}


def _media_type_of(name: str) -> str:
    import mimetypes

    media_type, compression = mimetypes.guess_type(f"/{name}")  # a.csv.gz is text/csv and gzip
    return media_type if media_type and not compression else "application/octet-stream"
