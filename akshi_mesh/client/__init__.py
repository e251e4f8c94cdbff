"""Control a node from Python: send tasks to agents, use journals and call any API operation.

    async with akshi_mesh.client.connect() as node:  # with trio or asyncio
        answer = await node.ask("self/reader", "hello")

    with akshi_mesh.client.connect() as node:  # without an event loop
        answer = node.ask("self/reader", "hello")
        for text in node.stream("self/reader", "and then?", context_id="story", on_question=input):
            print(text, end="")

`connect()` finds the current user's local node. `connect(URL, token=TOKEN)` connects to a remote
node's `[clients]` listener, with a token from `akshi-node client add`.

Operations are the typed functions in each feature's `operations.py`:

    from akshi_mesh.features.journal import operations as journal

    page = await node.call(journal.search, "notes", "train")
"""

# To read the source, start with `asynchronous.py`. `blocking.py` and the generated files run the
# same coroutines by blocking the thread. The logic is in `tasks.py`, `handles.py`, `fan_out.py`,
# `journals.py`, `records.py` and `batch/`, which all reach the node through `requests.py`.

from importlib import import_module
from typing import TYPE_CHECKING

from akshi_mesh.installation.distributions import refuse_mixed_versions

# A full package before 0.10 replaces the check in akshi_mesh/__init__.py, but not this folder.
refuse_mixed_versions()

from akshi_mesh.api.connection import NoNode, Place
from akshi_mesh.api.errors import (
    BadRequest,
    BadToken,
    ControlError,
    Damaged,
    Denied,
    FileNotAvailable,
    NotFound,
    PeerSilent,
    PositionLost,
    RecordConflict,
    Unavailable,
)
from akshi_mesh.api.operation import Event, Operation
from akshi_mesh.client.asynchronous import AsyncClient
from akshi_mesh.client.batch.api import BatchStopped, MapOptions, MapProgress, MapResult
from akshi_mesh.client.blocking import Client
from akshi_mesh.client.connection import Connecting, connect
from akshi_mesh.client.errors import (
    InputRequired,
    InvalidInput,
    InvalidRecord,
    InvalidResult,
    NodeBug,
    NotCompleted,
    OutcomeUnknown,
    PartlyWritten,
    Rejected,
    TaskTimeout,
)
from akshi_mesh.client.files import Files, OnProgress, ResultFile, TransferProgress
from akshi_mesh.client.handles import AsyncTaskHandle, TaskHandle
from akshi_mesh.client.journals import EntryStream, OnRemoved
from akshi_mesh.client.parts import parts_of
from akshi_mesh.client.streams import EventStream
from akshi_mesh.client.tasks import MessageOptions, OnQuestion, RequestOptions, TaskProgress
from akshi_mesh.errors import CommandFailed, Error, OperatorError, Refused, Unreachable, UsageError
from sync.tasks.states import TaskState

if TYPE_CHECKING:
    from akshi_schema.record_operations import Add, Exclude, FieldOperation, Include, MemberChange
    from akshi_schema.records import (
        ConflictValue,
        Record,
        RecordList,
        RecordPatch,
        RecordWrite,
        ResultPage,
    )

    from akshi_mesh.client.downloads import AsyncFileDownload, FileDownload
    from akshi_mesh.client.record_streams import ChangeStream, RecordChange
    from akshi_mesh.client.records import AsyncRecords, Records
    from akshi_mesh.client.uploads import File
    from akshi_mesh.features.journal.operations import (
        AppendedEntry,
        EntryInfo,
        ErasedEntry,
        ErasurePeer,
        ErasureReport,
        ErasureState,
        FeedEntry,
        FileInfo,
        Note,
    )
    from akshi_mesh.features.records.operations import BatchErasure, KeepingPeer, RecordErasure
    from akshi_mesh.features.task.operations import TaskInfo, TaskQuestion, TimelineEntry
    from akshi_mesh.process.home import Home as Home  # not in `__all__`, as it fails on Windows
else:

    def __getattr__(name: str) -> object:
        """Import these types on first use, because every command loads this package."""
        if name in __all__ or name == "Home":
            for path in (
                ".features.task.operations",
                ".features.journal.operations",
                ".features.records.operations",
                ".client.uploads",
                ".client.downloads",
                ".client.records",
                "sandbox.sdk.python.akshi_schema.records",
                "sandbox.sdk.python.akshi_schema.record_operations",
                ".process.home",
            ):
                if found := getattr(import_module(path, "akshi_mesh"), name, None):
                    return found
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__all__ = (
    "Add",
    "AppendedEntry",
    "AsyncClient",
    "AsyncFileDownload",
    "AsyncRecords",
    "AsyncTaskHandle",
    "BadRequest",
    "BadToken",
    "BatchErasure",
    "BatchStopped",
    "ChangeStream",
    "Client",
    "CommandFailed",
    "ConflictValue",
    "Connecting",
    "ControlError",
    "Damaged",
    "Denied",
    "EntryInfo",
    "EntryStream",
    "ErasedEntry",
    "ErasurePeer",
    "ErasureReport",
    "ErasureState",
    "Error",
    "Event",
    "EventStream",
    "Exclude",
    "FeedEntry",
    "FieldOperation",
    "File",
    "FileDownload",
    "FileInfo",
    "FileNotAvailable",
    "Files",
    "Include",
    "InputRequired",
    "InvalidInput",
    "InvalidRecord",
    "InvalidResult",
    "KeepingPeer",
    "MapOptions",
    "MapProgress",
    "MapResult",
    "MemberChange",
    "MessageOptions",
    "NoNode",
    "NodeBug",
    "NotCompleted",
    "NotFound",
    "Note",
    "OnProgress",
    "OnQuestion",
    "OnRemoved",
    "Operation",
    "OperatorError",
    "OutcomeUnknown",
    "PartlyWritten",
    "PeerSilent",
    "Place",
    "PositionLost",
    "Record",
    "RecordChange",
    "RecordConflict",
    "RecordErasure",
    "RecordList",
    "RecordPatch",
    "RecordWrite",
    "Records",
    "Refused",
    "Rejected",
    "RequestOptions",
    "ResultFile",
    "ResultPage",
    "TaskHandle",
    "TaskInfo",
    "TaskProgress",
    "TaskQuestion",
    "TaskState",
    "TaskTimeout",
    "TimelineEntry",
    "TransferProgress",
    "Unavailable",
    "Unreachable",
    "UsageError",
    "connect",
    "parts_of",
)
