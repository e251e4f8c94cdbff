"""Run an agent's tests, with pytest in this process and the agent in its real runtime and jail.

In a test, `akshi_testing.ask("clerk.py", "hello")` starts a worker just as a node does. The test's
handlers respond to the agent's host calls, so no node is needed.
"""

import json
import shlex
import sys
import threading
import warnings
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any, Self

import trio

from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.authoring.start_check import own_runtime
from akshi_mesh.config.limits import with_default_limits
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.presentation import diagnostics
from akshi_mesh.presentation.escape import escape_text
from sandbox.agent_spec import AgentSpec
from sandbox.agents.worker_session import limits_of
from sandbox.errors import Fault, FaultCode, MalformedInput
from sandbox.formats import guest_json, json_cbor
from sandbox.formats.agent_schemas import ADD_TAG, union_warning
from sandbox.hostcall import Answer, AttemptLimits, Call, Faulted, GuestReturned, Run
from sandbox.runtimes.base import Image, StartFailed, Worker
from sandbox.runtimes.python.source import SDK, read_source
from sandbox.runtimes.wasm.schemas import query
from sandbox.runtimes.wasm.zygote import Zygote


def run_tests(folder: Path, arguments: Sequence[str], jail: JailedAgents | None) -> None:
    """Run pytest in `folder`. Without `jail`, the agents under test run in this process.

    Raises:
        UsageError: pytest is not installed.
        CommandFailed: a test failed, or no tests were found.
    """
    try:
        pytest = import_module("pytest")
    except ImportError as missing:
        # -I ignores a local pip.py
        hint = f"{shlex.quote(sys.executable)} -I -m pip install pytest"
        raise UsageError("pytest is not installed", hint=hint) from missing
    mock_host().install()
    if (packages := folder.absolute() / "src").is_dir():  # `uv run` installs these as editable
        sys.path.append(str(packages))
    with jail or nullcontext():
        exit_code = int(pytest.main([str(folder), "-p", "no:cacheprovider", *arguments]))
    if exit_code:
        raise CommandFailed("no test was found" if exit_code == 5 else "the tests failed")


def show_progress(note: str) -> None:
    if note:
        diagnostics.note(f"compiling the Python runtime, {note}")


def mock_host() -> Any:
    """Import the SDK's `akshi_testing`."""
    if str(SDK) not in sys.path:
        sys.path.append(str(SDK))
    return import_module("akshi_testing")


class JailedAgents:
    """A context manager that makes `akshi_testing.ask` run agents in the jail.

    The workers are driven by a trio loop in a background thread.
    """

    def __init__(self, host: Any, *, needs_jail: bool = True) -> None:
        self._needs_jail = needs_jail
        self._host = host  # the module `akshi_testing`
        self._images: dict[str, Image] = {}
        self.failures: dict[str, str] = {}  # the last failure of each agent, by path
        self._ready = threading.Event()
        self._over = trio.Event()
        self._thread = threading.Thread(target=trio.run, args=(self._serve,), daemon=True)
        self._token: trio.lowlevel.TrioToken | None = None

    def __enter__(self) -> Self:
        self._thread.start()
        self._ready.wait()
        self._host.run_agent = self.run
        return self

    def __exit__(self, *_: object) -> None:
        self._host.run_agent = self._host.run_here
        if self._token is not None:
            self._token.run_sync_soon(self._over.set)
        self._thread.join()

    async def _serve(self) -> None:
        try:
            zygote = Zygote(jail_required=self._needs_jail)
            async with own_runtime(zygote, show_progress) as self._runtime:
                await self._serve_tests()
        finally:
            self._ready.set()

    async def _serve_tests(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self._ready.set()
        await self._over.wait()
        for image in self._images.values():
            image.close()

    def run(self, path: str, task: str) -> str:
        """Run the agent at `path` and return its result. Raises `akshi_testing.Err` on failure."""
        assert self._token is not None, "the agent runtime did not start"
        return trio.from_thread.run(self._run, path, task, trio_token=self._token)

    async def _start(self, path: str) -> tuple[AgentSpec, Worker]:
        spec = replace(with_default_limits(spec_of("tested", path, {})), renews_fuel=True)
        if path not in self._images:
            self._images[path] = await self._runtime.prepare(spec)
            if spec.is_python and b"typed" in read_source(Path(path)).order:
                await self._warn_of_unions(self._images[path], limits_of(spec))
        return spec, await self._runtime.start(self._images[path], limits_of(spec))

    async def _run(self, path: str, task: str) -> str:
        ended: list[Answer] = []
        spec, worker = await self._start(path)
        try:
            with trio.move_on_after(spec.wall_clock_s):
                await worker.send(Run(limits_of(spec), task))
                while True:
                    match await worker.receive():
                        case Call() as call:
                            for answer in await self._frames(call, ended, spec):
                                await worker.send(answer)
                        case GuestReturned(ok=True, text=text):
                            return text
                        case GuestReturned(text=why) | Faulted(why=why):
                            self.failures[path] = why
                            raise self._host.Err(escape_text(why, lines=True))
            raise self._host.Err(f"no result within {spec.wall_clock_s:g} s")
        finally:
            worker.kill()
            worker.close()

    async def _warn_of_unions(self, image: Image, limits: AttemptLimits) -> None:
        with suppress(MalformedInput, StartFailed):  # the task itself reports a failed import
            schemas = await query(await self._runtime.start(image, limits), limits)
            if schemas and (warning := union_warning(json.loads(schemas)["input_schema"])):
                warnings.warn(f"{warning}; {ADD_TAG}", stacklevel=1)

    async def _frames(self, call: Call, ended: list[Answer], spec: AgentSpec) -> list[Answer]:
        """Handle a host function call from the agent under test, and return the responses to send.

        The result of an asynchronous call is queued in `ended` until the agent calls `task.next`.
        In tier 2, every call is asynchronous, and gets its result at once.
        """
        if call.function == "task.next":
            first = [ended.pop(0)] if ended else []
            return [*first, Answer(call.number, str(first[0].number) if first else "")]
        answer = Answer(call.number, await self._answer(call))
        if call.is_started and not spec.is_native:
            ended.append(answer)
            return []
        return [answer]

    async def _answer(self, call: Call) -> str | Fault:
        """Respond to an agent's host function call, using the handler that the test registered."""
        arguments = tuple(
            guest_json.write(json_cbor.loads(arg, is_long=True)) if isinstance(arg, bytes) else arg
            for arg in call.arguments
        )
        if call.function == "task.log" and call.function not in self._host.host_handlers():
            arguments = (arguments[0], escape_text(str(arguments[1]), lines=True))
        try:
            answer: str = self._host.call_host(call.function, arguments)
        except self._host.Err as refused:
            code = refused.value.code.name.lower().replace("_", "-")
            return Fault(FaultCode(code), refused.value.why)
        return answer
