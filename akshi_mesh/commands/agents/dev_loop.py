"""The loop behind `agents dev`, and the temporary node that it starts if none is running."""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final

from akshi_mesh.api.errors import ControlError, NotFound
from akshi_mesh.authoring.compiling import noting_compilation
from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.authoring.watch import TASK_POLL_S, FileWatch
from akshi_mesh.cli import output
from akshi_mesh.cli.answers import failure_of
from akshi_mesh.cli.init import init
from akshi_mesh.cli.session import Session
from akshi_mesh.client import Client, NodeBug
from akshi_mesh.commands.agents.printing import print_log_line
from akshi_mesh.config.limits import with_default_limits
from akshi_mesh.errors import OperatorError, Unreachable, UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.rights import (
    read_allowed,
    refuse_inheritance,
    refuse_journal_of_others,
)
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.process.config_change import config_file
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent, UnknownAgent
from sandbox.formats.agent_schemas import ADD_TAG, union_warning
from sync.tasks.states import TaskState

if TYPE_CHECKING:
    from akshi_mesh.authoring.project import NativeProject

TRACE_MS: Final = 1_000  # how long a traceback is held back in case its task is about to finish
POLL_S: Final = 0.02
STOP_S: Final = 10.0
STDERR_BYTES: Final = 4_096
# Starts a node that exits if this command is killed.
_NODE: Final = """
import os, signal, sys
from sandbox.kernel import libc
if libc.LINUX:
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGTERM)
else:
    from sandbox.kernel import processes
    processes.die_with(int(sys.argv[1]))
if os.getppid() == int(sys.argv.pop(1)):
    from akshi_mesh.program.main import main
    sys.exit(main())
"""


@dataclass(frozen=True, slots=True)
class DevAgent:
    """The agent that the command line describes.

    Attributes:
        mounts: among the folders in `allow`.
        writable_journals: among the journals in `allow`.
        project: set for a program that starts with a command.
    """

    source: Path
    name: str | None
    tier: int
    allow: list[str]
    mounts: list[str]
    writable_journals: tuple[str, ...]
    project: NativeProject | None


