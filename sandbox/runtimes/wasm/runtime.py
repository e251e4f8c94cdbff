"""The runtime for WebAssembly components and Python agents, which runs them in jailed workers."""

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import structlog
import trio

from identity.cid import wasm_cid
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent, JailMissing, WorkerLost, ZygoteLost
from sandbox.hostcall import FROM_WORKER, AttemptLimits, Faulted, FaultKind, Ready, Run
from sandbox.runtimes.base import Exit, Image, StartFailed, Worker
from sandbox.runtimes.memfile import Memfile
from sandbox.runtimes.python import released
from sandbox.runtimes.python.source import agent_source, released_a2a_order, runtime_digest
from sandbox.runtimes.wasm.compiler import Compiler, WasmImage, read_wasm, shared_parts
from sandbox.runtimes.wasm.forks import FORKS_MAX, ForkSlots, Template
from sandbox.runtimes.wasm.imports import import_failure
from sandbox.runtimes.wasm.kept import Code, CodePart, KeptCode
from sandbox.runtimes.wasm.schemas import SchemaQueries, may_be_typed
from sandbox.runtimes.wasm.zygote import WorkerProcess, Zygote
from sandbox.worker import settings
from sandbox.worker.control import Purpose

log = structlog.get_logger()

KEPT_IMAGE_S: Final = 30.0  # how long an unused image of older code stays loaded
_AS_RELEASED: Final = "@0.1.0"  # a code ID suffix that selects the 0.1.0 SDK
# A string may fill the guest's memory. We hold it twice as bytes, and once as 4-byte characters.
_TEXT_COPIES: Final = 6
_TEXT_BYTES_MAX: Final = 64 << 20  # no host call accepts a longer string
_OVERHEAD_BYTES: Final = 64 << 20  # for wasmtime and the interpreter
_ZYGOTE_PAUSE_S: Final = 0.05  # roughly the zygote's startup time


@dataclass(frozen=True, slots=True)
class PythonImage:
    """The compiled modules of a Python agent, for the shared runtime."""

    cid: str
    sha256: bytes  # hash of the runtime and all modules
    template: Template
    code_id: str = ""  # as in `WasmImage`

    @property
    def contents(self) -> str:
        return f"python {self.sha256.hex()}"

    def end_process(self) -> None:
        self.template.end_process()

    def close(self) -> None:
        self.template.release()


