"""Check that a new agent can start by running it once in its jail, with no permissions.

The agent gets at most an empty task, and all of its requests are refused. Once either has happened,
errors are expected, so only a missing library counts as a failure. The same applies if the failure
may be due to the test run having no network.
"""

import array
import fcntl
import math
import os
import re
import socket
import termios
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import trio

from akshi_mesh.authoring.editable import why_not_importable
from akshi_mesh.authoring.libraries import ImportFailed
from akshi_mesh.authoring.start_check import try_start_offline
from akshi_mesh.authoring.testing import show_progress
from akshi_mesh.config.limits import PYTHON_MEMORY_MB
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation import diagnostics
from akshi_mesh.presentation.escape import escape_text
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.errors import Fault, FaultCode, JailMissing, ProgramNotStarted
from sandbox.formats.agent_schemas import ADD_TAG
from sandbox.jail.launcher import EXIT_MEMORY
from sandbox.kernel import libc
from sandbox.pacing.rate import LoopShare
from sandbox.runtimes.base import ProcessLabel
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.native.loopback import tasks
from sandbox.runtimes.native.loopback.json_responses import refusal
from sandbox.runtimes.native.loopback.network import JailSockets, ProgramNetwork
from sandbox.runtimes.native.loopback.server import LOOPBACK, WebRequest, WebResponse
from sandbox.runtimes.native.program import Program, probe, running
from sandbox.runtimes.native.runtime import NativeRuntime
from sandbox.runtimes.scan import Level

START_S: Final = 60.0  # large frameworks take 5 s to load, or ten times that on a busy machine
CARD_S: Final = 10.0  # time for a listening program to serve an agent card or request a task
LAST_S: Final = 2.0  # time for a program that has started its task to fail on a missing library
_POLL_S: Final = 0.05
_PORTS_MAX: Final = 8
_TAIL_BYTES: Final = 4_096
_CARDS: Final = ("/.well-known/agent-card.json", "/.well-known/agent.json")
_LISTENING: Final = "0A"  # the LISTEN state in /proc/net/tcp
_MISSING: Final = ("No module named", "Cannot find module", "Cannot find package")
_NETWORK: Final = frozenset({Capability.HTTP_FETCH, Capability.MCP, Capability.A2A})
_NO_NETWORK: Final = re.compile(
    r"(?i)connection refused|econnrefused|connecterror|network is unreachable|name resolution"
)
_CODE_ERROR: Final = re.compile(r"(Syntax|Indentation|Name|Import|Reference)Error|can't open file")
USE_RUNNER: Final = (
    "define `answer` without calling it, and add its file with --tier 2 and without --command"
)
_SKIP_HINT: Final = "use --no-trial to add it anyway"


# --- tier 1 ---------------------------------------------------------------------------------------


def _note_union(warning: str) -> None:
    diagnostics.note(f"{warning}; {ADD_TAG}")


def try_agent(
    source: Path,
    minimum: Level = "jail",
    *,
    memory_mb: int = PYTHON_MEMORY_MB,
    hint: str = f"fix it, or {_SKIP_HINT}",
) -> None:
    """Check that a Python agent can start, by importing its code in the sandboxed runtime.

    Raises:
        UsageError: the import failed.
    """
    try:
        why = trio.run(
            partial(try_start_offline, minimum=minimum, on_warning=_note_union),
            source,
            memory_mb,
            show_progress,
        )
    except JailMissing as missing:
        diagnostics.note(f"skipped the test run: {missing}")
        return
    if why:
        raise ImportFailed(f"{source.name} cannot start: {why}", hint=hint)


# --- tier 2 ---------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class TriedProgram:
    """The port and concurrency of a native agent, as detected by starting it once as a test.

    A field is None if the test run could not determine it.
    """

    port: int | None = None  # its A2A port, or 0 if it is not a server
    overlaps: bool | None = None  # whether it handles tasks concurrently
    is_silent: bool = False  # it exited without reading its task or printing anything


def try_program(
    spec: AgentSpec, *, hidden: Sequence[str], is_server: bool, gets: Collection[Capability] = ()
) -> TriedProgram:
    """Check that a native agent can start, by running it until it waits for a task.

    `is_server` indicates that its source looks like an A2A server. `gets` lists the capabilities
    that it will be granted.

    Raises:
        UsageError: the agent exited with an error, or has no way to receive a task.
    """
    jail = probe()
    if not libc.LINUX:  # the user may still want to package it for another node
        diagnostics.note(
            f"the agent will not start here, because native agents need Linux: {jail.remedy}"
        )
        return TriedProgram()
    if spec.tier != 2 or jail.level != "full":  # never run with less isolation than configured
        diagnostics.note(
            f"skipped the test run: {jail.why if spec.tier == 2 else 'it needs a microVM'}"
        )
        return TriedProgram()
    is_server = is_server or bool(spec.a2a_port)
    lacks_network = not _NETWORK.isdisjoint(gets)
    return trio.run(ProgramTrial(spec, tuple(hidden), is_server, lacks_network).run)


