"""The mock host, which answers an agent's calls, and runs its task again after each wait."""

import base64
import json
import secrets
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from akshi_testing._abi import (
    SILENT,
    Err,
    Failed,
    Refusal,
    _Silent,
    message_of,
    response_of,
    text_of,
    url_of,
)
from akshi_testing._cancellation import CLEAN_UP, MockCancellation
from akshi_testing._clock import Clock
from akshi_testing._events import AWAIT_EVENT, EVENT_URLS, MockEvents
from akshi_testing._files import BLOBS, READ_PART, read_text, transfer_blob
from akshi_testing._loading import import_sdk
from akshi_testing._replay import STEP, Parked, ReplayLog, StepLog

if TYPE_CHECKING:
    from akshi_values import Approval

type Decision = bool | Approval | _Silent
type Approves = Decision | Callable[[str, Any], Decision]

# `Assistant` asks the node about the conversation. The mock host knows nothing, and does not bother
# the test's `http-fetch.fetch` handler with these calls.
_ABOUT_CONVERSATION = (
    "http://assistant.akshi.internal/load-conversation",
    "http://assistant.akshi.internal/message-times",
)
_JOURNALS = "http://journal.akshi.internal/"
_TASK = "http://task.akshi.internal/"
_DECIDE = _TASK + "decide"
_DEFAULTS = _TASK + "defaults/"
_FORGET_TRIES = _TASK + "forget-tries"
_STEPS = tuple(_TASK + path for path in ("begin-step", "end-step", "save-order", "read-order"))
_LONG_WAIT_MS = 5_000  # a node does not park a task for a shorter sleep
_REST_S = 0.05  # without a call, after which a task's threads are taken to be waiting
_BUSY_S = 1.0  # or this long, if one of the task's threads seems to be running


