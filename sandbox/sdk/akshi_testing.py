"""Test an agent without a node: `host` answers its calls and records them.

import akshi_testing

def test_it_answers():
    host = akshi_testing.host({"journal.append": lambda tag, text: '{"id": "1"}'})
    assert akshi_testing.ask("clerk.py", "hello") == "…"
    assert host.calls == [("journal.append", ("seen", "hello"))]

`akshi-node agents test FOLDER` runs such tests, with the agent in its real runtime. To test a class
instead, call `akshi_testing.install()` before the agent is imported, and `ask(agent.WitWorld, …)`.

Calls of functions without a handler raise the fault `capability-denied`. The conversation needs
none: `ask` takes its history and the replies, and the host has `questions` and `written`.
"""

import asyncio
import importlib.util
import inspect
import json
import sys
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from functools import partial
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
# Every host function, with `_` in place of `-`.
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


class Err(Exception):
    """The exception of componentize-py for the error case of a result, in `value`."""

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
    """The agent failed; the message is what the task's sender would get."""


class Host:
    """The simulated host, with its recorded calls."""

    def __init__(self) -> None:
        self.handlers: Mapping[str, Callable[..., str]] = {}
        self.calls: list[tuple[str, tuple[object, ...]]] = []
        self.begin()

    def begin(self, history: Sequence[str] = (), replies: Sequence[str | None] = ()) -> None:
        """Begin a task. `questions` and `written` are what its agent asks and shows."""
        self.questions: list[str] = []
        self.written = ""
        self._history = [_message(text, is_user=not at % 2) for at, text in enumerate(history)]
        self._replies = list(replies)

    def call(self, name: str, arguments: tuple[object, ...]) -> str:
        try:
            if name in _CONVERSATION and name not in self.handlers:
                return self._converse(name, arguments[0])
            self.calls.append((name, arguments))
            if name not in self.handlers:
                raise Refusal("capability-denied", f"{name} was not granted")
            answer = self.handlers[name](*arguments)
        except Refusal as refusal:
            raise Err(refusal) from refusal
        if name == "inference.prompt" and json.loads(str(arguments[0])).get("stream"):
            self.written += json.loads(answer)["text"]
        return answer

    def _converse(self, name: str, argument: Any) -> str:
        if name == "task.history":
            return json.dumps(self._history[-argument:])
        if name == "task.write":
            self.written += argument
            return ""
        asked = json.loads(argument)
        asked = asked if isinstance(asked, dict) else {"parts": asked}
        if "parts" not in asked:  # it withdraws a question
            return "null"
        self.questions.append(_text(asked["parts"]))
        reply = self._replies.pop(0) if self._replies else None
        if reply is None and "timeout_ms" not in asked:
            raise Refusal("unavailable", f"the test has no reply to {self.questions[-1]!r}")
        return json.dumps(None if reply is None else _message(reply))


def _message(text: str, *, is_user: bool = True) -> dict[str, Any]:
    role = "ROLE_USER" if is_user else "ROLE_AGENT"
    return {"messageId": "m-1", "role": role, "parts": [{"text": text}]}


def _text(parts: list[dict[str, Any]]) -> str:
    return "\n".join(part["text"] for part in parts if "text" in part)


_HOST = Host()


def host(handlers: Mapping[str, Callable[..., str]] | None = None) -> Host:
    """Set the handlers of the host, and delete the recorded calls."""
    _HOST.handlers = handlers or {}
    _HOST.calls.clear()
    _HOST.begin()
    return _HOST


def use(host: Any) -> None:
    """Let `host.call(name, arguments)` answer all further host calls."""
    global _HOST
    _HOST = host


def host_handlers() -> Mapping[str, Callable[..., str]]:
    """Return the handlers of the current test."""
    return _HOST.handlers


def call_host(name: str, arguments: tuple[object, ...]) -> str:
    """Answer and record a host call of the agent."""
    return _HOST.call(name, arguments)


def run_here(path: str, task: str) -> str:
    """Run the agent in the file `path` in this Python, where a debugger can stop it."""
    import akshi

    spec = importlib.util.spec_from_file_location(Path(path).stem, path)
    assert spec is not None, path
    assert spec.loader is not None, path
    agent = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(agent)

    def answered(given: Any) -> Any:
        value = agent.answer(given)
        return asyncio.run(value) if inspect.iscoroutine(value) else value

    answer: str = akshi.agent(answered)().run(task)
    return answer


run_agent = run_here  # `akshi-node agents test` runs it in a jail instead


def ask(
    agent: type | str = "",
    text: str = "",
    sender: str = "did:key:zTest",
    *,
    world: type | None = None,
    replies: Sequence[str | None] = (),
    history: Sequence[str] = (),
    context_id: str | None = None,
    metadata: Mapping[str, Any] | None = None,
) -> str:
    """Send a message to the agent, and return the text of its answer.

    `agent` is the path of its file, from the folder of the test, or its class. `replies` answer its
    questions in order; one with a `timeout` runs out at once if its reply is None or missing.
    `history` has the earlier texts of the user and the agent in turn.
    """
    agent = world or agent  # its name in the first release
    if not agent:
        raise TypeError("ask() needs an agent")
    if isinstance(agent, str):
        place = Path(sys._getframe(1).f_code.co_filename).parent / agent
        run = partial(run_agent, str(place.absolute()))
    else:
        run = agent().run
    if isinstance(_HOST, Host):
        _HOST.begin(history, replies)
    more = {"contextId": context_id, "metadata": metadata}
    message = _message(text) | {key: value for key, value in more.items() if value}
    task = json.dumps({"id": "00" * 32, "from": sender, "message": message})
    try:
        answer = json.loads(run(task))
    except Err as failure:
        raise Failed(failure.value) from failure
    return _text(answer["parts"] if isinstance(answer, dict) else answer)


def install() -> None:
    """Install replacements for the modules that componentize-py generates."""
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
    return lambda *arguments: _HOST.call(name, arguments)
