"""Check that a tier 1 agent can start by running it once in its jail, with no permissions.

All of the agent's requests are refused. After a refusal, errors are expected, so only a missing
library counts as a failure.
"""

import json
import os
import secrets
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import trio

from akshi_mesh.authoring.specs import COMPILED, spec_of
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.home import shared_cache
from sandbox.agents.worker_session import limits_of
from sandbox.errors import Fault, FaultCode, InvalidAgent, JailMissing, SandboxError
from sandbox.formats.agent_schemas import union_warning
from sandbox.hostcall import Answer, Call, Faulted, GuestReturned, Run
from sandbox.runtimes.base import Worker
from sandbox.runtimes.python.source import LIBRARIES, read_source
from sandbox.runtimes.scan import Level, trial_needs_jail
from sandbox.runtimes.wasm.code_cache import KEY_BYTES
from sandbox.runtimes.wasm.compiler import Compiler
from sandbox.runtimes.wasm.runtime import WasmRuntime
from sandbox.runtimes.wasm.zygote import Zygote

NO_MODULE: Final = "No module named"
CALLS_MAX: Final = 4_096  # host calls during import
RANDOM_BYTES_MAX: Final = 65_536
_IMPORT: Final = """\
import importlib
import traceback

import akshi

def answer(task):
    try:
        agent = importlib.import_module(task.text)
    except (Exception, SystemExit) as why:
        place = traceback.extract_tb(why.__traceback__)[-1]
        where = "" if place.filename.startswith("<") else f"{place.filename} line {place.lineno}: "
        is_located = isinstance(why, (ImportError, SyntaxError))
        return f"{'' if is_located else where}{type(why).__name__}: {why}"
    if not hasattr(agent, "WitWorld"):
        if not callable(getattr(agent, "answer", None)):
            return "it has no function answer(task)"
        try:
            akshi.agent(agent.answer)
        except TypeError as mistake:
            return str(mistake)
    if signature := akshi._agent.signature_of(getattr(agent, "answer", None)):
        return signature.schemas["input_schema"].get("$comment", "")
    return ""
"""


async def start_failure_reason(
    runtime: WasmRuntime,
    source: Path,
    memory_mb: int,
    features: Collection[str] = (),
    on_warning: Callable[[str], None] = lambda _: None,
) -> str:
    """Return why a component or Python agent cannot start within `memory_mb`, or "" if it can.

    `features` lists the WebAssembly features that a component may use. `on_warning` is told of a
    typed agent's unreachable classes.

    Raises:
        JailMissing: this machine has no jail to run the agent in.
    """
    try:
        if source.suffix == COMPILED:
            return await _Trial(runtime, memory_mb, tuple(features)).run(source, None)
        with tempfile.TemporaryDirectory() as folder:
            trial = Path(folder, "trial_of_the_start.py")
            main = await trio.to_thread.run_sync(_write_trial, source, trial)
            why = await _Trial(runtime, memory_mb).run(trial, main)
        if warning := union_warning({"$comment": why}):
            on_warning(warning)
        return "" if warning else why
    except JailMissing:
        raise
    except SandboxError as failure:
        return failure.why if isinstance(failure, InvalidAgent) else str(failure)


async def try_start_offline(
    source: Path,
    memory_mb: int,
    on_progress: Callable[[str], None] = lambda _: None,
    *,
    features: Collection[str] = (),
    minimum: Level = "jail",
    on_warning: Callable[[str], None] = lambda _: None,
) -> str:
    """Test-start an agent without a running node. Return why it failed, or "" on success."""
    zygote = Zygote(jail_required=trial_needs_jail(minimum))
    async with own_runtime(zygote, on_progress) as runtime:
        try:
            return await start_failure_reason(runtime, source, memory_mb, features, on_warning)
        except JailMissing as failure:
            missing = failure  # raise it outside the nursery to avoid an ExceptionGroup
    raise missing


