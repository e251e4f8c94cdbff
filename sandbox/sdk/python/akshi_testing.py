"""Test an agent without a node, using a mock host that handles and records its calls.

    import akshi_testing

    def test_it_answers():
        host = akshi_testing.host({"journal.append": lambda tag, text: '{"id": "1"}'})
        assert akshi_testing.ask("clerk.py", "hello") == "…"
        assert host.calls == [("journal.append", ("seen", "hello"))]

`pytest` runs such tests with the agent in ordinary Python, and `akshi-node agents test FOLDER` with
the agent in its real runtime. To test a `WitWorld` class, call `ask(agent.WitWorld, …)`.

A host function without a handler raises the fault `capability-denied`. The conversation functions
need no handlers: pass the history and replies to `ask`, then inspect the host's `questions` and
`written`.
"""

import asyncio
import base64
import importlib.util
import inspect
import json
import mimetypes
import secrets
import shlex
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from enum import Enum
from functools import cache, partial, wraps
from pathlib import Path
from types import ModuleType
from typing import Any

CODES = (
    "capability-denied",
    "approval-denied",
    "approval-timeout",
    "not-allowed",
    "budget-exceeded",
    "rate-limited",
    "invalid",
    "unavailable",
    "unknown",
    "cancelled",
)
Code = Enum("Code", [code.upper().replace("-", "_") for code in CODES])  # type: ignore[misc]
# Every host function, by interface. The generated Python names use `_` in place of `-`.
FUNCTIONS = {
    "inference": ("prompt",),
    "journal": ("append", "read", "search", "find"),
    "database": ("query", "execute"),
    "http-fetch": ("fetch",),
    "a2a": ("send", "wait", "cancel"),
    "mcp": ("list-tools", "call-tool"),
    "filesystem": ("list-files", "read-file", "read-piece"),
    "spend": ("balance", "quote", "charge"),
    "task": (
        *("progress", "is-cancelled", "log", "now", "random", "wait"),
        *("get", "history", "ask", "write", "start", "next", "take"),
    ),
}
_CONVERSATION = ("task.ask", "task.write", "task.history")
# `Assistant` asks the node about the conversation. The mock host knows nothing, and does not bother
# the test's `http-fetch.fetch` handler with these calls.
_ABOUT_CONVERSATION = (
    "http://assistant.akshi.internal/load-conversation",
    "http://assistant.akshi.internal/message-times",
)
_JOURNALS = "http://journal.akshi.internal/"
_BLOBS = "http://blobs.akshi.internal/"
_DECIDE = "http://task.akshi.internal/decide"
_BEGIN_STEP = "http://task.akshi.internal/begin-step"
_END_STEP = "http://task.akshi.internal/end-step"
_DEFAULTS = "http://task.akshi.internal/defaults/"
# A node fails a task that does not repeat one of these calls when it runs again.
_STEP = "akshi.step "
_LASTING = (_STEP, "http-fetch.", "a2a.", "mcp.", "inference.", "spend.charge", "task.ask")
_SIBLING_WAIT_S = 0.5  # for a concurrent coroutine to repeat its decision
_PIECE_BYTES = 240 << 10  # per read of a blob
# Listed by name, because many libraries with native code, such as PyYAML, also work without it.
_NATIVE_LIBRARIES = {
    *("PIL", "cryptography", "cv2", "duckdb", "lxml", "matplotlib", "numpy", "onnxruntime"),
    *("pandas", "polars", "pyarrow", "scipy", "sklearn", "tokenizers", "torch"),
}
# Not imported from `akshi_values`, because a project may have an older copy of that module.
_FAILURE_CODES = {"BadInput": "invalid-input", "Rejected": "rejected"}


Approves = bool | Callable[[str, Any], bool]


class Err(Exception):
    """A replacement for componentize-py's `Err` exception. `value` is the error payload."""

    def __init__(self, value: Any) -> None:
        super().__init__(value)
        self.value = value


class Refusal(Exception):
    """Raise this in a handler to give the agent a fault with this code."""

    def __init__(self, code: str, why: str = "") -> None:
        super().__init__(code, why)
        self.code = Code[code.upper().replace("-", "_")]
        self.why = why


