"""An approved native program, and the files and environment of its jail."""

import os
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from identity.trust import Capability
from sandbox.jail.listeners import NAME_SERVER
from sandbox.jail.policy import SCRATCH_BYTES, JailPolicy
from sandbox.runtimes.base import WarmProcesses
from sandbox.runtimes.native import in_jail, ordinary_machine, workspace_jail
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.native.loopback.certificates import Authority
from sandbox.runtimes.native.loopback.endpoints import Endpoints
from sandbox.runtimes.native.microvm import Microvm
from sandbox.runtimes.native.program import files_of, jit_bytes_of, thread_counts
from sandbox.runtimes.native.time_zones import with_time_zones
from sandbox.runtimes.native.tool_settings import tool_settings

if TYPE_CHECKING:
    from sandbox.runtimes.native.runner.code import RunnerCode
    from sandbox.runtimes.native.runner.data_scan import DataFolder

THREADS_MAX: Final = 512  # threads and processes, for a program that runs tasks concurrently
DESCRIPTORS_MAX: Final = 1_024  # an A2A server needs two for each task
_HOME: Final = "/tmp"  # noqa: S108 - a private tmpfs in the jail
_OURS: Final = "/etc/akshi"  # the node's own files in the jail
_CERTIFICATE: Final = f"{_OURS}/node.pem"
_MODULE: Final = Path(in_jail.__file__).with_name("akshi_agent.py")
# The client of ACP and its modules; the first one is the program.
_ACP_CLIENT: Final = [
    _MODULE.with_name("acp") / f"akshi_{name}.py"
    for name in (
        *("acp", "mcp", "parts", "refusals", "settings", "steps"),
        *("patch", "git", "snapshot", "branch"),
    )
]
_SYSTEM_PYTHON: Final = "/usr/bin/python3"
# Resolve every host name through the node's DNS server.
_FILES: Final = {
    # Lookups are throttled with the program's other requests, and dropped under load.
    "/etc/resolv.conf": f"nameserver {NAME_SERVER}\noptions timeout:5 attempts:5\n",
    "/etc/hosts": "127.0.0.1 localhost\n",
    "/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
}
ENVIRONMENT: Final = {
    "HOME": _HOME,
    "TMPDIR": _HOME,
    "LANG": "C.UTF-8",
    "PYTHONPATH": _OURS,  # for `akshi_agent`
    "PYTHONUNBUFFERED": "1",  # so that log lines arrive immediately
    "PYTHONDONTWRITEBYTECODE": "1",  # the folder is read-only
    **dict.fromkeys(
        ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"),
        _CERTIFICATE,
    ),
    # Model SDKs refuse to start without a key. The node injects the real one.
    "OPENAI_API_KEY": "none-needed",
    "ANTHROPIC_API_KEY": "none-needed",
    "OPENAI_AGENTS_DISABLE_TRACING": "1",  # otherwise the SDK blocks on exit to upload traces
}


