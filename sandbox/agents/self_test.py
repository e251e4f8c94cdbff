"""Check that agents work on this machine, by running a tiny agent that makes one SQL query.

The test uses the real zygote, compiler, worker and database process, each in its jail. It leaves no
files behind.
"""

import json
import secrets
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from sandbox.agents.databases import Databases
from sandbox.errors import ActFailed, SandboxError, WorkerLost, first_of
from sandbox.hostcall import Answer, AttemptLimits, Call, Faulted, GuestReturned, Run
from sandbox.rules.sql import Statement
from sandbox.runtimes.wasm.code_cache import KEY_BYTES
from sandbox.runtimes.wasm.compiler import Compiler
from sandbox.runtimes.wasm.runtime import start_worker
from sandbox.runtimes.wasm.zygote import COMMAND, WorkerProcess, Zygote

TIMEOUT_S: Final = 120.0  # normally under a second, but far longer on a slow, busy machine
_AGENT: Final = Path(__file__).with_name("self_test.wat")
_LIMITS: Final = AttemptLimits(fuel=1_000)
_SQL: Final = "SELECT 6 * 7"
_ROWS: Final = [[42]]


@dataclass(slots=True)
class SelfTestErrors:
    """The error message from each part of the sandbox self-test, or "" if there was none.

    The database part is skipped if the test agent cannot start.
    """

    agent: str = ""
    database: str = ""


async def self_test(*, jail_required: bool, command: Sequence[str] = COMMAND) -> SelfTestErrors:
    """Run the test agent in a zygote that `command` starts, and return any errors."""
    errors = SelfTestErrors()
    try:
        with tempfile.TemporaryDirectory() as folder, trio.move_on_after(TIMEOUT_S) as timeout:
            async with trio.open_nursery() as nursery:
                zygote = Zygote(command=command, jail_required=jail_required)
                await nursery.start(zygote.run)
                await _run_agent(zygote, Path(folder), errors)
                nursery.cancel_scope.cancel()
        if timeout.cancelled_caught:
            errors.agent = f"no response within {TIMEOUT_S:g} s"
    except* (SandboxError, OSError) as failures:
        errors.agent = str(first_of(failures))
    return errors


async def _run_agent(zygote: Zygote, folder: Path, errors: SelfTestErrors) -> None:
    from wasmtime import wat2wasm  # a node loads wasmtime only in its zygote

    path = folder / "agent.wasm"
    path.write_bytes(wat2wasm(_AGENT.read_bytes()))
    compiler = Compiler(zygote, directory=folder, key=secrets.token_bytes(KEY_BYTES))
    with (await compiler.compiled(path)).code as code:
        worker = await start_worker(zygote, code, _LIMITS)
    async with worker:
        try:
            await _run_task(worker, Databases(folder, zygote), errors)
        except WorkerLost:
            errors.agent = f"its process exited: {(await worker.wait()).explained}"


async def _run_task(worker: WorkerProcess, databases: Databases, errors: SelfTestErrors) -> None:
    await worker.send(Run(_LIMITS, _SQL))
    rows = ""
    frame = await worker.receive()
    if isinstance(frame, Call):
        try:
            rows = await databases.query("test", b"test", Statement(str(frame.arguments[0]), ()))
            if json.loads(rows)["rows"] != _ROWS:
                errors.database = f"{_SQL} returned {rows}"
        except ActFailed as failure:
            errors.database = failure.why
        finally:
            databases.close()
        await worker.send(Answer(frame.number, rows))
        frame = await worker.receive()
    if isinstance(frame, Faulted):
        errors.agent = frame.why
    elif not (isinstance(frame, GuestReturned) and frame.ok and frame.text == rows):
        errors.agent = f"expected the test agent to return the query's rows, got {frame}"