class Failed(Exception):
    """The agent failed; the message is what the task's sender would get.

    Attributes:
        code: "invalid-input" if the agent refused its input, "rejected" if it raised `Rejected`,
            "nondeterministic" if it ran differently after a decision, and otherwise "guest-error".
    """

    code = "guest-error"


class _Parked(BaseException):
    """Ends a run of the agent after a decision, as a node does while it waits for one."""


class _ReplayLog:
    """The results of a task's host calls, which its run after each decision gets again."""

    def __init__(self) -> None:
        self.is_parked = False
        self._made: list[tuple[object, str | Refusal]] = []
        self._unrepeated: list[tuple[Any, str | Refusal]] = []

    def restart(self) -> None:
        self.is_parked = False
        self._unrepeated = list(self._made)

    def answer(self, call: tuple[str, tuple[object, ...]], perform: Callable[[], str]) -> str:
        """Return or raise the call's earlier result, or else that of `perform`."""
        if self.is_parked:
            raise _Parked
        entry = next((entry for entry in list(self._unrepeated) if entry[0] == call), None)
        if entry is None:
            entry = self._record(call, perform)
        else:
            self._unrepeated.remove(entry)
        if isinstance(entry[1], Refusal):
            raise entry[1]
        return entry[1]

    def _record(self, call: Any, perform: Callable[[], str]) -> tuple[object, str | Refusal]:
        is_decision = call[0] == "http-fetch.fetch" and _url_of(call[1][0]) == _DECIDE
        if is_decision and self.skipped():
            time.sleep(_SIBLING_WAIT_S)
            if self.skipped():
                raise _Parked
        result: str | Refusal
        try:
            result = perform()
        except Refusal as refusal:
            result = refusal
        self._made.append((call, result))
        if is_decision:
            self.is_parked = True
            raise _Parked
        return call, result

    def skipped(self) -> str:
        """Describe a call with a lasting effect that this run has not repeated, or return ""."""
        calls = (call for call, _ in list(self._unrepeated) if call[0].startswith(_LASTING))
        return next((f"{name}{arguments!r:.300}" for name, arguments in calls), "")


class _StepLog:
    """The steps of a task that runs again after each decision, and must then skip them."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}  # by key
        self._outcomes: dict[int, str] = {}
        # A step's calls to the mock's storage, which a new run must make in its place.
        self._staged: dict[int, list[Callable[[], str]]] = {}
        self._running: ContextVar[tuple[int, object] | None] = ContextVar("step", default=None)
        self._jailed: list[int] = []  # the open steps of an agent that runs in another process
        self._is_here = False

    @property
    def current(self) -> int | None:
        """The number of the step that makes the current call."""
        if running := self._running.get():
            return running[0]
        return self._jailed[-1] if self._jailed and not self._is_here else None

    def begin(self, key: str) -> str:
        number = self._numbers.setdefault(key, len(self._numbers))
        if number not in self._outcomes:
            self._staged[number] = []
            self._jailed.append(number)
            return json.dumps({"step": number})
        for stage in list(self._staged[number]):
            stage()
        return json.dumps({"outcome": self._outcomes[number]})

    def end(self, body: str) -> str:
        number, _, outcome = body.partition(" ")
        self._outcomes[int(number)] = outcome
        self._jailed.remove(int(number))
        return "null"

    def stage(self, call: Callable[[], str]) -> str:
        result = call()
        if (number := self.current) is not None:
            self._staged[number].append(call)
        return result

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Make the SDK record its steps here, as it does on a node in tier 2."""
        self._jailed.clear()
        hooks: Any = importlib.import_module("akshi._host").runtime
        task_state = hooks.state
        hooks.state = lambda: running[1] if (running := self._running.get()) else task_state()
        hooks.as_step = self._as_step
        try:
            yield
        finally:
            hooks.state = task_state
            hooks.as_step = None

    @contextmanager
    def _as_step(self, number: int, state: object) -> Iterator[None]:
        self._is_here = True
        token = self._running.set((number, state))
        try:
            yield
        finally:
            self._running.reset(token)