@dataclass(frozen=True, slots=True)
class NativeImage:
    """A native program and its directory, in the version that the owner approved."""

    agent: str
    cid: str
    folder: ProgramFolder
    current_cid: Callable[[], str]  # of the files as they are now; this blocks
    argv: tuple[str, ...]
    authority: Authority
    endpoints: Endpoints
    tier: int = 2
    machine: Microvm | None = None  # set for tier 3 when a worker starts
    a2a_port: int = 0  # nonzero if the program is an A2A server
    credentials: tuple[str, ...] = ()  # files that appear empty in the jail
    has_workers: bool = False  # if true, each process runs one task at a time
    capabilities: frozenset[Capability] = frozenset()
    environment: tuple[tuple[str, str], ...] = ()  # configured by the owner
    scratch_bytes: int = SCRATCH_BYTES
    speaks_acp: bool = False  # if true, it has a workspace, and the next two fields apply
    readable: tuple[str, ...] = ()
    disk_bytes: int = 0
    hide_thoughts: bool = False  # if true, an A2A server's reasoning is left out of its results
    utc: bool = False  # if true, the machine's time zone is hidden
    is_draft: bool = False  # if true, an A2A server's card is not published
    code: RunnerCode | None = None  # set if the runner loads the agent
    processes: WarmProcesses | None = None  # likewise
    data: tuple[DataFolder, ...] = ()  # only set in the copy for one of the runner's processes

    @property
    def contents(self) -> str:
        return f"program {self.argv[0]} in {self.folder.path}, {self.cid}"

    @property
    def databases(self) -> tuple[str, ...]:
        """The names of the PostgreSQL databases that its processes can connect to."""
        return self.endpoints.databases

    def close(self) -> None:
        """End the runner's idle processes. The agent's files must be kept."""
        if self.processes is not None:
            self.processes.close()

    def policy(
        self,
        *,
        loopback: int,
        memory_bytes: int,
        hidden: tuple[str, ...],
        directory: Path | None = None,
        is_read_only: bool = False,
        channel: int = -1,
    ) -> JailPolicy:
        """Build the jail policy for one run of the program. This may block.

        `directory` is the conversation's workspace, for an ACP agent. `channel` is the runner's
        socket. The other arguments are as in `JailPolicy`.
        """
        folder = str(self.folder.path)
        own = str(Path(self.argv[0]).parent)
        path = ":".join(dict.fromkeys((own, "/usr/local/bin", "/usr/bin", "/bin")))
        files = _FILES | {
            _CERTIFICATE: self.authority.pem,
            f"{_OURS}/{_MODULE.name}": _MODULE.read_text("utf-8"),
        }
        files |= dict.fromkeys(self.credentials, "")
        program = JailPolicy(
            argv=self.argv,
            env=tuple({"PATH": path, **ENVIRONMENT, **self.endpoints.environment}.items()),
            cwd=folder,
            run=(*files_of(self.argv[0]), folder),
            hidden=hidden,
            memory_bytes=memory_bytes,
            jit_bytes=jit_bytes_of(self.argv[0]),
            scratch_bytes=self.scratch_bytes,
            file_bytes=self.scratch_bytes,
            files=tuple(files.items()),
            loopback=loopback,
            ports=self.endpoints.ports,
            is_agent=True,
            descriptors=DESCRIPTORS_MAX,
            processes_max=THREADS_MAX,
            has_local_zone=not self.utc,
        )
        program = with_time_zones(program, os.environ)
        if self.a2a_port:  # `akshi_agent` raises the limit when it needs to
            program = program._replace(processes=THREADS_MAX)
        if self.code:
            program = self._with_runner(program, self.code, channel)
        if self.speaks_acp:
            assert directory is not None, "the task has a workspace"
            program = self._behind_client(self._for_tools(program))
            program = workspace_jail.widen(
                program, directory, readable=self.readable, disk_bytes=self.disk_bytes
            )
            program = workspace_jail.read_only(program) if is_read_only else program
        else:  # a workspace's limits allow one thread per CPU
            program = program._replace(env=(*program.env, *thread_counts(memory_bytes).items()))
        program = program._replace(env=tuple(dict((*program.env, *self.environment)).items()))
        if not self.speaks_acp:
            program = ordinary_machine.furnish(program, _OURS)
        if self.tier == 2:
            return program
        assert self.machine is not None, "tier 3 never runs without its machine"
        return self.machine.around(program, a2a_port=self.a2a_port)

    def _with_runner(self, program: JailPolicy, code: RunnerCode, channel: int) -> JailPolicy:
        from sandbox.runtimes.native.runner.files import ARGUMENTS, runner_files

        return program._replace(
            argv=(*program.argv, *ARGUMENTS, code.main, str(channel)),
            env=(*program.env, *code.model_variables().items()),
            run=(*program.run, str(code.environment)),
            files=(*program.files, *runner_files(_OURS).items()),
            channels=(channel,),
            mounts=tuple((folder.source, folder.target) for folder in self.data),
            blanks=tuple(path for folder in self.data for path in folder.blanks),
        )

    def _for_tools(self, program: JailPolicy) -> JailPolicy:
        """Return the policy `program` plus settings that route Cargo and Maven through the node."""
        files, variables = tool_settings(dict(self.environment), self.authority.pem)
        return program._replace(
            files=(*program.files, *files.items()), env=(*program.env, *variables.items())
        )

    def _behind_client(self, program: JailPolicy) -> JailPolicy:
        """Return the policy `program`, changed to run our Agent Client Protocol (ACP) client.

        The client runs inside the jail, and starts the original command as its child.
        """
        python = os.path.realpath(
            _SYSTEM_PYTHON if os.access(_SYSTEM_PYTHON, os.X_OK) else sys.executable
        )
        modules = [(f"{_OURS}/{path.name}", path.read_text("utf-8")) for path in _ACP_CLIENT]
        # -EsS keeps the environment and the agent's home from injecting modules into the client.
        client = (python, "-EsS", modules[0][0], self.agent, str(self.folder.path))
        return program._replace(
            argv=(*client, str(self.disk_bytes), *program.argv),
            run=(*program.run, *files_of(python)),
            files=(*program.files, *modules),
        )