@dataclass(eq=False)
class ProgramTrial:
    """A single test run of a native agent."""

    spec: AgentSpec
    hidden: tuple[str, ...]
    is_server: bool
    lacks_network: bool  # the real agent will have network access that this run does not
    directory: Path | None = None  # the conversation directory, for an ACP agent
    _wants_task: bool = False
    _wants_many: bool = False
    _was_refused: bool = False
    _is_silent: bool = False
    _code: int | None = None
    _has_ended: trio.Event = field(default_factory=trio.Event)
    _printed: dict[str, bytes] = field(default_factory=lambda: {"out": b"", "err": b""})

    def log_guest_line(self, *, agent: str, task_id: bytes, level: str, text: str) -> None:
        """Discard an agent log line, because the test run reads the program's output directly."""

    async def run(self) -> TriedProgram:
        return await self.run_image(await NativeRuntime(lines=self).prepare(self.spec))

    async def run_image(self, image: NativeImage, channel: int = -1) -> TriedProgram:
        network = ProgramNetwork(
            image.authority,
            self._respond,
            LoopShare(),
            serve_postgres=partial(self._refuse_database, image),
            is_for_postgres=image.endpoints.is_for_postgres,
        )
        ours, theirs = socket.socketpair()
        with ours, theirs:
            memory_bytes = self.spec.memory_mb << 20
            policy = image.policy(
                loopback=theirs.fileno(),
                memory_bytes=memory_bytes,
                hidden=self.hidden,
                directory=self.directory,
                channel=channel,
            )
            try:
                async with running(policy, "full") as program:
                    sockets = JailSockets.receive(ours)
                    if sockets is None:
                        why = f"the jail launcher ended with exit code {await program.wait()}"
                        raise ProgramNotStarted(policy.argv[0], why=why)
                    with closing(sockets):
                        async with trio.open_nursery() as nursery:
                            nursery.start_soon(network.run, sockets)
                            nursery.start_soon(self._wait_ended, program)
                            outcome = await self._watch(program, sockets)
                            nursery.cancel_scope.cancel()
            except ProgramNotStarted as failure:
                outcome = failure.why
        if isinstance(outcome, str):
            raise UsageError(f"{self.spec.name} cannot start: {outcome}; {_SKIP_HINT}")
        return TriedProgram(outcome, None if outcome is None else self._wants_many, self._is_silent)

    async def _respond(self, request: WebRequest) -> WebResponse:
        if request.host == tasks.HOST and request.path in tasks.PATHS:
            self._wants_task = True
            self._wants_many = request.target.endswith("tasks=many")
            await trio.sleep_forever()
        self._was_refused = True
        return refusal(Fault(FaultCode.UNAVAILABLE, "requests are disabled during the test run"))

    async def _refuse_database(
        self, image: NativeImage, connected: trio.socket.SocketType, host: str
    ) -> None:
        """Answer a driver as a node does before the first task."""
        from sandbox.runtimes.native.loopback.postgres.relay import PostgresRelay

        self._was_refused = True
        no_tasks = tasks.TaskTable(lambda *_: None)
        relay = PostgresRelay(
            self.spec.name,
            (),
            no_tasks,
            ProcessLabel(),
            retire=lambda: None,
            authority=image.authority,
        )
        await relay.serve(connected, host)

    async def _wait_ended(self, program: Program) -> None:
        async def read(name: str, stream: trio.abc.ReceiveStream) -> None:
            async for chunk in stream:
                self._printed[name] = (self._printed[name] + chunk)[-_TAIL_BYTES:]

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read, "out", program.stdout)
            nursery.start_soon(read, "err", program.stderr)
        self._code = await program.wait()
        self._has_ended.set()

    async def _watch(self, program: Program, sockets: JailSockets) -> int | str | None:
        """Watch a native agent start, and detect how it receives tasks.

        Return its A2A port, 0 if it is not a server, None if that is unknown, or an error message.
        """
        was_sent = False
        with suppress(trio.BrokenResourceError):
            await program.stdin.send_all(b" ")  # if this byte is consumed, the program reads stdin
            was_sent = True
        port = self.spec.a2a_port
        ports = list[int]()
        deadline = trio.current_time() + START_S
        card_deadline = math.inf
        while trio.current_time() < min(deadline, card_deadline):
            if self._code is not None:
                # A program that does not wait for EOF may have failed on the probe byte.
                is_begun = not self.is_server and was_sent and _is_read(program)
                return await self._finish(program) if is_begun else self._ended(self._code)
            if not port and self._wants_task:
                return 0
            if (not port and _is_read(program)) or (self._was_refused and not self.is_server):
                return await self._finish(program)
            ports = _listening(program.pid, sockets)
            for candidate in dict.fromkeys([port, *ports] if port else ports):
                if await _has_card(sockets.way_in, candidate):
                    wrong = (
                        f"it listens on port {candidate}, not {port}: use --a2a-port {candidate}"
                    )
                    return candidate if port in (0, candidate) else wrong
            if ports:
                card_deadline = min(card_deadline, trio.current_time() + CARD_S)
            await trio.sleep(_POLL_S)
        if ports:
            return (
                f"it listens on port {ports[0]}, but has no A2A card at {LOOPBACK}{_CARDS[0]}; a "
                "native agent must receive tasks over A2A, on standard input, or from "
                "akshi_agent.serve"
            )
        if self.is_server and not self._may_need_network():
            return f"it did not listen within {START_S:g} s{self._error_suffix()}; check --command"
        diagnostics.note(f"the agent did not request a task within {START_S:g} s")
        return None

    async def _finish(self, program: Program) -> int | str:
        """Close the agent's stdin so that it runs an empty task, which triggers lazy imports.

        Return an error message if the agent then fails because a library is missing, or else 0.
        """
        await program.stdin.aclose()
        with trio.move_on_after(LAST_S):
            await self._has_ended.wait()
        return self._missing_library() or 0

    def _missing_library(self) -> str:
        words = self._error_suffix()
        if not self._code or not any(sign in words for sign in _MISSING):
            return ""
        remedy = why_not_importable(Path(self.spec.source), words) or (
            "list that library in the project, or install it into .venv or node_modules"
        )
        if "No module named 'akshi'" in words:  # the package of that name is a stranger's
            remedy = f"a program cannot import the SDK; {USE_RUNNER}"
        return f"it exited with code {self._code}{words}; {remedy}"

    def _ended(self, code: int) -> int | str | None:
        if why := self._missing_library():
            return why
        if self._was_refused:
            diagnostics.note("the test run was inconclusive: the agent needs the network to start")
            return None
        if code == EXIT_MEMORY:
            return f"it needs over {self.spec.memory_mb} MiB; raise memory_mb in [agents.limits]"
        if code and self._may_need_network():
            ending = f"it exited with code {code}{self._error_suffix()}"
            diagnostics.note(
                escape_text(
                    f"the test run was inconclusive because the agent had no network; {ending}"
                )
            )
            return None
        if code == 0 and self.spec.a2a_port:
            return f"it exited without listening on port {self.spec.a2a_port}; check --command"
        if code == 0 and self.is_server:
            return "it exited without starting its A2A server; set the start command with --command"
        if code == 0:
            self._is_silent = not self._printed["out"]
            return 0
        remedy = "fix the error, or set the start command with --command"
        return f"it exited with code {code}{self._error_suffix()}; {remedy}"

    def _may_need_network(self) -> bool:
        """Guess whether the program failed only because the test run has no network.

        Connections to closed ports are invisible to us, so this also checks the program's output.
        """
        printed = (self._printed["err"] + self._printed["out"]).decode(errors="replace")
        is_cut_off = self.lacks_network and not _CODE_ERROR.search(self._error_suffix())
        return self._was_refused or is_cut_off or bool(_NO_NETWORK.search(printed))

    def _error_suffix(self) -> str:
        """Return the last error line of the output, or else the last line, as a message suffix.

        The last line alone is not enough, because Node prints its version after an error.
        """
        text = (self._printed["err"] or self._printed["out"]).decode(errors="replace")
        lines = [line.strip() for line in text.splitlines() if line.strip()]
        errors = [line for line in lines if "Error" in line.partition(":")[0] and ": " in line]
        return f": {(errors or lines)[-1][:300]}" if lines else ""