class Host:
    """The mock host.

    Attributes:
        handlers: The handler for each host function, by name.
        calls: The recorded calls, as `(name, arguments)` tuples.
        questions: The questions that the agent asked during the last task.
        written: The text that the agent streamed during the last task.
        decisions: The `(summary, data)` of each `akshi.approval` during the last task.
    """

    def __init__(self) -> None:
        self.handlers: Mapping[str, Callable[..., str]] = {}
        self.calls: list[tuple[str, tuple[object, ...]]] = []
        self._stored: set[str] = set()  # the interfaces that `_storage` serves
        self._storage: Any = None
        self._blobs: list[bytearray] | None = None  # only during `request`, or `ask` with files
        self._approves: Approves | None = None
        self._log: _ReplayLog | None = None  # only while a task with `approves` runs
        self._steps = _StepLog()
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
        self._history = [_message(text, is_user=not at % 2) for at, text in enumerate(history)]
        self._replies = list(replies)

    def call(self, name: str, arguments: tuple[object, ...]) -> str:
        """Dispatch a host call to its handler, or to the built-in conversation."""
        url = _url_of(arguments[0]) if name == "http-fetch.fetch" else ""
        if url in _ABOUT_CONVERSATION:
            return json.dumps({"status": 200, "headers": {}, "url": "", "body": "null"})
        if self._blobs is not None and url.startswith(_BLOBS):
            request = json.loads(str(arguments[0]))
            return self._steps.stage(partial(_transfer_blob, self._blobs, request))
        if url.startswith(_DEFAULTS):  # a later run gets the body that the first one sent
            sent = base64.b64decode(json.loads(str(arguments[0]))["body_base64"]).decode()
            echo = partial(json.dumps, sent)
            return self._log.answer(("akshi.defaults", (url,)), echo) if self._log else echo()
        if url in (_BEGIN_STEP, _END_STEP):
            body = base64.b64decode(json.loads(str(arguments[0]))["body_base64"]).decode()
            if url == _END_STEP:
                return self._steps.end(body)
            if self._log is not None:  # the next run must begin this step again
                self._log.answer((_STEP, (body,)), str)
            return self._steps.begin(body)
        is_journal = url.startswith(_JOURNALS) and "journal" in self._stored
        try:
            # A run's writes are rolled back after a decision, so the next run makes them again.
            if is_journal or (name not in self.handlers and name.partition(".")[0] in self._stored):
                self.calls.append((name, arguments))
                return str(self._steps.stage(partial(self._storage.call, name, arguments)))
            perform = partial(self._perform, name, arguments, url)
            if self._log is None or (url != _DECIDE and self._steps.current is not None):
                return perform()
            return self._log.answer((name, arguments), perform)
        except Refusal as refusal:
            raise Err(refusal) from refusal

    def _perform(self, name: str, arguments: tuple[object, ...], url: str) -> str:
        if name in _CONVERSATION and name not in self.handlers:
            return self._converse(name, arguments[0])
        if url == _DECIDE:
            return self._decide(*json.loads(json.loads(str(arguments[0]))["body"])[:2])
        self.calls.append((name, arguments))
        if name not in self.handlers:
            raise Refusal("capability-denied", f"{name} was not granted")
        answer = self.handlers[name](*arguments)
        if name == "inference.prompt" and json.loads(str(arguments[0])).get("stream"):
            self.written += json.loads(answer)["text"]
        return answer

    def _decide(self, summary: str, data: object) -> str:
        if not summary.strip() or summary.splitlines() != [summary] or len(summary) > 120:
            raise Refusal("invalid", "the summary must be one line of 1 to 120 characters")
        if self._approves is None:
            raise Refusal("unavailable", f"nobody decides on {summary!r}; pass approves= to host()")
        self.decisions.append((summary, data))
        approves = self._approves
        if not (approves(summary, data) if callable(approves) else approves):
            raise Refusal("approval-denied")
        return json.dumps({"by": ["did:key:zTest"], "note": ""})

    def _run(self, attempt: Callable[[], str]) -> str:
        """Run a task, and again after each decision, to find code that a node could not replay."""
        log = self._log = _ReplayLog()
        blob_count = len(self._blobs or ())
        try:
            while True:
                try:
                    with self._steps.installed():
                        result = attempt()
                except BaseException:
                    if not (log.is_parked or log.skipped()):
                        raise
                if not log.is_parked:
                    break
                log.restart()
                del (self._blobs or [])[blob_count:]
        finally:
            self._log = None
        if call := log.skipped():
            failed = Failed(f"after a decision, the task ran again and did not repeat {call}")
            failed.code = "nondeterministic"
            raise failed
        return result

    def _converse(self, name: str, argument: Any) -> str:
        if name == "task.history":
            return json.dumps(self._history[-argument:])
        if name == "task.write":
            self.written += argument
            return ""
        asked = json.loads(argument)
        asked = asked if isinstance(asked, dict) else {"parts": asked}
        if "parts" not in asked:  # the agent is withdrawing a question
            return "null"
        self.questions.append(_text(asked["parts"]))
        reply = self._replies.pop(0) if self._replies else None
        if reply is None and "timeout_ms" not in asked:
            raise Refusal("unavailable", f"the test has no reply to {self.questions[-1]!r}")
        return json.dumps(None if reply is None else _message(reply))


