"""The agent's side of `agents dev --tier 2 --plain`. `plain.py` starts it, and is the other side.

This file is copied next to the task, and runs in the developer's virtual environment. It can import
only the standard library and the SDK. Each message on its socket is one line of JSON.
"""

import bdb
import functools
import importlib
import importlib.util
import inspect
import json
import os
import pdb
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any, NoReturn

_HERE = Path(__file__).parent


class _NodeLink:
    """Sends host calls and the task's outcome to the command, from any thread."""

    def __init__(self, descriptor: int) -> None:
        connected = socket.socket(fileno=descriptor)
        connected.set_inheritable(False)
        self._lines = connected.makefile("rw", encoding="utf-8")
        self._turn = threading.Lock()

    def send(self, *message: object) -> Any:
        with self._turn:
            self._lines.write(f"{json.dumps(message)}\n")
            self._lines.flush()
            return json.loads(self._lines.readline())

    def call(self, function: str, arguments: tuple[object, ...]) -> str:
        code, answer = self.send("call", function, arguments)
        if code != "ok":
            host = importlib.import_module("akshi_testing")
            raise host.Err(host.Refusal(code, answer))
        return str(answer)


@functools.cache
def _setting(name: str) -> Any:
    return json.loads((_HERE / "settings.json").read_text("utf-8"))[name]


@functools.cache
def _link() -> _NodeLink:
    return _NodeLink(_setting("channel"))


def _fail_with_traceback(bug: BaseException) -> None:
    trace = traceback.TracebackException.from_exception(bug)
    ours = (str(_HERE), _setting("sdk"), "<frozen")
    while trace.stack and trace.stack[0].filename.startswith(ours):
        del trace.stack[0]
    is_quit = isinstance(bug, bdb.BdbQuit)
    _link().send("failed", "you quit the debugger" if is_quit else "".join(trace.format()).rstrip())


# --- an agent that uses the SDK -------------------------------------------------------------------


def run_sdk_agent(main: Path) -> None:
    """Import the file `main`, and answer the task."""
    if sys.version_info < (3, 14):
        why = f"the SDK needs Python 3.14 or later, and {sys.executable} is older"
        _link().send("failed", f"{why}; recreate the virtual environment with a newer Python")
        return
    sys.path.insert(0, _setting("sdk"))
    host = importlib.import_module("akshi_testing")
    host.install()
    host.use(_link())
    akshi = importlib.import_module("akshi")
    try:
        answer = getattr(_import_agent(main), "answer", None)
        if not callable(answer):
            raise host.Err(f"{main.name} has no function `answer(task)`")
        result = json.loads(akshi.agent(answer)().run(json.dumps(_setting("task"))))
    except host.Err as failed:
        _link().send("failed", str(failed.value))
    except Exception as bug:
        _fail_with_traceback(bug)
    else:
        _link().send("answer", result["parts"] if isinstance(result, dict) else result)


def _import_agent(main: Path) -> Any:
    """Import the agent as the runner does, so that a `polars.py` does not hide that library."""
    name = main.stem
    is_taken = "." in name or name in sys.modules or importlib.util.find_spec(name) is not None
    sys.path.insert(len(sys.path) if is_taken else 1, str(main.parent))
    if (packages := main.with_name("src")).is_dir():
        sys.path.append(str(packages))
    spec: Any = importlib.util.spec_from_file_location("_akshi_main" if is_taken else name, main)
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


# --- a program ------------------------------------------------------------------------------------


@functools.cache
def _keyboard() -> IO[str]:
    return os.fdopen(_setting("keyboard"))


def set_trace(*, header: str | None = None) -> None:
    """Start pdb on the command's terminal, because the program's stdin and stdout are its task."""
    debugger = pdb.Pdb(stdin=_keyboard(), stdout=sys.stderr)
    debugger.use_rawinput = False
    if header is not None:
        debugger.message(header)
    debugger.set_trace(sys._getframe(1))


def adapt(module: Any) -> None:
    """Make `module`, which is `akshi_agent`, serve the one task without a node."""

    def exchange(_method: str, path: str, _task_id: str, data: bytes | None, host: str) -> bytes:
        if path == "/task/current":
            return json.dumps(_setting("described")).encode()
        if path in ("/task/progress", "/task/write") and data:
            print(json.loads(data)["text"], file=sys.stderr)
            return b"{}"
        raise module.RefusedByNode(f"http://{host}{path} only exists in the jail; omit --plain")

    def serve(answer: Callable[[Any], Any], *, overlap: bool | None = None) -> NoReturn:
        del overlap
        sys.stdout.flush()
        os.dup2(2, 1)  # the output of a program that serves is its log
        try:
            result = answer(module._task_of(_setting("described")))
            if inspect.iscoroutine(result):
                result = importlib.import_module("asyncio").run(result)
            _link().send("answer", module._parts(result))
        except Exception as bug:
            _fail_with_traceback(bug)
        sys.exit()

    module._exchange = exchange
    module.serve = serve


if __name__ == "__main__":
    run_sdk_agent(Path(sys.argv.pop()))