class WasmRuntime:
    """The `Runtime` that runs WebAssembly components and Python agents in worker processes.

    `kept` optionally stores each version of an agent's code on disk. Whenever an agent is prepared
    to run, `on_features` is called with its name and the optional WebAssembly features that it
    needs.
    """

    def __init__(
        self,
        zygote: Zygote,
        compiler: Compiler,
        kept: KeptCode | None = None,
        *,
        on_features: Callable[[str, frozenset[str]], None] = lambda _agent, _features: None,
        schemas: SchemaQueries | None = None,
    ) -> None:
        self._schemas = schemas
        self._on_features = on_features
        self._zygote = zygote
        self._compiler = compiler
        self._kept = kept
        self._room = ForkSlots(FORKS_MAX)
        self._early_calls: dict[str, str] = {}  # by CID
        self.import_failures: dict[tuple[str, str], str] = {}  # by agent and CID
        self._unchecked: dict[str, Image] = {}  # each agent's new Python code, until it starts
        self._keeping = trio.Lock()
        self._restoring = trio.Lock()
        self._prepared: dict[str, str] = {}  # each agent's latest code ID
        self._restored: dict[str, tuple[WasmImage | PythonImage, float]] = {}  # with its last use

    async def cid(self, agent: AgentSpec) -> str:
        if agent.source:
            return (await trio.to_thread.run_sync(agent_source, agent)).cid
        _, digest = await trio.to_thread.run_sync(read_wasm, Path(agent.wasm_path))
        return wasm_cid(digest)

    async def prepare(self, agent: AgentSpec) -> WasmImage | PythonImage:
        return await self._prepare(agent, await trio.to_thread.run_sync(_read_code, agent))

    async def prepare_kept(self, agent: AgentSpec, code_id: str, cid: str) -> Image:
        """Like `prepare`, but from the stored code `code_id`, which must have the CID `cid`."""
        assert self._kept is not None, "only kept code has an id"
        code = await trio.to_thread.run_sync(_read_kept, self._kept, agent, code_id)
        if code.cid != cid:
            raise InvalidAgent(agent.path, why="the node has no copy of the approved code")
        return await self._prepare(agent, code)

    async def _prepare(self, agent: AgentSpec, code: Code) -> WasmImage | PythonImage:
        code_id = await self._keep(agent.name, code)
        is_marked = await trio.to_thread.run_sync(may_be_typed, code)
        image = replace(await self._image(agent, code), code_id=code_id)
        features = image.features if isinstance(image, WasmImage) else frozenset()
        self._on_features(agent.name, features)
        if self._schemas is not None and not agent.url:  # a server has a card of its own
            self._schemas.expect(agent.name, image, may_be_typed=is_marked)
            if agent.source and not agent.builtin:
                self._unchecked[agent.name] = image
        return image

    async def kept(self, agent: AgentSpec, code_id: str) -> Image:
        """Return an image of the stored code `code_id`. The caller must not close it.

        Raises:
            InvalidAgent, OSError: The stored files are corrupt or missing.
            StartFailed: No process could be started. Try again later.
        """
        assert self._kept is not None, "only kept code has an id"
        async with self._restoring:
            if code_id in self._restored:
                image, _ = self._restored[code_id]
            else:
                code = await trio.to_thread.run_sync(_read_kept, self._kept, agent, code_id)
                image = await self._image(agent, code)
            self._restored[code_id] = image, trio.current_time()
            return image

    @staticmethod
    def as_released(code_id: str) -> str:
        """Return a variant of `code_id` for which `kept` loads the code with the 0.1.0 SDK."""
        return code_id + _AS_RELEASED

    async def keep_only(self, needed: Callable[[], Collection[str]]) -> None:
        """Delete stored versions of agent code that are no longer in use. Raises `OSError`.

        This keeps each agent's latest version, and the versions whose IDs `needed()` returns.
        """
        assert self._kept is not None, "only kept code has an id"
        async with self._keeping:
            code_ids = needed()
            for code_id, (image, used_s) in list(self._restored.items()):
                if code_id not in code_ids or used_s + KEPT_IMAGE_S < trio.current_time():
                    del self._restored[code_id]
                    image.close()
            files = {needed_id.removesuffix(_AS_RELEASED) for needed_id in code_ids}
            await trio.to_thread.run_sync(
                self._kept.remove_others, files.union(self._prepared.values())
            )

    async def _keep(self, agent: str, code: Code) -> str:
        if self._kept is None:
            return ""
        async with self._keeping:
            try:
                self._prepared[agent] = await trio.to_thread.run_sync(self._kept.keep, code)
            except (InvalidAgent, OSError) as failure:  # such as a full disk; the agent can run
                log.warning("code.not_kept", agent=agent, why=str(failure))
                return ""
            return self._prepared[agent]

    async def _image(self, agent: AgentSpec, code: Code) -> WasmImage | PythonImage:
        while True:
            try:
                if "wasm" in code.parts:
                    wasm = code.parts["wasm"]
                    allowed = agent.allowed_features
                    return await self._compiler.component(wasm, Path(agent.path), allowed)
                return await self._python_image(agent, code)
            except ZygoteLost:
                await trio.sleep(_ZYGOTE_PAUSE_S)

    async def _python_image(self, agent: AgentSpec, code: Code) -> PythonImage:
        runtime, modules = await self._compiler.python(code, Path(agent.path))

        async def start(limits: AttemptLimits, purpose: Purpose) -> WorkerProcess:
            worker = await start_worker(self._zygote, runtime, limits, modules, purpose=purpose)
            self._early_calls.pop(code.cid, None)
            if worker.early_call:
                self._early_calls[code.cid] = worker.early_call
            return worker

        # A stored runtime of another version may have state that this worker does not check.
        is_bundled = code.parts["runtime"].digest == runtime_digest()
        template = Template(
            self._zygote,
            modules,
            start,
            room=self._room,
            imports_s=agent.wall_clock_s,
            keeps_forks=is_bundled,
        )
        return PythonImage(code.cid, code.manifest.digest, template)

    def early_call(self, cid: str) -> str:
        """Describe the first call to the node that a Python agent makes during its imports.

        `cid` is the content ID of the agent's code. Return "" if no such call is known.

        Such a call slows tasks down. Imports normally run once, in a process from which tasks are
        forked. That process must stop at the call, so every task has to run the remaining imports.
        """
        return self._early_calls.get(cid, "")

    async def start(self, image: Image, limits: AttemptLimits) -> Worker:
        worker = await self._start(image, limits)
        if self._schemas is not None and await self._schemas.derive(image, worker, limits):
            # `image` may have been closed meanwhile. The caller tries again if it still needs it.
            raise StartFailed(why="the worker was used to derive the schemas", how=Exit())
        if await self._check_imports(image, worker, limits):
            raise StartFailed(why="the worker was used to check the imports", how=Exit())
        return worker

    async def _check_imports(self, image: Image, worker: Worker, limits: AttemptLimits) -> bool:
        """Update `import_failures` if `image` is new, and return whether that used up `worker`."""
        agent = next((name for name, new in self._unchecked.items() if new is image), None)
        if agent is None:
            return False
        del self._unchecked[agent]
        if self._zygote.has_templates and not self.early_call(image.cid):
            self.import_failures.pop((agent, image.cid), None)
            return False
        self.import_failures[agent, image.cid] = await import_failure(worker, limits)
        return True

    async def _start(self, image: Image, limits: AttemptLimits) -> Worker:
        assert isinstance(image, WasmImage | PythonImage)
        try:
            if isinstance(image, PythonImage):
                return await image.template.worker(limits)
            return await start_worker(self._zygote, image.code, limits, features=image.features)
        except ZygoteLost as lost:
            await trio.sleep(_ZYGOTE_PAUSE_S)
            # The caller tries again if it still needs `image`.
            raise StartFailed(why=str(lost), how=Exit()) from lost

    def kill_all(self) -> None:
        self._zygote.kill_all()

    async def wait_killed(self) -> None:
        await self._zygote.wait_killed()