def _url_of(request: object) -> str:
    try:
        return str(json.loads(str(request))["url"])
    except ValueError, LookupError, TypeError:
        return ""  # a malformed request goes to the test's handler


def _transfer_blob(blobs: list[bytearray], request: dict[str, Any]) -> str:
    """Write or read a piece of a large part (docs/spec/blobs.md). A blob's ID is its index."""
    size_or_id, offset = map(int, request["url"].removeprefix(_BLOBS).split("/"))
    if request["method"] == "PUT":
        if offset == 0:
            blobs.append(bytearray())
        blobs[-1] += base64.b64decode(request["body_base64"])
        body = {"body": f"akshi-blob:raw/{len(blobs) - 1}/{size_or_id}"}
    else:
        piece = blobs[size_or_id][offset : offset + _PIECE_BYTES]
        body = {"body_base64": base64.b64encode(piece).decode()}
    return json.dumps({"status": 200, "headers": {}, "url": "", **body})


def _message(text: str, *, is_user: bool = True) -> dict[str, Any]:
    role = "ROLE_USER" if is_user else "ROLE_AGENT"
    return {"messageId": "m-1", "role": role, "parts": [{"text": text}]}


def _text(parts: list[dict[str, Any]]) -> str:
    return "\n".join(part["text"] for part in parts if "text" in part)


_HOST = Host()
_is_in_test = False


def host(
    handlers: Mapping[str, Callable[..., str]] | None = None,
    *,
    database: bool = False,
    journal: bool = False,
    agents: Mapping[str, Callable[[Any], object]] | None = None,
    approves: Approves | None = None,
) -> Host:
    """Reset the mock host with new `handlers`, and return it. Call this in each test.

    Each key is a host function name, such as "journal.append". A handler takes the function's raw
    arguments, and returns its result as a string or raises `Refusal`.

    With `database`, the agent gets an empty database with a node's SQL rules. With `journal`, it
    gets its own journal and any that it names. The data lasts until the next call of `host`, and a
    failed task's writes are rolled back. To prepare or check the data, call `akshi.database` and
    `akshi.journal` in the test.

    `agents` answers `akshi.a2a.request`. It maps each target to a function that takes and returns
    JSON values, or raises `akshi.BadInput`, `akshi.Rejected` or `akshi.GiveUp`.

    `approves` answers `akshi.approval`. It is a bool, or a function of the summary and the data.
    As on a node, the task runs again after each decision, and gets its earlier calls' results.
    """
    _enter_test()
    wanted = {"database": database, "journal": journal}
    _HOST._stored = {interface for interface in wanted if wanted[interface]}
    _HOST._storage = _new_storage() if database or journal else None
    _HOST.handlers = handlers or {}
    if agents is not None:
        _HOST.handlers = {**_a2a_handlers(agents), **_HOST.handlers}
    _HOST._approves = approves
    _HOST.calls.clear()
    _HOST.begin()
    return _HOST


