"""The host functions for a journal's records and files. Spec: docs/spec/agent-abi.md.

A file moves in pieces, which are neither rate-limited nor stored for replay. The rules apply once
for each file instead, to the call that opens or attaches it.
"""

import base64
import json
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, Self

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities import journal as own
from sandbox.capabilities.base import (
    Allow,
    CallContext,
    Deny,
    Effect,
    HostCall,
    NodeState,
    no_flow,
    require_between_one_and,
    require_port,
)
from sandbox.capabilities.blobs import CALL_MS
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.capabilities.labels import journal_store, labels_of
from sandbox.capabilities.named_journals import (
    ORIGIN,
    JournalCall,
    JournalRead,
    JournalWrite,
    read_body,
    read_fields,
    response,
)
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput
from sandbox.formats import guest_json, json_cbor
from sandbox.formats.record_updates import empty_update
from sandbox.rules.labels import Flow, Label
from sandbox.rules.permissions import Use, refusal

if TYPE_CHECKING:
    from sandbox.ports import Ports, TaskRun

PATCHES_MAX: Final = 256  # per call, because they are staged in one step of the event loop
_UPLOAD: Final = re.compile(r"(PUT|POST) /file-write/([\w.-]{1,64})/([0-9]{0,9})")
Json = dict[str, Any]


class RecordPort(Protocol):
    """The node's records and files. Every method may raise `PortRefused`."""

    async def read(self, context: CallContext, call: RecordRead) -> Json:
        """Return the result of a read, which includes the task's staged patches."""

    async def plan(self, context: CallContext, call: PlannedCall) -> None:
        """Fill `call.plan`, which is valid until the next checkpoint."""

    def stage(self, call: PlannedCall) -> Json:
        """Stage the planned entries in the open transaction, and return the call's result."""

    async def read_piece(self, context: CallContext, call: ReadFilePiece) -> bytes: ...

    async def write_piece(self, context: CallContext, call: WriteFilePiece, upload: str) -> None:
        """Add to an upload. Its failure is only reported by `plan`, so that replay cannot fail."""


def _port(context: CallContext) -> RecordPort:
    return require_port(context.ports.records, "this node has no records")()


@dataclass(frozen=True, slots=True)
class RecordRead(JournalRead):
    """Base class of the reads. `defaults` has the keys of their `options`."""

    name = "journal.read-records"
    past_tense = "read records"
    defaults: ClassVar[Json]

    options: Json

    @classmethod
    def read(cls, request: object) -> Self:
        return cls(*read_body(request, **cls.defaults))

    async def entries(self, context: CallContext) -> str:
        reading = context.waited(_port(context).read(context, self))
        return json.dumps(await context.wait_with_clock_paused(reading), ensure_ascii=False)


class GetRecord(RecordRead):
    defaults: ClassVar[Json] = {"id": "", "version": None}


def _without(
    keys: tuple[str, ...], argument: bytes | memoryview, objects_in: Callable[[Any], list[Json]]
) -> bytes | memoryview:
    """Return an encoded request without `keys` in the objects that `objects_in` selects."""
    if len(argument) > JournalCall.json_bytes_max:
        return argument
    data = bytes(argument)
    if any(f'"{key}"'.encode() in data for key in keys):
        with suppress(MalformedInput, LookupError, TypeError):  # `read` refuses such a request
            request = json_cbor.loads(data)
            body = read_fetch(request).body.decode(errors="replace")
            fields = guest_json.read(body, chars_max=JournalCall.json_bytes_max)
            for found in objects_in(fields):
                for key in keys:
                    if key in found:
                        del found[key]
            return json_cbor.dumps(request | {"body": json.dumps(fields)})
    return argument


class ListRecords(RecordRead):
    """Return a page of records. `ignored` names the fields of `where` that the SDK compares itself.

    The SDK of release 0.10 left those to the node. Today's sends the same `where`, and replay
    disregards `ignored`, so that a task which that release left unfinished repeats its call.
    Replay also disregards the default of the sorted field, which release 0.11 did not send.
    """

    defaults: ClassVar[Json] = {
        "where": {},
        "order_by": "",
        "conflicts": False,
        "after": "",
        "defaults": {},
        "nullable": [],
    }

    @property
    def query(self) -> Json:
        """The options that select and sort the records."""
        return {name: value for name, value in self.options.items() if name != "after"}

    @classmethod
    def read(cls, request: object) -> Self:
        journal, fields = read_body(request, **cls.defaults, ignored=[])
        ignored = set(map(str, fields.pop("ignored")))
        where = {name: value for name, value in fields["where"].items() if name not in ignored}
        return cls(journal, fields | {"where": where})

    @classmethod
    def compared_part(cls, argument: bytes | memoryview) -> bytes | memoryview:
        return _without(("ignored", "defaults", "nullable"), argument, lambda fields: [fields])


