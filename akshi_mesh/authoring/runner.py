"""Install, import and test an agent that uses the Python SDK in tier 2, without a node."""

import secrets
import socket
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import trio

from akshi_mesh.authoring import locks
from akshi_mesh.authoring.environments.companions import models_path
from akshi_mesh.authoring.environments.inputs import named_pylocks
from akshi_mesh.authoring.environments.lock import main_file
from akshi_mesh.authoring.environments.resolve import locked_sources, update_lock
from akshi_mesh.authoring.environments.store import CodeStore, StoredCode
from akshi_mesh.authoring.environments.uv_project import UV_TOML
from akshi_mesh.authoring.foreign import find_workspace
from akshi_mesh.authoring.libraries import ImportFailed
from akshi_mesh.authoring.requirements import FILES, PYPROJECT
from akshi_mesh.authoring.specs import spec_of, with_mounts
from akshi_mesh.authoring.testing import JailedAgents
from akshi_mesh.authoring.trial import ProgramTrial
from akshi_mesh.config.limits import with_default_limits
from akshi_mesh.config.model import Config
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation import diagnostics
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.home import Home
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.agents.worker_session import limits_of
from sandbox.errors import ProtocolBroken
from sandbox.jail.launcher import EXIT_MEMORY
from sandbox.rules.data_folders import advice
from sandbox.runtimes.base import Assignment, Worker
from sandbox.runtimes.native.loopback.network import JailSockets
from sandbox.runtimes.native.loopback.tasks import TaskTable
from sandbox.runtimes.native.output import ProgramLog
from sandbox.runtimes.native.program import Program, probe
from sandbox.runtimes.native.runner.channel import RunnerChannel
from sandbox.runtimes.native.runner.code import RunnerCode
from sandbox.runtimes.native.runtime import NativeRuntime


def require_jail(config: Config) -> None:
    """Raise UsageError, with the fix that `doctor` gives, unless tier 2 can run here."""
    if config.sandbox.minimum == "microvm":
        raise UsageError(
            'this node refuses tier 2, because [sandbox] has minimum = "microvm"',
            hint="serve the agent with akshi_agent.serve, and add it with --tier 3",
        )
    jail = probe()
    if jail.level != "full":
        why = f"this machine cannot run tier 2: {jail.why}"
        raise UsageError(why, hint=jail.hint)


def requirement_files(source: Path) -> list[Path]:
    """Return the files, existing or not, that can list the libraries of the agent at `source`."""
    folder = source if source.is_dir() else source.parent
    names = (*FILES, *locks.READERS, UV_TOML, f"{main_file(source).name}.lock")
    files = [*(folder / name for name in names), *named_pylocks(folder)]
    if (root := find_workspace(folder)[0]) != folder.resolve():
        files += (root / name for name in (locks.UV_LOCK, PYPROJECT, UV_TOML))
    return files


def install_code(home: Home, spec: AgentSpec) -> RunnerCode:
    """Lock and install the agent's libraries if they have changed, and copy its source.

    Call `require_jail` first, so that nothing is downloaded in vain.
    """
    source = Path(spec.source)
    if (models := models_path(source)).is_symlink():
        why = f"{models} is a symlink, which cannot be part of an agent's source"
        raise UsageError(why, hint="replace it with a copy")
    sources = []
    if not source.resolve().is_relative_to(home.packages_path.resolve()):  # that lock is signed
        update_lock(source, diagnostics.note)
        sources = locked_sources(source)
    store = CodeStore(home)
    code = store.copy(spec)
    store.install(code, diagnostics.note, sources=sources)
    return code


def try_import(spec: AgentSpec, code: RunnerCode) -> None:
    """Import an installed agent in its jail, without permissions. Raises UsageError."""
    if why := trio.run(import_failure, spec, code):
        raise ImportFailed(f"{Path(spec.source).name} cannot start:\n{why}")


async def import_failure(spec: AgentSpec, code: RunnerCode) -> str:
    """Return why an installed agent cannot be imported in its jail, or "" if it can."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        trial = _ImportTrial(spec, (), is_server=False, lacks_network=False, channel=ours)
        image = NativeRuntime(lines=trial).image_of(spec, code)
        await trial.run_image(image, theirs.fileno())
    return trial.failure.strip()


@dataclass(eq=False, kw_only=True)
class _ImportTrial(ProgramTrial):
    channel: socket.socket
    failure: str = ""

    async def _watch(self, program: Program, sockets: JailSockets) -> None:
        del sockets
        await program.stdin.aclose()
        self.failure = f"the import took over {self.spec.wall_clock_s:g} s"
        with trio.move_on_after(self.spec.wall_clock_s) as waiting:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._read_hello, waiting)
                await self._has_ended.wait()
                self.failure = f"it exited with code {self._code}{self._error_suffix()}"
                if self._code == EXIT_MEMORY:
                    self.failure = f"it needs over {self.spec.memory_mb} MiB (memory_mb)"
                waiting.cancel()

    async def _read_hello(self, waiting: trio.CancelScope) -> None:
        table = TaskTable(lambda *_: None)  # the agent gets no task
        log = ProgramLog(self, self.spec.name)
        try:
            hello = await RunnerChannel(self.channel, table, lambda *_: None, log).hello()
            self.failure = hello.error + advice(self.spec, hello.error, is_import=True)
        except (ProtocolBroken, trio.BrokenResourceError) as broken:
            self.failure = str(broken) or "it closed its connection to the node"
        waiting.cancel()


class RunnerAgents(JailedAgents):
    """Makes `akshi_testing.ask` run agents in tier 2, with a new process for each task."""

    def __init__(self, host: Any, home: Home, mounts: Sequence[str] = ()) -> None:
        super().__init__(host)
        spec = with_default_limits(spec_of("tested", "agent.py", {Capability.INFERENCE: ()}), 2)
        self._spec = with_mounts(spec, mounts, home.path)
        self._home = home
        self._native = NativeRuntime(lines=self, code=StoredCode(CodeStore(home)))

    def log_guest_line(self, *, agent: str, task_id: bytes, level: str, text: str) -> None:
        del agent, task_id, level
        print(escape_text(text, lines=True))  # pytest shows it on the terminal

    async def _serve(self) -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(self._native.run)
            await self._serve_tests()
            nursery.cancel_scope.cancel()

    async def _start(self, path: str) -> tuple[AgentSpec, Worker]:
        spec = replace(self._spec, source=path)
        if path not in self._images:
            await trio.to_thread.run_sync(install_code, self._home, spec)
            self._images[path] = await self._native.prepare(spec)
        worker = await self._native.start(self._images[path], limits_of(spec))
        worker.assign(Assignment(secrets.token_hex(), None, dict, lambda: None, lambda: None))
        return spec, worker