def _a2a_handlers(agents: Mapping[str, Callable[[Any], object]]) -> dict[str, Callable[..., str]]:
    from akshi_schema.convert import data_in, to_json

    akshi = _import_sdk()
    tasks: dict[str, dict[str, object]] = {}

    def send(target: str, parts: str) -> str:
        if target not in agents:
            raise Refusal("not-allowed", f"the test has no agent {target!r}")
        task_id = secrets.token_hex(32)
        task = tasks[task_id] = {"id": task_id, "status": {"state": "TASK_STATE_COMPLETED"}}
        try:
            result = agents[target](data_in(akshi._loaded(json.loads(parts))))
            task["artifacts"] = [{"parts": [{"data": to_json(result)}]}]
        except akshi.GiveUp as failure:
            kinds = (kind.__name__ for kind in type(failure).__mro__)
            code = next(filter(None, map(_FAILURE_CODES.get, kinds)), Failed.code)
            task["status"] = {"state": "TASK_STATE_FAILED", "message": _message(str(failure))}
            task["metadata"] = {"code": code}
        return task_id

    def wait(task_ids: str, _timeout_ms: int) -> str:
        return json.dumps(tasks[json.loads(task_ids)[0]])

    return {"a2a.send": send, "a2a.wait": wait}


def _new_storage() -> Any:
    if importlib.util.find_spec("akshi_mesh") is None:
        raise ImportError(
            "the mock database and journals need the package akshi-mesh or akshi-mesh-client: "
            "pip install PATH/TO/akshi-mesh/akshi_mesh/client"
        )
    # With an import statement, a type checker would read the node's source for each agent's tests.
    module = importlib.import_module("akshi_mesh.features.agents.authoring.mock_storage")
    return module.MockStorage(Refusal)


def use(host: Any) -> None:
    """Replace the mock host with any object that has a `call(name, arguments)` method."""
    global _HOST
    _HOST = host
    _enter_test()


def _enter_test() -> None:
    """Send host calls to the mock host from now on. Until then, they raise an error."""
    global _is_in_test
    _is_in_test = True


def host_handlers() -> Mapping[str, Callable[..., str]]:
    """Return the handlers of the current test."""
    return _HOST.handlers


def call_host(name: str, arguments: tuple[object, ...]) -> str:
    """Forward a host call to the current mock host."""
    return _HOST.call(name, arguments)


def replayed(name: str, arguments: tuple[object, ...], result: str) -> str:
    """Return `result`, or the one that this call had before the task ran again after a decision."""
    log = getattr(_HOST, "_log", None)
    return (
        result
        if log is None or _HOST._steps.current is not None
        else log.answer((name, arguments), lambda: result)
    )


def run_here(path: str, task: str) -> str:
    """Run the agent at `path` in the current process, where a debugger can step through it."""
    _enter_test()
    akshi = _import_sdk()
    with _imported(Path(path)) as agent:
        if libraries := _native_libraries(agent):
            _note_tier_2(path, Path(str(agent.__file__)), ", ".join(sorted(libraries)))
        akshi.agent(agent.answer)  # checks the declaration, which the wrapper below hides

        @wraps(agent.answer)
        def answered(*arguments: Any) -> Any:  # older copies of the SDK do not run coroutines
            value = agent.answer(*arguments)
            return asyncio.run(value) if inspect.iscoroutine(value) else value

        answer: str = akshi.agent(answered)().run(task)
    return answer


def _native_libraries(agent: ModuleType) -> set[str]:
    """Return the well-known libraries in the agent's main module that tier 1 cannot run."""
    modules = filter(None, map(inspect.getmodule, list(vars(agent).values())))
    found = {module.__name__.partition(".")[0] for module in modules} & _NATIVE_LIBRARIES
    signature = sys.modules["akshi._agent"].signature_of(agent.answer)
    return found | {"pydantic"} if getattr(signature, "has_models", False) else found


@cache
def _note_tier_2(path: str, main: Path, libraries: str) -> None:
    if not main.with_suffix(".tier2.lock").exists():
        command = f"akshi-node agents add {shlex.quote(path)} --tier 2"
        note = f"this agent uses {libraries}, so it needs tier 2, a weaker sandbox: {command}"
        # `warn` would fail the tests of a project that turns warnings into errors.
        warnings.showwarning(UserWarning(note), UserWarning, str(main), 0)