class DevLoop:
    """Reruns an agent whenever its files change, and prints its log and result."""

    def __init__(
        self,
        session: Session,
        node: Client,
        agent: DevAgent,
        parts: list[dict[str, Any]],
        *,
        inherit: bool = False,
        plain: bool = False,
    ) -> None:
        from akshi_mesh.authoring.environments.companions import models_path, wheels_path
        from akshi_mesh.authoring.runner import requirement_files

        config = session.last_config()
        source = agent.project.folder if agent.project else agent.source
        configured = [spec.name for spec in config.agents if spec.source == str(source)]
        self._name = agent.name or next(iter(configured), agent.source.stem)
        self._given_name = self._name
        if plain and self._name in configured:
            # Unjailed code must get neither the agent's permissions and data, nor its callers.
            self._name = f"{self._name[:60]}-dev"
            output.note(
                f"running as {self._name}, with the environment of {self._given_name}, but "
                "without its data, and with only the permissions from --cap"
            )
        self._is_configured = not plain and self._name in configured
        # The node knows a proxy by its path, so a fixed one lets the next run keep its data.
        folder = session.home.cache_path.resolve() / "plain" / sha256(bytes(source)).hexdigest()
        self._proxy = folder / "caller.py"
        self._session = session
        self._node = node
        self._agent = agent
        self._source = source
        self._parts = parts
        allow = agent.allow
        settings = config_file(config, session.home)
        self._tier = agent.tier
        listed = []
        if agent.tier == 2:
            listed = [*requirement_files(source), wheels_path(source), models_path(source)]
        self._watch = FileWatch([source, settings, *listed], every_file=agent.project is not None)
        self._draft_cid = ""  # of a configured agent's latest draft
        self._message_id: str | None = None  # makes the next task run that draft
        self._line = 0  # number of the last log line printed
        if self._is_configured and allow:
            raise UsageError(
                f"--mount and --cap cannot be used because {self._name} is in {settings}; set its "
                "permissions there"
            )
        if not self._is_configured:
            refuse_journal_of_others(session, self._name, read_allowed(allow))
            if not inherit:
                is_other = session.call(operations.was_another, self._name, str(source))
                refuse_inheritance(session, self._name, self._proxy if is_other else source)

    def run(self, *, once: bool) -> OperatorError | None:
        """Run the agent after every file change until Ctrl-C, or `once` and return any failure."""
        is_known = self._is_configured
        while True:
            began_s = time.perf_counter()
            try:
                if is_known:
                    self._reload()
                else:
                    self._develop()
                    is_known = True
                failure = self._run_task(began_s)
                if once:
                    return failure
            except (ControlError, InvalidAgent, UsageError) as refusal:
                if once:
                    raise
                if self._watch.has_changed():  # the node may have read a half-saved file
                    continue
                self._print_refusal(refusal)
            self._watch.wait_changed()

    def run_plain(self, *, once: bool) -> OperatorError | None:
        """Like `run`, but outside the node and its sandbox (`agents dev --plain`)."""
        from akshi_mesh.commands.agents.dev_plain import (
            NodeCalls,
            run_outside,
            run_plain,
            service_notes,
        )

        if spec := self._added_spec():
            for note in service_notes(spec):
                output.note(note)
        project = self._agent.project
        with closing(NodeCalls(self._node, self._name, self._grants(), self._proxy)) as calls:
            if self._tier == 1:
                return run_plain(calls, self._source, self._parts, once=once)
            watch = None if once else self._watch
            return run_outside(
                calls, self._source, project, self._parts, watch, variables=self._environment
            )

    def _environment(self) -> dict[str, str]:
        return dict(spec.environment) if (spec := self._added_spec()) else {}

    def _added_spec(self) -> AgentSpec | None:
        """Return the agent of runtime.toml that has this source, under whichever --name."""
        agents = self._session.last_config().agents
        specs = [spec for spec in agents if spec.source == str(self._source)]
        named = [spec for spec in specs if spec.name == self._given_name]
        return next(iter(named or specs), None)

    def _grants(self) -> dict[str, Any]:
        """Return the permissions for `develop`."""
        return {"allow": self._agent.allow, "writable_journals": self._agent.writable_journals}

    def _develop(self) -> None:
        from akshi_mesh.commands.agents.dev_program import native_start

        settings = self._grants()
        if project := self._agent.project:
            environment = self._environment()
            settings["native"] = native_start(self._session, project, self._name, environment)
        elif self._tier == 2:
            self._install()
            settings |= {"tier": 2, "mount": self._agent.mounts}
            if environment := self._environment():
                settings["native"] = operations.NativeStart((), environment=environment)
        self._node.call(operations.develop, self._name, str(self._source), **settings)

    def _install(self) -> str:
        """Lock and install the libraries of tier 2 if they have changed. Return the code's CID."""
        from akshi_mesh.authoring.runner import install_code

        if self._is_configured:
            spec = self._session.last_config().agent(self._name)
        else:
            spec = spec_of(self._name, str(self._source), read_allowed(self._agent.allow))
        return install_code(self._session.home, with_default_limits(spec, 2)).cid

    def _reload(self) -> None:
        from akshi_mesh.features.agents.cid import file_cid

        spec = spec_of(self._name, str(self._source), {})
        command = self._agent.project.command if self._agent.project else ()
        if self._is_configured:  # the user may have changed its tier or command meanwhile
            with suppress(UsageError, UnknownAgent):  # the node reports these
                configured = self._session.last_config().agent(self._name)
                self._tier = configured.tier
                command = configured.command
        if command:
            cid = _program_cid(self._source, command)
        else:
            cid = self._install() if self._tier == 2 else file_cid(spec)
        with noting_compilation():
            if self._is_configured:
                self._message_id = self._node.call(operations.load_draft, self._name, cid)
                self._draft_cid = cid
            else:
                self._node.call(operations.reload, self._name, cid=cid)

    def end(self) -> None:
        """Remove the agent from the node, or only its draft if it is in runtime.toml."""
        try:
            self._node.call(operations.forget, self._name)
            if self._draft_cid and self._node.call(operations.build, self._name).why:
                output.note(f"other callers of {self._name} get your changes once you approve them")
                output.hint(f"akshi-node agents reload {self._name} --approve")
        except ControlError as gone:  # the node has stopped, or does not have the agent
            if not isinstance(gone, NotFound):
                output.note(str(gone))

    def _run_task(self, began_s: float) -> OperatorError | None:
        """Run one task and print its log and result. Start over if the agent's files change."""
        parts = [
            self._node.data_part(part["data"]) if "data" in part else part for part in self._parts
        ]
        task = self._node.call(
            task_operations.send, f"self/{self._name}", parts=parts, message_id=self._message_id
        )
        last_reason = ""
        while not task["final"]:
            task = self._node.call(task_operations.wait, task["id"], wait_s=TASK_POLL_S)
            if task["final"]:
                break
            self._print_log(task)
            if task["why"] not in ("", last_reason):
                last_reason = task["why"]
                output.note(last_reason)
                if task["hint"]:
                    output.hint(task["hint"])
            if self._watch.has_changed():
                self._node.call(task_operations.cancel, task["id"])
                output.note("the file changed, so the task was cancelled")
                return self._run_again()
        took_ms = (time.perf_counter() - began_s) * 1_000
        self._print_log(task)
        self._note_union()
        self._print_end(task, took_ms)
        if task["state"] == TaskState.COMPLETED:
            return None
        self._note_advice(task["why"])
        return failure_of({**task, "why": task["why"].rpartition("\n")[2]})  # without the traceback

    def _note_advice(self, failure: str) -> None:
        from akshi_mesh.authoring.editable import why_not_importable
        from akshi_mesh.commands.agents.library_advice import LibraryAdvice

        if "[agents.journals] writable" in failure and not self._is_configured:
            output.hint("add --write to this command, to let it write to each --cap journal:NAME")
        if self._agent.project:
            if remedy := why_not_importable(self._source, failure):
                output.hint(remedy)
            return
        configured = self._name if self._is_configured else ""
        LibraryAdvice(self._session, self._source, self._tier, configured).note(failure)

    def _note_union(self) -> None:
        agent = self._node.call(operations.show, self._name)
        if self._draft_cid not in ("", agent["wasm_cid"]):
            return  # these are the schemas of the approved code
        if warning := union_warning(agent.get("input_schema", {})):
            output.note(f"{warning}; {ADD_TAG}")

    def _run_again(self) -> OperatorError | None:
        began_s = time.perf_counter()
        self._reload()
        return self._run_task(began_s)

    def _print_log(self, task: Any) -> None:
        """Print the task's new log lines, except for the traceback, which `_print_end` prints."""
        trace = set(task["why"].splitlines()) if task["final"] else set()
        lines = self._node.call(operations.logs, self._name, after=self._line, task=task["id"])
        if not task["final"]:  # a traceback is logged right before the task ends
            cutoff_ms = time.time_ns() // 1_000_000 - TRACE_MS
            while lines and lines[-1].kind == "error" and lines[-1].at_ms > cutoff_ms:
                lines.pop()
        for line in lines:
            self._line = line.number
            if self._session.as_json:
                output.print_json(line)
            elif line.kind != "error" or line.text not in trace:
                print_log_line(line)

    def _print_end(self, task: Any, took_ms: float) -> None:
        if self._session.as_json:
            output.print_json({**task, "took_ms": round(took_ms, 1)})
        elif task["state"] == TaskState.COMPLETED:
            output.print_lines(f"answer in {took_ms:.0f} ms:")
            output.print_quoted(self._node.text_of(task) or self._node.json_of(task))
        else:
            state = TaskState(task["state"]).word
            self._print_failure(f"{state} in {took_ms:.0f} ms", task["why"])

    def _print_refusal(self, refusal: OperatorError | InvalidAgent) -> None:
        """Print why the node refused to run the current version of the file."""
        if self._session.as_json:
            output.print_json({"error": str(refusal), "hint": refusal.hint})
            return
        self._print_failure("not run", str(refusal))
        if refusal.hint:
            output.hint(refusal.hint)

    def _print_failure(self, what: str, why: str) -> None:
        output.print_lines(f"{what}:")
        output.print_quoted(why)


