"""The records and files of the mock host, which follow the node's rules in `sync/records/`."""

import hashlib
import json
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from akshi_mesh.authoring.mock_entry import MockEntry
from sandbox.capabilities import records as calls
from sandbox.capabilities.base import HostCall
from sandbox.capabilities.blobs import CALL_BYTES_MAX
from sandbox.capabilities.journal import AppendEntry
from sandbox.capabilities.named_journals import response
from sandbox.capabilities.records import Json
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sync.errors import RecordRefused
from sync.journal.content import FILES_MARK, PATCH_MARK, EntryFile, text_with_files
from sync.records.answers import ShownRecord, UnknownFields, count_in, find_in, sum_in
from sync.records.changes import check_id
from sync.records.conditions import Query
from sync.records.group_pages import GroupPaging
from sync.records.index import PatchPage, RecordRow, Steps, finish
from sync.records.info import record_info
from sync.records.lists import check_syntax, list_query, listed_place
from sync.records.merge import PlacedPatch
from sync.records.staged import (
    STAGED,
    TaskIndex,
    conflict_info,
    patch_info,
    staged_patch,
    write_info,
    write_request,
)
from sync.records.writing import plan_writes


class _MockIndex(TaskIndex):
    """Merges a list of entries on each use, instead of keeping tables."""

    def __init__(self, entries: Sequence[MockEntry]) -> None:
        self.by_record: dict[str, list[MockEntry]] = {}
        for entry in entries:
            if entry.extras.get("record"):
                self.by_record.setdefault(entry.tag, []).append(entry)

    def row(self, record_id: str) -> RecordRow:  # noqa: ARG002 - override
        return RecordRow(merged=1)

    def _state(self, row: RecordRow) -> None:
        """Return None, so that `merged` reads the `page`."""

    def refresh(self, record_ids: Sequence[str] = ()) -> Steps[None]:  # noqa: ARG002 - override
        yield from ()

    follow = refresh

    def note_rank(self, record_id: str, rank: int) -> None:
        """Do nothing, because the mock host erases no patches."""

    def page(self, record_id: str, after: int = 0) -> PatchPage:
        patches = [
            _placed(entry) for entry in self.by_record.get(record_id, ()) if entry.is_committed
        ]
        return PatchPage(patches, 0, after, has_more=False)

    def staged(self, record_id: str) -> list[PlacedPatch]:
        return [
            _placed(entry) for entry in self.by_record.get(record_id, ()) if not entry.is_committed
        ]


