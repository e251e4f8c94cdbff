"""Replace the `File` values of record updates with uploads."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

from akshi_mesh.client.files import OnProgress
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.client.uploads import description_of, is_file, uploaded
from akshi_mesh.features.records.operations import RecordUpdate


def files_written_back(update: RecordUpdate) -> list[str]:
    """Return the fields whose value is a file that was read from a record."""
    fields = update["fields"]
    return [name for name in fields if is_file(fields[name]) and fields[name].source is None]


def keep_own_files(update: RecordUpdate, shown: Mapping[str, Any]) -> None:
    """Spare the copy of each file that is written back to the field from which it was read.

    This compares places, not content, so that the retry of a copy sends the same request.
    """
    for name in files_written_back(update):
        file = update["fields"][name]
        own: Any = shown.get(name)
        # `dataclasses.asdict` drops the place.
        if is_file(own) and own == description_of(file) and file.place in {"", own.place}:
            if update["force"]:
                update["fields"][name] = own
            else:
                update["fields"][name] = dict(own)
                update["unchanged"] = sorted({name, *update.get("unchanged", ())})


@asynccontextmanager
async def files_uploaded(
    requests: RequestSender,
    journal: str,
    updates: Sequence[RecordUpdate],
    on_progress: OnProgress | None,
) -> AsyncIterator[None]:
    """Move the files of `updates` from `fields` to `files`, for the write in the block."""
    slots = [
        (update, name)
        for update in updates
        for name, value in update["fields"].items()
        if is_file(value)
    ]
    files = [update["fields"].pop(name) for update, name in slots]
    async with uploaded(requests, journal, files, on_progress) as sources:
        for (update, name), source in zip(slots, sources, strict=True):
            update["files"] = {**(update.get("files") or {}), name: source}
        yield