class QueryRecords(RecordRead):
    """Base class of the queries. The port checks what their lists and objects contain."""

    defaults: ClassVar[Json] = {"conditions": [], "defaults": {}, "nullable": []}

    @property
    def query(self) -> Json:
        """The options that select and sort the records."""
        names = self.options.keys() & {*QueryRecords.defaults, "order_by"}
        return {name: self.options[name] for name in names}


class FindRecords(QueryRecords):
    defaults: ClassVar[Json] = QueryRecords.defaults | {"order_by": "", "limit": 50, "after": None}


class CountRecords(QueryRecords):
    """Replay disregards `limit`, which the SDK of release 0.12 did not send. 0 means no pages."""

    defaults: ClassVar[Json] = QueryRecords.defaults | {
        "by": [],
        "min_count": 1,
        "limit": 0,
        "after": None,
    }

    @property
    def paging(self) -> Json:
        """The options that select the groups."""
        paging = {name: self.options[name] for name in ("min_count", "after")}
        return paging | {"limit": self.options["limit"] or None}

    @classmethod
    def compared_part(cls, argument: bytes | memoryview) -> bytes | memoryview:
        return _without(("limit",), argument, lambda fields: [fields])


class SumRecords(CountRecords):
    defaults: ClassVar[Json] = CountRecords.defaults | {"field": ""}


class ListPatches(RecordRead):
    """Return a page of a record's patches, or with `undone`, of those that no longer count."""

    defaults: ClassVar[Json] = {"id": "", "after": "", "undone": False}


class OpenEntryFile(RecordRead):
    """Describe a file, and let the task read its pieces."""

    name = "journal.open-file"
    past_tense = "opened a file in a journal"
    defaults: ClassVar[Json] = {"place": "", "index": 0}

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        source = Label.unknown(f"journal:{self.journal}")
        return Flow(source, reads=journal_store(agent.name, self.journal))

    def answered(self, context: CallContext, answer: str) -> None:  # noqa: ARG002 - override
        context.opened_files.add((self.journal, self.options["place"], self.options["index"]))


@dataclass(slots=True)
class StagingPlan:
    """What a call will stage. `shown` is for an approval, and `stage` is for the port."""

    shown: tuple[str, ...] = ()
    stage: Callable[[], Json] = dict


@dataclass(frozen=True, slots=True)
class PlannedCall(JournalWrite):
    """Base class of the writes that have slow work to do before their transaction."""

    is_planned = True

    options: Json
    plan: StagingPlan = field(default_factory=StagingPlan, compare=False)

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        return (self.journal, *self.plan.shown)

    async def prepare(self, context: CallContext) -> None:
        # `is_kept` would scan only after an approval request showed the text.
        secrets = context.ports.secrets
        text = "\n".join(_texts_in(self.options)).encode()
        if secrets and (found := await secrets.leaks(context.task.agent, text, are_sent=False)):
            raise ActFailed(FaultCode.NOT_ALLOWED, f"the request contains the secret {found}")
        await context.wait_with_clock_paused(context.waited(_port(context).plan(context, self)))

    def stage(self, context: CallContext) -> str:
        return json.dumps(_port(context).stage(self))


class UpdateRecords(PlannedCall):
    """Stage the patches of several updates or deletes, all or none."""

    name = "journal.update-records"
    past_tense = "changed records"

    @classmethod
    def read(cls, request: object) -> Self:
        journal, fields = read_body(request, updates=[])
        updates = list(map(_read_update, fields["updates"]))
        count = sum(1 + len(update["files"]) for update in updates)
        require_between_one_and("a number of updates and files", count, PATCHES_MAX)
        if len({update["id"] for update in updates}) < len(updates):
            raise MalformedInput("a call can update each record only once")
        return cls(journal, {"updates": updates})

    @classmethod
    def compared_part(cls, argument: bytes | memoryview) -> bytes | memoryview:
        """Leave out what a class adds, since a native agent's `uuid4` differs in each attempt."""
        return _without(("initial", "derived"), argument, lambda fields: fields["updates"])

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        write = super().flow(agent, context)
        source = labels_of(context).of_entries(self.journal)
        return Flow(source, exit=write.exit, reads=write.writes, writes=write.writes)

    def problem(self, task: TaskRun, agent: AgentSpec, ports: Ports) -> Fault | None:  # noqa: ARG002 - override
        return own.read_refusal(agent, self.journal, ports)


