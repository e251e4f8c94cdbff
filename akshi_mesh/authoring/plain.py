"""Run one task of a tier 2 agent in the developer's virtual environment, without a jail.

The agent is a child of the command, and never of the node. It listens on nothing, and its only task
is a file that the command wrote, so no peer or API client can reach it. It has a process of its own
because its libraries may not be in the node's environment, and so that each save is imported again.
`plain_guest.py` is the child's side.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from akshi_mesh.errors import UsageError
from sandbox.runtimes.native import in_jail
from sandbox.runtimes.native.loopback.tasks import text_of
from sandbox.runtimes.python.source import MAIN_NAMES, SDK

_GUEST: Final = "_akshi_plain"
_ADAPTATION: Final = f"\n\n__import__('{_GUEST}').adapt(sys.modules[__name__])\n"

# Takes a host function and its arguments. Returns "ok" and the result, or a fault and its reason.
HostCall = Callable[[str, Sequence[object]], tuple[str, str]]


@dataclass(frozen=True, slots=True)
class PlainOutcome:
    """The parts of a task's result, or why it failed."""

    parts: Sequence[dict[str, Any]] = ()
    failure: str | None = None


def developer_python(source: Path) -> Path:
    """Return the Python of the active virtual environment, or else of the project's, or ours.

    Raises:
        UsageError: the active environment has no Python.
    """
    if active := os.environ.get("VIRTUAL_ENV"):
        python = Path(active, "bin", "python").absolute()
        if not python.is_file():
            why = f"the active virtual environment has no Python: {python} is missing"
            raise UsageError(why, hint="activate the project's environment, or unset VIRTUAL_ENV")
        return python
    folder = source if source.is_dir() else source.parent
    own = (folder / name / "bin" / "python" for name in (".venv", "venv"))
    return next(filter(Path.is_file, own), Path(sys.executable))


@dataclass(frozen=True, slots=True)
class PlainAgent:
    """An agent that uses the SDK, or else a program with a `command` in the directory `source`."""

    source: Path
    python: Path
    command: tuple[str, ...] = ()

    def run(
        self,
        parts: Sequence[dict[str, Any]],
        owner: str,
        call: HostCall,
        variables: Mapping[str, str],
    ) -> PlainOutcome:
        """Run a task from `owner` in a new process, on this terminal. Raises UsageError.

        `variables` take precedence over this process's environment.
        """
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            ours, theirs = map(stack.enter_context, socket.socketpair())
            keyboard = os.dup(0)
            stack.callback(os.close, keyboard)
            settings = {"channel": theirs.fileno(), "keyboard": keyboard, "sdk": str(SDK)}
            _write_modules(folder, settings | _task_forms(parts, owner))
            (folder / "stdin").write_text(text_of(list(parts)), "utf-8")
            stdin = stack.enter_context((folder / "stdin").open("rb"))
            stdout = stack.enter_context((folder / "stdout").open("w+b"))
            environment = self._environment(folder, variables)
            argv = self._argv(folder, environment["PATH"])
            try:
                process = subprocess.Popen(
                    argv,
                    cwd=self.source if self.source.is_dir() else self.source.parent,
                    env=environment,
                    stdin=stdin if self.command else None,
                    stdout=stdout if self.command else None,
                    pass_fds=(theirs.fileno(), keyboard),
                )
            except OSError as failure:
                raise UsageError(f"could not run {argv[0]}: {failure.strerror}") from failure
            stack.enter_context(process)
            stack.callback(process.kill)
            theirs.close()
            outcome = _converse(ours, call)
            if outcome is None and (process.wait() or not self.command):
                return PlainOutcome(failure=f"the program ended with exit code {process.wait()}")
            process.wait()
            stdout.seek(0)
            text = stdout.read().decode(errors="replace").removesuffix("\n")
            return outcome or PlainOutcome([{"text": text}])

    def _environment(self, folder: Path, variables: Mapping[str, str]) -> dict[str, str]:
        environment = {**os.environ, **variables}
        for name, first in (("PATH", self.python.parent), ("PYTHONPATH", folder)):
            environment[name] = os.pathsep.join(filter(None, (str(first), environment.get(name))))
        # New bytecode would stop the same project on a node, which has not approved it.
        environment["PYTHONDONTWRITEBYTECODE"] = "1"
        environment["PYTHONUNBUFFERED"] = "1"
        if self.command:
            environment.setdefault("PYTHONBREAKPOINT", f"{_GUEST}.set_trace")
        return environment

    def _argv(self, folder: Path, search_path: str) -> list[str]:
        if self.command:
            program, *arguments = self.command
            found = None if "/" in program else shutil.which(program, path=search_path)
            return [found or program, *arguments]
        mains = [self.source / name for name in MAIN_NAMES]
        main = next(filter(Path.is_file, mains), None) if self.source.is_dir() else self.source
        if main is None:
            raise UsageError(f"{self.source} has no {' or '.join(MAIN_NAMES)}")
        return [str(self.python), str(folder / f"{_GUEST}.py"), str(main)]


def _task_forms(parts: Sequence[dict[str, Any]], owner: str) -> dict[str, object]:
    """Return the task as the SDK gets it, and as `akshi_agent` does."""
    task_id = os.urandom(32).hex()
    message = {"messageId": "m-1", "role": "ROLE_USER", "parts": parts}
    described = {
        "id": task_id,
        "sender": owner,
        "principal": owner,
        "parts": parts,
        "text": text_of(list(parts)),
        "context_id": task_id,
        "message_id": "m-1",
        "metadata": {},
        "reference_task_ids": [],
    }
    task = {"id": task_id, "from": owner, "principal": owner, "message": message}
    return {"task": task, "described": described}


def _write_modules(folder: Path, settings: dict[str, object]) -> None:
    shutil.copyfile(Path(__file__).with_name("plain_guest.py"), folder / f"{_GUEST}.py")
    module = Path(in_jail.__file__).with_name("akshi_agent.py")
    (folder / module.name).write_text(module.read_text("utf-8") + _ADAPTATION, "utf-8")
    (folder / "settings.json").write_text(json.dumps(settings), "utf-8")


def _converse(connected: socket.socket, call: HostCall) -> PlainOutcome | None:
    """Make the child's host calls until it reports its outcome. Return None if it exits first."""
    with connected.makefile("rb") as lines:
        for line in lines:
            kind, *content = json.loads(line)
            reply = call(*content) if kind == "call" else None
            with suppress(ConnectionError):  # it has exited, and its exit code says why
                connected.sendall(f"{json.dumps(reply)}\n".encode())
            if kind == "answer":
                return PlainOutcome(content[0])
            if kind == "failed":
                return PlainOutcome(failure=content[0])
    return None