@asynccontextmanager
async def own_runtime(
    zygote: Zygote, on_progress: Callable[[str], None]
) -> AsyncIterator[WasmRuntime]:
    """Run `zygote`, and yield a runtime that needs no node."""
    async with trio.open_nursery() as nursery:
        key = secrets.token_bytes(KEY_BYTES)
        await nursery.start(zygote.run)
        with tempfile.TemporaryDirectory() as cache:
            shared = shared_cache(os.environ)
            yield WasmRuntime(
                zygote,
                Compiler(
                    zygote, directory=Path(cache), key=key, shared=shared, on_progress=on_progress
                ),
            )
        nursery.cancel_scope.cancel()


def _write_trial(source: Path, trial: Path) -> str:
    """Write a wrapper agent at `trial` for testing that the agent at `source` can be imported.

    Return the name of the module to import.
    """
    order = json.loads(read_source(source).order)
    folder = trial.with_name(LIBRARIES)
    for name, (_, file, text) in order["modules"].items():
        if name != "akshi_main":  # the runtime adds it
            (folder / file).parent.mkdir(parents=True, exist_ok=True)
            is_data = text.startswith("\0")
            (folder / file).write_bytes(text[1:].encode("latin-1") if is_data else text.encode())
    trial.write_text(_IMPORT)
    return str(order["main"])


@dataclass(eq=False)
class _Trial:
    """A single test run of a WebAssembly agent, to check that it starts."""

    runtime: WasmRuntime
    memory_mb: int
    features: tuple[Any, ...] = ()
    _was_refused: bool = False
    # Results of asynchronous calls, until `task.next` collects them.
    _ended: list[Answer] = field(default_factory=list)

    async def run(self, path: Path, module: str | None) -> str:
        """Start the agent at `path` in a worker process, and have it import `module`, if given.

        Return an error message, or "" if the agent can start.
        """
        spec = replace(
            spec_of("tried", str(path), {}), memory_mb=self.memory_mb, wasm_features=self.features
        )
        limits = limits_of(spec)
        with closing(await self.runtime.prepare(spec)) as image:
            worker = await self.runtime.start(image, limits)
            why = "" if module is None else f"no result within {spec.wall_clock_s:g} s"
            try:
                if module is not None:
                    message = {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": module}]}
                    task = {"id": "00" * 32, "from": "did:key:zTest", "message": message}
                    with trio.move_on_after(spec.wall_clock_s):
                        await worker.send(Run(limits, json.dumps(task)))
                        why = await self._serve(worker)
            finally:
                worker.kill()
                worker.close()
        return escape_text(why[:2_000]) if not self._was_refused or NO_MODULE in why else ""

    async def _serve(self, worker: Worker) -> str:
        for _ in range(CALLS_MAX):
            match await worker.receive():
                case Call() as call:
                    for answer in self._frames(call):
                        await worker.send(answer)
                case GuestReturned(ok=True, text=text):
                    return _text_of(text)
                case GuestReturned(text=why) | Faulted(why=why):
                    return why or "it failed without an error message"
        return f"it made more than {CALLS_MAX} host calls during import"

    def _frames(self, call: Call) -> list[Answer]:
        if call.function == "task.next":
            first = [self._ended.pop(0)] if self._ended else []
            return [*first, Answer(call.number, str(first[0].number) if first else "")]
        answer = Answer(call.number, self._answer(call))
        if call.is_started:
            self._ended.append(answer)
        return [] if call.is_started else [answer]

    def _answer(self, call: Call) -> str | Fault:
        match call.function, call.arguments:
            case "task.log" | "task.wait" | "task.write" | "task.progress", _:
                return ""
            case "task.now", _:
                return str(time.time_ns() // 1_000_000)
            case "task.random", (int(count),) if 0 <= count <= RANDOM_BYTES_MAX:
                return secrets.token_hex(count)
            case "task.is-cancelled", _:
                return "false"
        self._was_refused = True
        return Fault(FaultCode.UNAVAILABLE, "requests are disabled during the test run")


def _text_of(result: str) -> str:
    """Extract the text from a test run's result, which the agent under test may have forged."""
    try:
        answer = json.loads(result[:RANDOM_BYTES_MAX])
        parts = answer["parts"] if isinstance(answer, dict) else answer
        return "".join(part.get("text", "") for part in parts)
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        return "its result is not a valid message"