def _is_read(program: Program) -> bool:
    """Return whether the program has read all of its standard input."""
    count = array.array("i", [0])
    fcntl.ioctl(program.stdin.fileno(), termios.FIONREAD, count)
    return count[0] == 0


def _listening(launcher: int, sockets: JailSockets) -> list[int]:
    """Return the ports that the program listens on in its network namespace."""
    ours = {str(os.fstat(listener.fileno()).st_ino) for listener in sockets.listeners}
    for pid in _process_tree(launcher):
        rows: list[list[str]] = []
        for name in ("tcp", "tcp6"):
            with suppress(OSError):
                rows += map(str.split, Path(f"/proc/{pid}/net/{name}").read_text().splitlines()[1:])
        if any(row[9] in ours for row in rows):  # otherwise the process is in another namespace
            theirs = (row for row in rows if row[3] == _LISTENING and row[9] not in ours)
            return sorted({int(row[1].rpartition(":")[2], 16) for row in theirs})[:_PORTS_MAX]
    return []


def _process_tree(pid: int) -> Iterator[int]:
    yield pid
    with suppress(OSError):
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            yield from _process_tree(int(child))


async def _has_card(way: trio.socket.SocketType, port: int) -> bool:
    for path in _CARDS:
        with suppress(OSError), trio.move_on_after(CARD_S):
            try:
                with suppress(ConnectionAbortedError):  # Linux reports each refusal twice
                    await way.connect((LOOPBACK, port))
                await way.send(f"GET {path} HTTP/1.1\r\nhost: {LOOPBACK}:{port}\r\n\r\n".encode())
                if (await way.recv(_TAIL_BYTES)).split()[1:2] == [b"200"]:
                    return True
            finally:
                libc.disconnect(way.fileno())
    return False