class AppendFiles(PlannedCall):
    """Stage an entry with files."""

    name = "journal.append-files"
    past_tense = "wrote files into a journal"

    @classmethod
    def read(cls, request: object) -> Self:
        journal, fields = read_body(request, tag="", text="", files=[])
        own.AppendEntry.read(fields["tag"], fields["text"])
        return cls(journal, fields | {"files": list(map(_read_source, fields["files"]))})


def _read_update(given: object) -> Json:
    update = read_fields(given, **empty_update(), files={}, delete=False)
    if not all(isinstance(name, str) for name in update["unchanged"] + update["cleared"]):
        raise MalformedInput("unchanged and cleared must list the names of fields")
    return update | {"files": {name: _read_source(file) for name, file in update["files"].items()}}


def _read_source(given: object) -> Json:
    return read_fields(given, upload="", name="file", media_type="application/octet-stream")


def _texts_in(value: object) -> list[str]:
    items = [*value, *value.values()] if isinstance(value, dict) else value
    if isinstance(items, list):
        return [text for item in items for text in _texts_in(item)]
    return [str(value)]


class _PieceCall(JournalCall):
    """Has no capability, and so no rate limit or approval, but needs both grants of the journal."""

    name = "journal.file-piece"
    capability = None
    effect = Effect.STAGED
    flow = no_flow

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:
        found = super().decide(agent, state)
        if isinstance(found, Deny):
            return found
        refused = refusal(state.permissions, Use(Capability.JOURNAL, found.target), agent)
        return Deny(*refused) if refused else found


@dataclass(frozen=True, slots=True)
class ReadFilePiece(_PieceCall):
    """Return `CALL_BYTES_MAX` bytes of a file that the task has opened."""

    place: str
    index: int
    offset: int

    @classmethod
    def read(cls, request: object) -> Self:
        journal, fields = read_body(request, place="", index=0, offset=0)
        if fields["offset"] < 0:
            raise MalformedInput("offset must not be negative")
        return cls(journal, **fields)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        if (self.journal, self.place, self.index) not in context.opened_files:
            raise ActFailed(FaultCode.NOT_ALLOWED, "this task has not opened the file")
        context.charge(CALL_MS)
        return piece_response(await context.waited(_port(context).read_piece(context, self)))


@dataclass(frozen=True, slots=True)
class WriteFilePiece(_PieceCall):
    """Start or continue an upload. Its name is the number of its first call, which replay keeps."""

    action = "append"

    upload: str
    data: bytes
    is_last: bool

    @classmethod
    def read(cls, request: object) -> Self:
        fetch = read_fetch(request)
        found = _UPLOAD.fullmatch(f"{fetch.method} {fetch.url.path}")
        if found is None:
            raise MalformedInput("expected PUT or POST to /file-write/JOURNAL/UPLOAD")
        return cls(found[2], found[3], fetch.body, is_last=found[1] == "POST")

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        context.charge(CALL_MS)
        upload = self.upload or str(context.number)
        writing = context.waited(_port(context).write_piece(context, self, upload))
        await context.wait_with_clock_paused(writing)
        return response(upload)


def piece_response(data: bytes) -> str:
    body = base64.b64encode(data).decode()
    return f'{{"status":200,"headers":{{}},"url":"{ORIGIN.decode()}","body_base64":"{body}"}}'


FUNCTIONS: Final[dict[bytes, type[HostCall]]] = {
    ORIGIN + b"record-get": GetRecord,
    ORIGIN + b"record-list": ListRecords,
    ORIGIN + b"record-find": FindRecords,
    ORIGIN + b"record-count": CountRecords,
    ORIGIN + b"record-sum": SumRecords,
    ORIGIN + b"record-history": ListPatches,
    ORIGIN + b"record-update": UpdateRecords,
    ORIGIN + b"file-append": AppendFiles,
    ORIGIN + b"file-open": OpenEntryFile,
    ORIGIN + b"file-read": ReadFilePiece,
    ORIGIN + b"file-write": WriteFilePiece,
}