async def start_worker(
    zygote: Zygote,
    code: Memfile,
    limits: AttemptLimits,
    bundle: Memfile | None = None,
    *,
    purpose: Purpose = Purpose.WORK,
    features: frozenset[str] = frozenset(),
) -> WorkerProcess:
    """Fork a jailed worker that has loaded `code` and waits for its first task.

    For a Python agent, `code` is the Python runtime, `bundle` contains the modules, and `purpose`
    selects a worker or a template. `features` must match those used to compile `code`.

    Raises:
        InvalidAgent, StartFailed, JailMissing: See `Runtime.start`.
        ZygoteLost: The zygote exited. Try again.
    """
    is_large = limits.memory_bytes > settings.SMALL_MEMORY_BYTES
    worker = await zygote.fork(
        purpose,
        [file.descriptor for file in (code, bundle) if file],
        memory_bytes=worker_bytes(limits),
        accepted=FROM_WORKER,
        features=features,
        growth_bytes=limits.memory_bytes if is_large else 0,
    )
    try:
        if purpose is Purpose.PYTHON_TEMPLATE:
            await worker.send(Run(limits, ""))
        match await worker.receive():
            case Ready(jailed, early_call):
                worker.jailed = jailed
                worker.early_call = early_call
            case Faulted(FaultKind.REFUSED, why):
                raise InvalidAgent("component", why=why)
            case Faulted(_, why):
                raise StartFailed(why=why)
            case frame:
                raise StartFailed(why=f"the worker sent {type(frame).__name__} instead of Ready")
        if zygote.jail_required and not worker.jailed:
            raise JailMissing(why="a worker could not enter its jail")
    except WorkerLost as lost:
        was_ended_by_node = worker.is_killed
        worker.kill()
        worker.close()
        how = await worker.wait()
        why = f"the worker ended while loading: {how if was_ended_by_node else how.explained}"
        raise StartFailed(why=why, how=how) from lost
    except BaseException:
        worker.kill()
        worker.close()
        raise
    return worker


def worker_bytes(limits: AttemptLimits) -> int:
    """Return the worst-case memory that a worker needs, excluding its code."""
    text_bytes = min(limits.memory_bytes, _TEXT_BYTES_MAX)
    return limits.memories * limits.memory_bytes + _TEXT_COPIES * text_bytes + _OVERHEAD_BYTES


def _read_code(agent: AgentSpec) -> Code:
    """Read an agent's code, including the runtime and SDK for a Python agent."""
    if not agent.source:
        wasm, digest = read_wasm(Path(agent.wasm_path))
        return Code(wasm_cid(digest), {"wasm": CodePart(digest, lambda: wasm)})
    source = agent_source(agent)
    return Code(source.cid, shared_parts() | {"own": CodePart.of(source.order)})


def _read_kept(kept: KeptCode, agent: AgentSpec, code_id: str) -> Code:
    code = kept.read(code_id.removesuffix(_AS_RELEASED))
    if not code_id.endswith(_AS_RELEASED):
        return code
    parts = {**code.parts, "sdk": CodePart.of(released.sdk_order())}
    if agent.url:
        parts["own"] = CodePart.of(released_a2a_order(agent.url))
    return Code(code.cid, parts)
