"""Watch the host calls of one try of a step, to learn whether it is safe to repeat.

In tier 2, the node does that, because it also sees SQL and other libraries' requests. Everywhere
else, all calls pass through the SDK, and the node does not know which step makes them.

In tier 1, an async call runs its function again after each answer (`akshi_calls.awaited`), so one
call is seen several times. It returns the same object each time, which is how it is counted once.
"""

import hashlib
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from functools import cache, partial
from typing import Any

from akshi_values import Fault, Parts
from wit_world.imports import filesystem as _filesystem
from wit_world.imports import http_fetch as _http_fetch
from wit_world.imports import journal as _journal
from wit_world.imports import mcp as _mcp
from wit_world.imports import spend as _spend
from wit_world.imports import task as _task

from akshi._cleanup import _CLEAN_UP
from akshi._files import _READER
from akshi._host import _current_try, runtime
from akshi._http import _BLOBS, _JOURNALS

PASSING_CODES = ("unavailable", "unknown", "rate-limited")  # any other fault is a refusal
_STAGING_URLS = tuple(f"{_JOURNALS}/{path}" for path in ("append", "file-append", "record-update"))
_LOCAL_URLS = (f"{_JOURNALS}/", f"{_BLOBS}/", f"{_READER}/", _CLEAN_UP)
_HARMLESS = (
    *(_task.progress, _task.is_cancelled, _task.log, _task.now, _task.random, _task.wait),
    *(_task.get, _task.history, _task.write),
    *(_journal.read, _journal.search, _journal.find),
    *(_filesystem.list_files, _filesystem.read_file, _filesystem.read_piece),
)


class _Kind(Enum):
    HARMLESS = auto()
    STAGED = auto()  # a journal entry or a change of a record
    GET = auto()
    POST = auto()  # or any other request that may change something
    OTHER = auto()  # such as a subtask, a prompt or a payment


class TryCalls:
    """What one try has done.

    Attributes:
        attached: The files that it has added to the task's result.
        has_acted: A call other than a GET may have had an effect.
        has_changed: One of those is neither a subtask nor a prompt.
        has_missed: A request could not be sent, as when its connection was refused.
        is_refused: The node or a person has refused a call.
        not_after_ms: The time after which the node must refuse its irreversible calls, or 0.
        unknown: The refusals with the code "unknown", by their `id`.
    """

    def __init__(self) -> None:
        self.attached: Parts = []
        self.has_missed = False
        self.is_refused = False
        self.not_after_ms = 0
        self.unknown: dict[int, object] = {}
        self.has_acted = False
        self.has_changed = False
        self._has_lost_answer = False
        self._unanswered: set[tuple[object, ...]] = set()  # of the calls that may act
        self._staged: dict[int, str] = {}  # the results of such calls, by their `id`

    @property
    def is_in_doubt(self) -> bool:
        return self._has_lost_answer or bool(self._unanswered)

    @property
    def never_connected(self) -> bool:
        """Whether a request could not be sent, and no call may have had an effect."""
        return self.has_missed and not (self.has_acted or self.is_in_doubt)

    def staged_digests(self) -> list[str]:
        """Return the names by which the node knows the try's staged writes."""
        answers = self._staged.values()
        return [hashlib.sha256(answer.encode()).hexdigest()[:16] for answer in answers]

    @contextmanager
    def watching(self) -> Iterator[None]:
        _install()
        token = _current_try.set(self)
        try:
            yield
        finally:
            _current_try.reset(token)

    def make(self, call: Callable[..., str], function: object, *arguments: Any) -> str:
        """Make a host call through `call`, and note what it has done."""
        kind = _kind_of(function, arguments)
        may_act = kind in (_Kind.POST, _Kind.OTHER)
        if may_act:
            self._unanswered.add(arguments)
        try:
            answer = call(function, *arguments)
        except Fault as fault:
            self._unanswered.discard(arguments)
            self._note_fault(kind, fault)
            raise
        self._unanswered.discard(arguments)
        self.has_acted |= may_act
        self.has_changed |= kind is _Kind.POST or function in (_mcp.call_tool, _spend.charge)
        if kind is _Kind.STAGED:
            self._staged[id(answer)] = answer
        return answer

    def _note_fault(self, kind: _Kind, fault: Fault) -> None:
        self.is_refused |= fault.code not in PASSING_CODES
        if fault.code == "unavailable":
            self.has_missed |= kind in (_Kind.GET, _Kind.POST)
        elif fault.code == "unknown":
            refusal = getattr(fault.__cause__, "value", fault)
            self.unknown[id(refusal)] = refusal
            self._has_lost_answer |= kind in (_Kind.POST, _Kind.OTHER)
            self.has_changed |= kind is _Kind.POST


def _kind_of(function: object, arguments: tuple[Any, ...]) -> _Kind:
    if function is _journal.append:
        return _Kind.STAGED
    if function is not _http_fetch.fetch:
        return _Kind.HARMLESS if function in _HARMLESS else _Kind.OTHER
    request = json.loads(arguments[0])
    url = str(request.get("url"))
    if url in _STAGING_URLS:
        return _Kind.STAGED
    if url.startswith(_LOCAL_URLS):
        return _Kind.HARMLESS
    is_get = request.get("method", "GET") in ("GET", "HEAD") and "payment" not in request
    return _Kind.GET if is_get else _Kind.POST


@cache
def _install() -> None:
    """Wrap all host calls. Doing so at the first step keeps the cost away from other agents."""
    hooks: Any = runtime
    hooks.call = partial(_watched, runtime.call)


def _watched(call: Callable[..., str], function: object, *arguments: Any) -> str:
    calls = _current_try.get()
    return call(function, *arguments) if calls is None else calls.make(call, function, *arguments)