def _import_sdk() -> ModuleType:
    import akshi

    if not hasattr(akshi, "GiveUp"):
        location = akshi.__file__ or vars(akshi)["__path__"][0]
        raise ImportError(
            f"{location} hides the SDK of akshi-mesh; run `akshi-node agents test` instead, or "
            "remove that module (the package akshi on PyPI is unrelated)"
        )
    return akshi


@contextmanager
def _imported(source: Path) -> Iterator[ModuleType]:
    """Import an agent's file or directory for one task. The next may use the same module names."""
    main = next(filter(Path.exists, (source / "agent.py", source / "main.py")), source)
    # An agent named email.py must not hide that module from the test.
    prefix = "_agent_" if main.stem in sys.stdlib_module_names else ""
    spec = importlib.util.spec_from_file_location(prefix + main.stem, main)
    if spec is None or spec.loader is None:
        raise FileNotFoundError(f"{source} is not a Python file or a directory with an agent.py")
    before = dict(sys.modules)
    agent = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = agent  # dataclasses look up their annotations here
    sys.path.insert(0, str(source))
    try:
        spec.loader.exec_module(agent)
        yield agent
    finally:
        sys.path.remove(str(source))
        sys.modules.pop(spec.name, None)
        for name in sys.modules.keys() - before.keys():
            file = getattr(sys.modules[name], "__file__", None) or ""
            if file.startswith(str(source / name.partition(".")[0])):
                del sys.modules[name]
        if spec.name in before:
            sys.modules[spec.name] = before[spec.name]


run_agent = run_here  # `akshi-node agents test` runs it in a jail instead


def ask(
    agent: type | str,
    text: str = "",
    sender: str = "did:key:zTest",
    *,
    replies: Sequence[str | None] = (),
    history: Sequence[str] = (),
    context_id: str | None = None,
    metadata: Mapping[str, Any] | None = None,
    entries_of: str | None = None,
    erasures: Sequence[str] = (),
    files: Iterable[Path | str] = (),
) -> str:
    """Send a message to an agent, and return the text of its answer.

    Args:
        agent: The path of the agent's file, relative to the test file, or its `WitWorld` class.
        text: The message.
        sender: The sender's DID.
        replies: The replies to the agent's questions, in order. A question with a `timeout` times
            out immediately if its reply is None or missing.
        history: Earlier messages, alternating between the user (first) and the agent.
        context_id: The conversation's ID.
        metadata: The message's metadata.
        entries_of: A journal whose unhandled entries the agent gets in `task.entries`, as a
            consumer does. Add them with `Host.append`. A failed task leaves them unhandled.
        erasures: With `entries_of`, the places to report in `task.erasures` instead.
        files: The paths of files for `task.files`, relative to the working directory.

    Raises:
        Failed: The agent failed the task.
    """
    if isinstance(_HOST, Host):
        _HOST.begin(history, replies)
    batch = []
    if entries_of is not None and erasures:
        batch = _HOST._journals().reports(erasures)
        metadata = {**(metadata or {}), "erasures_of": entries_of}
    elif entries_of is not None:
        batch = _HOST._journals().unhandled(entries_of)
        metadata = {**(metadata or {}), "entries_of": entries_of}
    parts = [{"text": text}, *_file_parts(files)]
    fields = {"parts": parts, "contextId": context_id, "metadata": metadata}
    if not files:
        return _text(_run_task(agent, sender, fields, batch))
    akshi = _import_sdk()
    with _serving_blobs():
        fields["parts"] = json.loads(akshi._written(parts))
        return _text(akshi._loaded(_run_task(agent, sender, fields, batch)))