@dataclass(eq=False, repr=False)
class MockRecords:
    """Answers the calls in `sandbox/capabilities/records.py`."""

    entries_of: Callable[[str], Sequence[MockEntry]]
    stage: Callable[[str, AppendEntry, str], MockEntry]  # takes a journal, an entry and a mark
    _uploads: dict[str, bytearray] = field(default_factory=dict)
    _contents: dict[str, bytes] = field(default_factory=dict)  # by hash
    _clock_ms: int = 0  # the later of two concurrent writes wins

    def answer(self, call: Any) -> str:
        if isinstance(call, calls.WriteFilePiece):
            name = call.upload or str(len(self._uploads))
            self._uploads.setdefault(name, bytearray()).extend(call.data)
            return response(name)
        if isinstance(call, calls.ReadFilePiece):
            content = self._contents[self._file(call.journal, call.place, call.index)["sha256"]]
            return calls.piece_response(content[call.offset : call.offset + CALL_BYTES_MAX])
        try:
            return response(json.dumps(self._result(call, call.journal, call.options)))
        except RecordRefused as refusal:
            return response(json.dumps(conflict_info(refusal)))

    def _result(self, call: HostCall, journal: str, options: Json) -> Json:
        index = _MockIndex(self.entries_of(journal))
        match call:
            case calls.OpenEntryFile():
                return self._file(journal, **options)
            case calls.AppendFiles():
                text = text_with_files(options["text"], list(map(self._describe, options["files"])))
                return {"id": self.stage(journal, AppendEntry(options["tag"], text), FILES_MARK).id}
            case calls.UpdateRecords():
                return self._update(journal, index, options["updates"])
            case calls.ListRecords():
                return self._list(call, index)
            case calls.QueryRecords():
                return self._query(call, index)
            case calls.ListPatches():
                entries = index.by_record.get(check_id(options["id"]), ())
                if options["undone"]:  # a mock host is in no tree
                    entries = ()
                patches = [
                    patch_info(_placed(entry), entry.author, entry.at_ms) for entry in entries
                ]
                return {"patches": patches, "after": None}
        return {"record": self._get(journal, index, check_id(options["id"]), options["version"])}

    def _get(
        self, journal: str, index: _MockIndex, record_id: str, version: str | None = None
    ) -> Json | None:
        def signer(log: str, seq: int) -> tuple[str, str, int]:
            (entry,) = (
                entry for entry in index.by_record[record_id] if entry.place == f"{log}:{seq}"
            )
            return entry.author, entry.author, entry.at_ms

        record = (
            index.merged(record_id) if version is None else finish(index.shown(record_id, version))
        )
        return record_info(journal, record_id, record, signer) if record.is_visible else None

    def _list(self, call: calls.ListRecords, index: _MockIndex) -> Json:
        query = list_query(call.journal, **call.query)
        unknown = UnknownFields(query)
        infos = {info["id"]: info for info in self._visible(call.journal, index)}
        found = [
            (place.key.hex(), infos[record.id])
            for record in unknown.watch(map(ShownRecord.of, infos.values()))
            if (place := listed_place(query, infos[record.id], record.id))
        ]
        check_syntax(query, unknown.found(), is_empty=not found)
        return {"records": found, "after": None, "is_staged": False}

    def _query(self, call: calls.QueryRecords, index: _MockIndex) -> Json:
        options = call.options
        query = Query.of(call.journal, **call.query)
        infos = self._visible(call.journal, index)
        if isinstance(call, calls.SumRecords):
            paging = GroupPaging(**call.paging)
            answer = sum_in(infos, query, options["field"], options["by"], paging)
        elif isinstance(call, calls.CountRecords):
            answer = count_in(infos, query, options["by"], GroupPaging(**call.paging))
        else:
            answer = find_in(infos, query, limit=options["limit"], after=options["after"])
        if "count" in answer:
            answer["matches"] = answer["count"]
        for note in answer["notes"]:  # a node writes these to the agent's log
            sys.stderr.write(f"warning: {'; '.join(filter(None, note.values()))}\n")
        return {key: value for key, value in answer.items() if key not in ("notes", "position")}

    def _visible(self, journal: str, index: _MockIndex) -> Iterator[Json]:
        return filter(None, (self._get(journal, index, record_id) for record_id in index.by_record))

    def _update(self, journal: str, index: _MockIndex, updates: list[Json]) -> Json:
        if not index.by_record and any(entry.is_committed for entry in self.entries_of(journal)):
            why = f"{journal!r} has plain entries; keep records in a journal of their own"
            raise ActFailed(FaultCode.NOT_ALLOWED, why)
        self._clock_ms += 1_000
        requests = [write_request(update, self._describe) for update in updates]
        planned = finish(plan_writes(index, requests, now_ms=self._clock_ms, own_log=STAGED))
        for write in planned:
            for patch in write.patches:
                write.record.add(
                    _placed(self.stage(journal, AppendEntry(write.id, str(patch)), PATCH_MARK))
                )
        return {"writes": [write_info(journal, write) for write in planned]}

    def _describe(self, source: Json) -> EntryFile:
        if source["upload"] not in self._uploads:
            raise MalformedInput(f"this task has finished no upload {source['upload']!r}")
        content = bytes(self._uploads[source["upload"]])
        sha256 = hashlib.sha256(content).hexdigest()
        self._contents[sha256] = content
        return EntryFile(source["name"], source["media_type"], len(content), sha256)

    def _file(self, journal: str, place: str, index: int) -> Json:
        for entry in self.entries_of(journal):
            files: list[Json] = entry.extras.get("files", [])
            if entry.place == place and index in range(len(files)):
                return files[index]
        raise MalformedInput(f"journal {journal!r} has no file {index} in entry {place}")


def _placed(entry: MockEntry) -> PlacedPatch:
    log, _, seq = entry.place.partition(":")
    return staged_patch(b"", entry.text)._replace(log=log, seq=int(seq))