class Host:
    """The mock host.

    Attributes:
        handlers: The handler for each host function, by name.
        calls: The recorded calls, as `(name, arguments)` tuples.
        questions: The questions that the agent asked during the last task.
        written: The text that the agent streamed during the last task.
        decisions: The `(summary, data)` of each `akshi.approval` during the last task.
        progress: The texts of `akshi.task.progress` during the last task.
        notified: The `(key, data)` of each `akshi.notify` during the last task.
    """

    def __init__(self) -> None:
        self.handlers: Mapping[str, Callable[..., str]] = {}
        self.calls: list[tuple[str, tuple[object, ...]]] = []
        self._stored: set[str] = set()  # the interfaces that `_storage` serves
        self._storage: Any = None
        self._blobs: list[bytearray] | None = None  # only during `request`, or `ask` with files
        self._approves: Approves | None = None
        self._events = MockEvents(self._elapse, lambda: self._clock.now_ms())  # noqa: PLW0108 - `host` replaces the clock
        self._log: ReplayLog | None = None  # only while a task runs
        self._steps = StepLog()
        self._clock = Clock()
        self._cancels_at: int | str | None = None
        self._cancellation = MockCancellation(None)
        self._task_thread = 0  # the thread that has called the agent
        self._thread_count = 0  # before that call
        self._rolled_back: list[tuple[str, tuple[object, ...]]] = []  # if this run is parked
        self.begin()

    def append(
        self,
        journal: str,
        tag: str,
        text: str,
        *,
        author: str = "did:key:zTest",
        at_ms: int | None = None,
    ) -> str:
        """Add an entry to a named journal as another node would, and return its ID."""
        return str(self._journals().append(journal, tag, text, author, at_ms))

    def as_peer(self, author: str = "did:key:zTest", *, offline: bool = False) -> Any:
        """Return a context manager in which the test's `akshi` calls write as another node.

        A consumer gets these entries. An `offline` node sees only its own, which causes conflicts.
        """
        return self._journals().as_peer(author, is_offline=offline)

    def _journals(self) -> Any:
        if "journal" not in self._stored:
            raise RuntimeError("this host has no journals; call akshi_testing.host(journal=True)")
        return self._storage

    def begin(self, history: Sequence[str] = (), replies: Sequence[str | None] = ()) -> None:
        """Reset the conversation state for a new task."""
        self.questions: list[str] = []
        self.written = ""
        self.decisions: list[tuple[str, Any]] = []
        self.progress: list[str] = []
        self.notified = self._events.begin_task()
        self._history = [message_of(text, is_user=not at % 2) for at, text in enumerate(history)]
        self._replies = list(replies)

    def call(self, name: str, arguments: tuple[object, ...]) -> str:
        """Dispatch a host call to its handler, or to the mock host's own."""
        try:
            return self._dispatch(name, arguments)
        except Refusal as refusal:
            raise Err(refusal) from refusal

    def _dispatch(self, name: str, arguments: tuple[object, ...]) -> str:
        log = self._log
        url = url_of(arguments[0]) if name == "http-fetch.fetch" else ""
        if log is not None:
            log.raise_if_parked()
        if self._steps.current is not None or name.startswith("database."):
            self._cancellation.note_call(name, arguments, url)
        if url in _ABOUT_CONVERSATION:
            return response_of(body="null")
        if self._blobs is not None and url.startswith(BLOBS):
            request = json.loads(str(arguments[0]))
            return self._steps.stage(partial(transfer_blob, self._blobs, request))
        if self._blobs is not None and url == READ_PART:
            return read_text(self._blobs, json.loads(_body_of(arguments[0])))
        if url.startswith(_DEFAULTS):  # a later run gets the body that the first one sent
            echo = partial(json.dumps, _body_of(arguments[0]))
            return log.answer(("akshi.defaults", (url,)), echo) if log else echo()
        if log is not None and url in _STEPS:
            return self._record_step(log, url.removeprefix(_TASK), _body_of(arguments[0]))
        if log is not None and url == CLEAN_UP:
            verdict = partial(self._cancellation.verdict, _body_of(arguments[0]))
            return log.answer((name, arguments), verdict)
        if url == _FORGET_TRIES:
            if log is not None and self._steps.forget(_body_of(arguments[0]).split()[1:]):
                self._park(log)  # which rolls those writes back
            return "null"
        is_journal = url.startswith(_JOURNALS) and "journal" in self._stored
        if is_journal or (name not in self.handlers and name.partition(".")[0] in self._stored):
            # A run's writes are rolled back after a wait, so the next run makes them again.
            self.calls.append((name, arguments))
            if self._steps.current is None:
                self._rolled_back.append(self.calls[-1])
            return str(self._steps.stage(partial(self._storage.call, name, arguments)))
        perform = partial(self._perform, name, arguments, url)
        if log is None or (url != _DECIDE and self._steps.current is not None):
            return perform()
        is_wait = _is_wait(name, arguments, url)

        def perform_new() -> str:
            self._refuse_if_cancelled(name, arguments, url, is_wait=is_wait)
            return self._wait(log, perform) if is_wait else perform()

        try:
            return log.answer((name, arguments), perform_new)
        finally:
            if is_wait:
                log.raise_if_parked()

    def _refuse_if_cancelled(
        self, name: str, arguments: tuple[Any, ...], url: str = "", *, is_wait: bool = False
    ) -> str:
        if self._steps.current is None:
            self._cancellation.check(name, arguments, url, is_wait=is_wait)
        return ""

    def _record_step(self, log: ReplayLog, path: str, body: str) -> str:
        log.active_s = time.monotonic()
        match path:
            case "begin-step":
                with log.lock:
                    check = partial(self._refuse_if_cancelled, STEP, (body,))
                    log.answer((STEP, (body,)), check)  # the next run must begin this step again
                    return self._steps.begin(body)
            case "end-step":
                return self._steps.end(body)
            case "save-order":
                self._steps.order += body.removeprefix("lasting\n")
                return ""
        return json.dumps({"lines": self._steps.order, "next": None})

    def _wait(self, log: ReplayLog, perform: Callable[[], str]) -> str:
        """Answer a call for which a node could park the task, and end this run."""
        log.wait_for_replay()
        try:
            answer = perform()
        except Refusal:
            self._park(log)
            raise
        self._park(log)
        return answer

    def _park(self, log: ReplayLog) -> None:
        with log.lock:
            log.has_waited = True
            # A node does not interrupt a step. The task then runs again later.
            log.is_parked |= not self._steps.open

    def _elapse(self, key: object, length_ms: int) -> None:
        """Let the time of a wait pass that nothing will end early. Each timeout comes here."""
        log = self._log
        is_in_step = self._steps.current is not None
        is_blocking = threading.get_ident() == self._task_thread

        def is_at_rest() -> bool:
            if log is None:
                return True
            log.raise_if_parked()
            if is_blocking and threading.active_count() <= self._thread_count:
                return True
            quiet_s = time.monotonic() - log.active_s
            if is_blocking:
                return quiet_s > _REST_S
            is_busy = quiet_s < _BUSY_S and self._steps.is_busy(self._clock.waiting_threads)
            return quiet_s > _REST_S and not is_busy and (is_in_step or not self._steps.open)

        self._clock.wait(key, length_ms, is_at_rest)

    def _perform(self, name: str, arguments: tuple[Any, ...], url: str) -> str:
        if name not in self.handlers and (answer := self._answer_task(name, arguments)) is not None:
            return answer
        if url in EVENT_URLS:
            return self._events.answer(url, json.loads(_body_of(arguments[0])))
        if url == _DECIDE:
            return self._decide(*json.loads(_body_of(arguments[0])))
        self.calls.append((name, arguments))
        if name not in self.handlers:
            raise Refusal("capability-denied", f"{name} was not granted")
        answer = self.handlers[name](*arguments)
        if name == "inference.prompt" and json.loads(str(arguments[0])).get("stream"):
            self.written += json.loads(answer)["text"]
        return answer

    def _answer_task(self, name: str, arguments: tuple[Any, ...]) -> str | None:
        """Answer a function that needs no capability. Return None for any other."""
        match name:
            case "task.ask":
                return self._reply(arguments[0])
            case "task.history":
                return json.dumps(self._history[-arguments[0] :])
            case "task.now":
                return str(self._clock.now_ms())
            case "task.random":
                return secrets.token_hex(arguments[0])
            case "task.is-cancelled":
                return json.dumps(self._cancellation.has_arrived)
            case "task.wait":
                self._elapse(arguments, arguments[0])
            case "task.write":
                self.written += arguments[0]
            case "task.progress":
                self.progress.append(arguments[0])
                self._cancellation.note_progress(arguments[0])
            case "task.log":
                print(arguments[1])  # pytest shows it with a failure
            case _:
                return None
        return ""

    def _decide(self, summary: str, data: object, timeout_s: int) -> str:
        if not summary.strip() or summary.splitlines() != [summary] or len(summary) > 120:
            raise Refusal("invalid", "the summary must be one line of 1 to 120 characters")
        if self._approves is None:
            raise Refusal("unavailable", f"nobody decides on {summary!r}; pass approves= to host()")
        akshi = import_sdk()
        approves = self._approves
        try:
            decision: Any = approves(summary, data) if callable(approves) else approves
        except akshi.NotApproved as denial:
            decision = denial
        if decision is SILENT:
            self._elapse(summary, timeout_s * 1_000)
        self.decisions.append((summary, data))
        if decision is SILENT:
            raise Refusal("approval-timeout", "nobody decided in time")
        if isinstance(decision, akshi.NotApproved) or not decision:
            raise Refusal("approval-denied", getattr(decision, "note", ""))
        if isinstance(decision, akshi.Approval):
            return json.dumps({"by": decision.by, "note": decision.note})
        return json.dumps({"by": ["did:key:zTest"], "note": ""})

    def _reply(self, question: str) -> str:
        asked = json.loads(question)
        asked = asked if isinstance(asked, dict) else {"parts": asked}
        if "parts" not in asked:  # the agent is withdrawing a question
            return "null"
        text = text_of(asked["parts"])
        is_silent = not self._replies or self._replies[0] is None
        if is_silent and "timeout_ms" in asked:
            self._elapse(question, asked["timeout_ms"])
        self.questions.append(text)
        reply = self._replies.pop(0) if self._replies else None
        if reply is None and "timeout_ms" not in asked:
            raise Refusal("unavailable", f"the test has no reply to {text!r}")
        return json.dumps(None if reply is None else message_of(reply))

    def _run(self, attempt: Callable[[Callable[[], None]], str]) -> str:
        """Run a task, and again after each wait, to find code that a node could not replay.

        `attempt` runs the agent once, and calls its argument before it commits the run's writes.
        """
        log = self._log = ReplayLog()
        self._steps = StepLog()
        cancellation = self._cancellation = MockCancellation(self._cancels_at)
        self._clock.begin_task()
        self._task_thread = threading.get_ident()
        self._thread_count = threading.active_count()
        blob_count = len(self._blobs or ())

        def raise_if_unfinished() -> None:
            if log.has_waited or log.skipped():
                raise Parked
            cancellation.raise_if_cancelled()

        try:
            while True:
                self._rolled_back = []
                try:
                    with self._steps.installed(log), cancellation.installed(), log.running():
                        return attempt(raise_if_unfinished)
                except BaseException as failure:
                    if isinstance(failure, KeyboardInterrupt):
                        raise
                    if not log.has_waited:
                        if call := log.skipped():
                            raise _nondeterministic(call) from failure
                        cancellation.raise_if_cancelled(failure)
                        raise
                del (self._blobs or [])[blob_count:]
                rolled_back = set(map(id, self._rolled_back))
                self.calls[:] = [call for call in self.calls if id(call) not in rolled_back]
        finally:
            self._log = None
            self._steps = StepLog()


def _is_wait(name: str, arguments: tuple[Any, ...], url: str) -> bool:
    """Return whether a node could park the task during this call."""
    match name:
        case "task.wait":
            return bool(arguments[0] >= _LONG_WAIT_MS)
        case "a2a.wait":
            return bool(arguments[1])
        case "task.ask":
            return not arguments[0].startswith('{"withdraw"')
    return url in (_DECIDE, AWAIT_EVENT)


def _nondeterministic(call: str) -> Failed:
    failed = Failed(f"after a wait, the task ran again and did not repeat {call}")
    failed.code = "nondeterministic"
    return failed


def _body_of(request: object) -> str:
    fields = json.loads(str(request))
    if "body_base64" in fields:
        return base64.b64decode(fields["body_base64"]).decode()
    return str(fields["body"])
