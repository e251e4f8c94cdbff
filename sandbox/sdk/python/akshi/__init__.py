"""The Python SDK for writing agents.

An agent is a module with an `answer` function, which takes a `Task` and returns the result:

    import akshi

    def answer(task: akshi.Task) -> str:
        akshi.journal.append("seen", task.text)
        return "hello"

To build a standalone component with componentize-py, also add `WitWorld = akshi.agent(answer)`.

This module wraps every host function in docs/spec/agent-abi.md with Python types. If the node
refuses a call or the call fails, the function raises `Fault`; catch it, or let it fail the task.
Most functions that need a capability also have a `NAME_async` variant, for use with
`asyncio.gather`.
"""

import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, overload

from akshi_values import (
    Approval,
    BadInput,
    Cancelled,
    Charge,
    Document,
    Ended,
    Entry,
    Fault,
    File,
    GiveUp,
    Json,
    Message,
    NotApproved,
    Note,
    Parts,
    Piece,
    Rejected,
    Reply,
    Response,
    Rows,
    Section,
    StepFailed,
    Task,
    ToolAnswer,
    ToolCall,
    Value,
)

try:
    __import__("componentize_py_types")
except ModuleNotFoundError:  # ordinary Python, where only a test can provide the host
    __import__("akshi_testing")._install_modules()

# Each namespace has a module of its name. `_host` has what they share.
from akshi import _files, _http
from akshi._a2a import a2a
from akshi._agent import agent, typed
from akshi._approval import approval, approval_async
from akshi._database import database
from akshi._events import notify, receive, receive_async
from akshi._files import files
from akshi._filesystem import filesystem
from akshi._http import http
from akshi._inference import inference
from akshi._journal import Journal, journal
from akshi._mcp import mcp
from akshi._sleep import sleep, sleep_async
from akshi._spend import spend
from akshi._task import task

if TYPE_CHECKING:
    from akshi_assistant import Assistant, Tool, ToolSource, Unfinished
    from akshi_schema.record_operations import Add, Exclude, Include
    from akshi_schema.records import Record, ResultPage

    from akshi._records import RecordConflict, RecordFile, Records
    from akshi._step_tries import repeatable
    from akshi._steps import step, step_async

if sys.platform == "wasi" and "akshi_main" not in sys.modules:
    # A standalone component can only use the modules that were imported while it was built.
    import mimetypes  # noqa: F401

    import akshi_schema.convert  # noqa: F401

    from akshi import _records, _steps  # noqa: F401

__all__ = [
    "Add",
    "Approval",
    "Assistant",
    "BadInput",
    "Cancelled",
    "Charge",
    "Document",
    "Ended",
    "Entry",
    "Exclude",
    "Fault",
    "File",
    "GiveUp",
    "Include",
    "Journal",
    "Json",
    "Message",
    "NotApproved",
    "Note",
    "Parts",
    "Piece",
    "Record",
    "RecordConflict",
    "RecordFile",
    "Records",
    "Rejected",
    "Reply",
    "Response",
    "ResultPage",
    "Rows",
    "Section",
    "StepFailed",
    "Task",
    "Tool",
    "ToolAnswer",
    "ToolCall",
    "Unfinished",
    "Value",
    "a2a",
    "agent",
    "agents",
    "approval",
    "approval_async",
    "database",
    "files",
    "filesystem",
    "granted_tools",
    "http",
    "inference",
    "journal",
    "mcp",
    "notify",
    "receive",
    "receive_async",
    "records",
    "repeatable",
    "sleep",
    "sleep_async",
    "spend",
    "step",
    "step_async",
    "task",
    "typed",
]
# For `akshi_assistant` and `akshi_testing`.
_READER = _files._READER
_ask_reader = _files._ask_reader
_loaded = _files._loaded
_stored_file = _files._stored_file
_written = _files._written
_fetch = _http._fetch


def _together[ResultT](jobs: Sequence[Callable[[], ResultT]]) -> list[ResultT]:
    """Run `jobs` in order. The node's Python runtime replaces this with a concurrent version."""
    return [job() for job in jobs]


@overload
def records(name: str, cls: None = None) -> Records[Json]: ...
@overload
def records[ResultT](
    name: str, cls: type[ResultT], *, store_validated: bool | None = None
) -> Records[ResultT]: ...
def records(name: str, cls: Any = None, *, store_validated: bool | None = None) -> Any:
    """Return the records of a journal, as dicts or instances of `cls`. Needs `journal:NAME`.

    An update stores what the class's validators return, unless `store_validated` is false. True
    promises that all records were stored that way, so that the node can query the fields that have
    validators.
    """
    from akshi._records import Records

    return Records(name, cls, store_validated=store_validated)


def agents(target: str, about: str = "") -> "Tool":  # noqa: UP037 - for `inspect.signature`
    """Wrap the agent at `target` as an `Assistant` tool. `about` describes it to the model."""
    import akshi_assistant

    return akshi_assistant.agent_tool(target, about)


def granted_tools() -> "ToolSource":  # noqa: UP037 - for `inspect.signature`
    """Return `Assistant` tools for what the agent was granted, like the built-in assistant's.

    Each run gets only the tools that the task's sender may use too.
    """
    import akshi_assistant
    from akshi_assistant.tools.grants import Grants

    return akshi_assistant.ToolSource(lambda: Grants.of_task().tools())


if not TYPE_CHECKING:  # mypy would accept any misspelled name in this module

    def __getattr__(name: str) -> Any:
        """Import the names for assistants, records and steps on first use.

        Importing them eagerly would take about a seventh of a short task's running time.
        """
        if name == "repeatable":
            from akshi._step_tries import repeatable

            return repeatable
        if name in {"step", "step_async"}:
            from akshi import _steps

            return getattr(_steps, name)
        if name in {"Add", "Exclude", "Include"}:
            from akshi_schema import record_operations

            return getattr(record_operations, name)
        if name in {"Record", "RecordConflict", "RecordFile", "Records", "ResultPage"}:
            from akshi import _records

            return getattr(_records, name)
        if name not in {"Assistant", "Tool", "Unfinished"}:
            raise AttributeError(f"module 'akshi' has no attribute {name!r}")
        import akshi_assistant

        return getattr(akshi_assistant, name)