def request(
    agent: type | str,
    data: object,
    *,
    returns: Any = None,
    sender: str = "did:key:zTest",
    replies: Sequence[str | None] = (),
    history: Sequence[str] = (),
    context_id: str | None = None,
    metadata: Mapping[str, Any] | None = None,
    files: Iterable[Path | str] = (),
) -> Any:
    """Send `data` to an agent as JSON, and return its JSON result as plain values.

    `data` may contain dataclasses, dates, decimals and enums. With `returns`, the result is
    converted to that type. The other arguments are as for `ask`.

    Raises:
        Failed: The agent refused the input, or failed the task.
        ValueError: The agent's result is not JSON, or does not have the type `returns`.
    """
    akshi = _import_sdk()
    from akshi_schema.convert import RESULT, shape_of, to_json

    if isinstance(_HOST, Host):
        _HOST.begin(history, replies)
    with _serving_blobs():
        parts = json.loads(akshi._written([{"data": to_json(data)}, *_file_parts(files)]))
        fields = {"parts": parts, "contextId": context_id, "metadata": metadata}
        result = akshi._loaded(_run_task(agent, sender, fields, []))
        return shape_of(returns or Any).read_parts(result, RESULT)


@contextmanager
def _serving_blobs() -> Iterator[None]:
    _enter_test()
    _HOST._blobs = []
    try:
        yield
    finally:
        _HOST._blobs = None


def _file_parts(files: Iterable[Path | str]) -> Iterator[dict[str, str]]:
    for path in map(Path, [files] if isinstance(files, str | Path) else files):
        guessed, compression = mimetypes.guess_type(path)
        media_type = guessed if guessed and not compression else "application/octet-stream"
        raw = base64.b64encode(path.read_bytes()).decode()
        yield {"raw": raw, "filename": path.name, "mediaType": media_type}


def _run_task(
    agent: type | str, sender: str, fields: Mapping[str, object], batch: list[Any]
) -> list[dict[str, Any]]:
    """Run one task whose message has `fields`, and return the parts of its result."""
    _enter_test()
    if isinstance(agent, str):
        test_file = Path(sys._getframe(2).f_code.co_filename)
        run = partial(run_agent, str((test_file.parent / agent).absolute()))
    else:
        run = agent().run
    message = _message("") | {key: value for key, value in fields.items() if value}
    task = json.dumps({"id": "00" * 32, "from": sender, "message": message})
    storage = getattr(_HOST, "_storage", None)
    if isinstance(_HOST, Host):
        _HOST._steps = _StepLog()
    has_decisions = getattr(_HOST, "_approves", None) is not None

    def attempt() -> str:
        with storage.task(sender, batch) if storage else nullcontext():
            result = run(task)
            if has_decisions and _HOST._log and _HOST._log.is_parked:  # the agent has caught it
                raise _Parked
            return result

    try:
        answer = json.loads(_HOST._run(attempt) if has_decisions else attempt())
    except Err as failure:
        raise _failed(failure.value) from failure
    except Refusal as refusal:  # the task's writes could not be committed
        raise Failed(refusal.why) from None
    return list(answer["parts"] if isinstance(answer, dict) else answer)


def _failed(why: object) -> Failed:
    for code in _FAILURE_CODES.values():
        if isinstance(why, str) and why.startswith(prefix := f"akshi:{code}: "):
            failed = Failed(why.removeprefix(prefix))
            failed.code = code
            return failed
    return Failed(why)


def install() -> None:
    """Install replacements for the modules that componentize-py generates."""
    _enter_test()
    _install_modules()


def _install_modules() -> None:
    types = ModuleType("componentize_py_types")
    types.Err = Err  # type: ignore[attr-defined]
    sys.modules["componentize_py_types"] = types
    imports = ModuleType("wit_world.imports")
    world = ModuleType("wit_world")
    world.imports = imports  # type: ignore[attr-defined]
    sys.modules |= {"wit_world": world, "wit_world.imports": imports}
    for interface, functions in FUNCTIONS.items():
        module = ModuleType(f"wit_world.imports.{interface.replace('-', '_')}")
        for function in functions:
            setattr(module, function.replace("-", "_"), _call(f"{interface}.{function}"))
        setattr(imports, interface.replace("-", "_"), module)
        sys.modules[module.__name__] = module


def _call(name: str) -> Callable[..., str]:
    def call(*arguments: object) -> str:
        if not _is_in_test:
            raise RuntimeError(
                f"could not call {name}, because this code is not running as an agent; run it with "
                "`akshi-node agents dev FILE`, or call akshi_testing.host() first in a test"
            )
        return _HOST.call(name, arguments)

    return call
