"""The runtime for tiers 2 and 3, which runs unmodified native programs in a jail."""

import hashlib
import secrets
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from sandbox.agent_spec import AgentSpec
from sandbox.errors import NO_RUNNER_IN_MICROVM, InvalidAgent, JailMissing
from sandbox.formats.a2a.profile import Profile
from sandbox.hostcall import AttemptLimits
from sandbox.kernel import libc, machine_memory
from sandbox.runtimes.base import Image, StartFailed
from sandbox.runtimes.native import workspace_jail
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.native.loopback.certificates import Authority
from sandbox.runtimes.native.loopback.endpoints import Endpoints, FindTraits
from sandbox.runtimes.native.microvm import Microvm, MicrovmHost
from sandbox.runtimes.native.output import AgentLines
from sandbox.runtimes.native.process import Jailer, ProgramProcess
from sandbox.runtimes.native.program import COMMAND, NativeJail, probe, require, thread_counts
from sandbox.runtimes.native.worker import NativeWorker, ProcessTable

if TYPE_CHECKING:
    from sandbox.runtimes.native.runner.code import RunnerCode, RunnerCodePort
    from sandbox.runtimes.native.warm.pool import RunnerPool

_READS_MAX: Final = 3  # an installer may still be linking to the files during the first read


@dataclass(eq=False, repr=False, kw_only=True)
class NativeRuntime:
    """The `Runtime` for native agents. Start it with ``nursery.start(native.run)``.

    See `Jailer` for `lines`, `hidden`, `command` and `on_card`.
    """

    lines: AgentLines
    hidden: Sequence[str] = ()
    routes: Callable[[], Collection[str]] = tuple  # returns the names of the node's model routes
    traits: FindTraits | None = None
    find_jail: Callable[[], NativeJail] = probe
    command: Sequence[str] = COMMAND
    microvms: MicrovmHost | None = None  # for tier 3 agents
    on_card: Callable[[str, Profile], None] = lambda _agent, _card: None
    code: RunnerCodePort | None = None  # for agents that use the runner
    requires_microvm: bool = False
    warm_memory_mb: int | None = None  # their memory budget; defaults to half of the machine's
    hash_key: bytes = field(default_factory=secrets.token_bytes)  # a node's survives restarts

    def __post_init__(self) -> None:
        self._jailer = Jailer(tuple(self.command), tuple(self.hidden), self.lines, self.on_card)
        self._processes = ProcessTable(self._jailer)
        self.runners: RunnerPool | None = None  # until an agent uses the runner
        self._has_workspace_jail = False
        self._jail: NativeJail | None = None
        self._cids: dict[tuple[Path, tuple[str, ...]], tuple[bytes, str]] = {}

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Run the programs until cancelled; then kill all of them."""
        async with trio.open_nursery() as self._processes.nursery:
            task_status.started()
            await trio.sleep_forever()
        raise AssertionError("unreachable: the runtime sleeps until it is cancelled")

    async def cid(self, agent: AgentSpec) -> str:
        if agent.uses_runner:
            assert self.code is not None, "every node has one"
            return await self.code.cid(agent)
        return await trio.to_thread.run_sync(self._current_cid, agent)

    async def prepare(self, agent: AgentSpec) -> NativeImage:
        if agent.uses_runner:
            assert self.code is not None, "every node has one"
            return self.image_of(agent, await self.code.copy(agent))
        folder = ProgramFolder(Path(agent.source))
        program = folder.program(agent.command[0])
        # A coding agent runs other people's tests, which should see a random seed as usual.
        variables = {} if agent.protocol == "acp" else self._hash_seed(agent)
        return NativeImage(
            agent.name,
            await self.cid(agent),
            folder,
            partial(self._current_cid, agent),
            tier=agent.tier,
            argv=(program, *agent.command[1:]),
            authority=Authority(agent.name),
            endpoints=Endpoints(agent, self.routes, self.traits),
            a2a_port=agent.a2a_port,
            hide_thoughts=agent.hide_thoughts,
            credentials=await trio.to_thread.run_sync(folder.credentials),
            has_workers=agent.keeps_slots,
            capabilities=agent.used_capabilities,
            environment=(*variables.items(), *agent.environment),
            scratch_bytes=agent.scratch_mb << 20,
            speaks_acp=agent.protocol == "acp",
            readable=agent.read,
            disk_bytes=agent.disk_mb << 20,
            utc=agent.utc,
        )

    def image_of(self, agent: AgentSpec, code: RunnerCode) -> NativeImage:
        from sandbox.runtimes.native.warm.pool import RunnerGroup, RunnerPool

        if self.runners is None:
            budget_mb = self.warm_memory_mb or machine_memory.total_bytes() // 2 >> 20
            self.runners = RunnerPool(self._processes, self._jailer, budget_mb << 20)
        variables = thread_counts(agent.memory_mb << 20, agent.workers)
        variables["PYTHONFAULTHANDLER"] = "1"  # logs where a library crashed
        variables |= self._hash_seed(agent)
        image = NativeImage(
            agent.name,
            code.cid,
            ProgramFolder(code.source),
            lambda: code.cid,  # the copy never changes
            argv=(str(code.environment / "bin" / "python"),),
            authority=Authority(agent.name),
            endpoints=Endpoints(agent, self.routes, self.traits),
            has_workers=agent.keeps_slots,
            capabilities=agent.used_capabilities,
            environment=(*variables.items(), *agent.environment),
            scratch_bytes=agent.scratch_mb << 20,
            utc=agent.utc,
            code=code,
        )
        if self.code is None:  # the caller starts the jail itself
            return image
        group = RunnerGroup(self.runners, agent, image, partial(self.code.wait_installed, code))
        return replace(image, processes=group)

    def _hash_seed(self, agent: AgentSpec) -> dict[str, str]:
        """Return the variable that makes a set of strings iterate alike in each run of a task.

        A process cannot change its seed, so all tasks of an agent share one. It is secret, because
        a sender who knew it could fill a dict with colliding keys.
        """
        digest = hashlib.blake2b(agent.name.encode(), key=self.hash_key, digest_size=4).digest()
        return {"PYTHONHASHSEED": str(int.from_bytes(digest) or 1)}  # 0 would turn the key off

    def _current_cid(self, agent: AgentSpec) -> str:
        """Return the content ID of an agent's files. This blocks, so call it in a thread.

        The files are read only if their metadata has changed. That alone does not mean new content:
        uv changes a library's ctime when it hard-links the library into another project.
        """
        folder = ProgramFolder(Path(agent.source))
        key = (folder.path, agent.command)
        known = self._cids.get(key, (b"", ""))
        reads = 0
        while (stamp := folder.stamp()) != known[0]:
            if reads == _READS_MAX:
                why = "the agent's files changed while the node was reading them; try again"
                raise InvalidAgent(str(folder.path), why=why)
            known = (stamp, folder.cid(agent.command))
            reads += 1
        self._cids[key] = known
        return known[1]

    async def start(self, image: Image, limits: AttemptLimits) -> NativeWorker:
        """Return a worker for `image`; its program starts with the first task."""
        assert isinstance(image, NativeImage)
        await trio.lowlevel.checkpoint()  # the caller tries again until it is cancelled
        if image.code and self.requires_microvm:  # `agents dev` bypasses the configuration's check
            raise InvalidAgent(image.agent, why=NO_RUNNER_IN_MICROVM)
        if self._jail is None or self._jail.level != "full":  # a failure may be transient
            self._jail = await trio.to_thread.run_sync(self.find_jail)
        if not self._jail.is_known:
            raise StartFailed(why=self._jail.why)
        if not libc.LINUX:
            require(self._jail)
        if self._jail.level != "full":
            why = (
                f"tier {image.tier} needs namespaces, landlock and seccomp; here: {self._jail.why}"
            )
            # A task's failure has only the message, so the message includes the hint.
            missing = JailMissing(why="; ".join(filter(None, (why, self._jail.remedy))))
            missing.hint = self._jail.hint
            raise missing
        if image.speaks_acp and not self._has_workspace_jail:
            if obstacle := await trio.to_thread.run_sync(workspace_jail.probe, self.command):
                why = f"the workspace jail is unavailable: {obstacle.why}; {obstacle.remedy}"
                raise JailMissing(why=why)
            self._has_workspace_jail = True
        if image.processes is not None:
            from sandbox.runtimes.native.warm.pool import RunnerGroup
            from sandbox.runtimes.native.warm.worker import RunnerWorker

            assert isinstance(image.processes, RunnerGroup)
            return RunnerWorker(image.processes)
        if image.tier == 3:
            image = replace(image, machine=await self._machine())
        return NativeWorker(image, limits.memory_bytes, self._processes)

    async def _machine(self) -> Microvm:
        assert self.microvms is not None, "every node has one"
        found = await self.microvms.probe()
        if found.accelerator is None:
            raise JailMissing(why=f"tier 3 needs a microVM; here: {found.why}; {found.remedy}")
        return self.microvms.machine(found.accelerator)

    async def end_in(self, workspace: Path) -> None:
        """Kill any program that is using `workspace`, and wait for it to exit."""
        await self._processes.end_in(workspace)

    def program_in(self, workspace: Path) -> ProgramProcess | None:
        """Return the running program that is using `workspace`, if any."""
        for process in self._processes.running:
            if process.workspace == workspace and process.pid and not process.is_killed:
                return process
        return None

    def kill_all(self) -> None:
        for process in self._processes.running:
            process.kill()

    async def wait_killed(self) -> None:
        for process in list(self._processes.running):
            await process.ended.wait()
