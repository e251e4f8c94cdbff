"""Test an agent without a node, using a mock host that handles and records its calls.

    import akshi_testing

    def test_it_answers():
        host = akshi_testing.host({"journal.append": lambda tag, text: '{"id": "1"}'})
        assert akshi_testing.ask("clerk.py", "hello") == "…"
        assert host.calls == [("journal.append", ("seen", "hello"))]

`pytest` runs such tests with the agent in ordinary Python, and `akshi-node agents test FOLDER` with
the agent in its real runtime. To test a `WitWorld` class, call `ask(agent.WitWorld, …)`.

A host function without a handler raises the fault `capability-denied`. The functions of
`akshi.task` need no handlers: pass the history and replies to `ask`, then inspect the host's
`questions`, `written` and `progress`.

As on a node, a task runs again from its start after each wait for a decision, a reply, an event, a
subtask or a sleep of five seconds. It gets the results of its earlier calls and steps, and fails as
`nondeterministic` if it makes other calls. A sleep or a timeout takes no real time, because the
mock host advances the clock of `akshi.task.now` instead.
"""

import asyncio
import importlib.util
import inspect
import json
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial, wraps
from pathlib import Path
from types import ModuleType
from typing import Any

from akshi_testing._abi import (
    FAILURE_CODES,
    FUNCTIONS,
    SILENT,
    Err,
    Failed,
    Refusal,
    message_of,
    text_of,
)
from akshi_testing._agents import Agents, MockAgents
from akshi_testing._clock import Clock
from akshi_testing._events import Events
from akshi_testing._files import file_parts
from akshi_testing._host import Approves, Host
from akshi_testing._loading import import_sdk, imported, native_libraries, note_tier_2
from akshi_testing._servers import HttpRequest, Servers, fetch

__all__ = [
    "SILENT",
    "Err",
    "Failed",
    "Host",
    "HttpRequest",
    "Refusal",
    "ask",
    "host",
    "install",
    "request",
    "use",
]

_HOST = Host()
_is_in_test = False


def host(
    handlers: Mapping[str, Callable[..., str]] | None = None,
    *,
    database: bool = False,
    journal: bool = False,
    agents: Agents | None = None,
    servers: Servers | None = None,
    cancels_at: int | str | None = None,
    approves: Approves | None = None,
    events: Events = (),
) -> Host:
    """Reset the mock host with new `handlers`, and return it. Call this in each test.

    Each key is a host function name, such as "journal.append". A handler takes the function's raw
    arguments, and returns its result as a string or raises `Refusal`.

    With `database`, the agent gets an empty database with a node's SQL rules. With `journal`, it
    gets its own journal and any that it names. The data lasts until the next call of `host`, and a
    failed task's writes are rolled back. To prepare or check the data, call `akshi.database` and
    `akshi.journal` in the test.

    `agents` answers `akshi.a2a.request`. It maps each target to a function that takes and returns
    JSON values, or raises `akshi.BadInput`, `akshi.Rejected` or `akshi.GiveUp`. With
    `akshi_testing.SILENT` as the function or as its result, the request times out.

    `servers` answers `akshi.http.fetch`. It maps the start of a URL to a function that takes an
    `HttpRequest`. The function returns text, bytes, a JSON value or `(status, body)`, or raises
    `ConnectionRefusedError`. With `SILENT`, the request times out.

    `cancels_at` cancels each task when it reports that text as its progress, or just before the
    call with that number, from 1. Requests, prompts, charges, waits and whole steps count. The
    task cleans up as on a node, and `ask` raises `Failed` with the code "cancelled".

    `approves` answers `akshi.approval`. It is a bool, an `akshi.Approval` with a note, `SILENT`, or
    a function of the summary and the data that returns one of these. To deny with a note, the
    function raises `akshi.NotApproved("no", note)`.

    `events` answers `akshi.receive`. It is a list with the data of each event in turn, or a
    function of the key and the sender that returns the data. With `SILENT`, or after the list's
    end, the wait times out. The host's `notified` has what the agent passed to `akshi.notify`.
    """
    _enter_test()
    wanted = {"database": database, "journal": journal}
    _HOST._stored = {interface for interface in wanted if wanted[interface]}
    _HOST._storage = _new_storage() if database or journal else None
    _HOST.handlers = handlers or {}
    if agents is not None:
        _HOST.handlers = {**MockAgents(agents, _HOST._elapse).handlers(), **_HOST.handlers}
    if servers is not None:
        served = {"http-fetch.fetch": partial(fetch, servers, _HOST._elapse)}
        _HOST.handlers = {**served, **_HOST.handlers}
    _HOST._approves = approves
    _HOST._events.use(events)
    _HOST._clock = Clock()
    _HOST.calls.clear()
    _HOST._cancels_at = cancels_at
    _HOST.begin()
    return _HOST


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


def run_here(path: str, task: str) -> str:
    """Run the agent at `path` in the current process, where a debugger can step through it."""
    _enter_test()
    akshi = import_sdk()
    with imported(Path(path)) as agent:
        if libraries := native_libraries(agent):
            note_tier_2(path, Path(str(agent.__file__)), ", ".join(sorted(libraries)))
        akshi.agent(agent.answer)  # checks the declaration, which the wrapper below hides

        @wraps(agent.answer)
        def answered(*arguments: Any) -> Any:  # older copies of the SDK do not run coroutines
            value = agent.answer(*arguments)
            if not inspect.iscoroutine(value):
                return value
            return asyncio.run(akshi._cleanup.joined(value) if "Cancelled" in dir(akshi) else value)

        answer: str = akshi.agent(answered)().run(task)
    return answer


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
            out if its reply is None or missing.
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
    parts = [{"text": text}, *file_parts(files)]
    fields = {"parts": parts, "contextId": context_id, "metadata": metadata}
    if not files:
        return text_of(_run_task(agent, sender, fields, batch))
    akshi = import_sdk()
    with _serving_blobs():
        fields["parts"] = json.loads(akshi._written(parts))
        return text_of(akshi._loaded(_run_task(agent, sender, fields, batch)))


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
    akshi = import_sdk()
    from akshi_schema.convert import RESULT, shape_of, to_json

    if isinstance(_HOST, Host):
        _HOST.begin(history, replies)
    with _serving_blobs():
        parts = json.loads(akshi._written([{"data": to_json(data)}, *file_parts(files)]))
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
    message = message_of("") | {key: value for key, value in fields.items() if value}
    task = json.dumps({"id": "00" * 32, "from": sender, "message": message})
    storage = getattr(_HOST, "_storage", None)

    def attempt(raise_if_unfinished: Callable[[], None] = lambda: None) -> str:
        with storage.task(sender, batch) if storage else nullcontext():
            result = run(task)
            raise_if_unfinished()
            return result

    try:
        answer = json.loads(_HOST._run(attempt) if isinstance(_HOST, Host) else attempt())
    except Err as failure:
        raise _failed(failure.value) from failure
    except Refusal as refusal:  # the task's writes could not be committed
        raise Failed(refusal.why) from None
    return list(answer["parts"] if isinstance(answer, dict) else answer)


def _failed(why: object) -> Failed:
    for code in FAILURE_CODES.values():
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