def _program_cid(folder: Path, command: tuple[str, ...]) -> str:
    from sandbox.runtimes.native.folder import ProgramFolder

    try:
        return ProgramFolder(folder).cid(command)
    except OSError as failure:  # such as an editor's temporary file, which is gone again
        raise UsageError(f"could not read {failure.filename}: {failure.strerror}") from failure


# --- temporary node -------------------------------------------------------------------------------


@contextmanager
def some_node(session: Session) -> Iterator[Client]:
    """Yield a node client, creating the home and starting a temporary node if necessary.

    Raises:
        Unreachable: the node did not start.
    """
    if not session.home.exists:
        output.note("this command needs a node, so it creates one, with a new key")
        init(session)
    if session.home.is_held():
        yield session.node()
        return
    session.require_home()
    config = ["-c", str(session.config_path)] if session.config_path else []
    options = ["run", "--home", str(session.home.path), *config, "--listen", "off"]
    with tempfile.TemporaryFile() as stderr:
        process = subprocess.Popen(
            [sys.executable, "-I", "-c", _NODE, str(os.getpid()), *options],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=stderr,
            start_new_session=True,  # only the command gets Ctrl-C; it then stops the node
        )
        try:
            while not session.home.is_served:
                if process.poll() is not None:
                    _print_stderr(stderr)
                    raise Unreachable("the node did not start", hint="to see why: akshi-node run")
                time.sleep(POLL_S)
            output.note("started a temporary node for this command; it does not listen for peers")
            yield session.node()
        except NodeBug:
            _print_stderr(stderr)
            raise
        finally:
            process.terminate()
            try:
                process.wait(STOP_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def _print_stderr(stderr: IO[bytes]) -> None:
    stderr.seek(max(0, stderr.seek(0, os.SEEK_END) - STDERR_BYTES))
    for line in stderr.read().decode(errors="replace").splitlines():
        output.note(line.removeprefix("akshi-node: "))
