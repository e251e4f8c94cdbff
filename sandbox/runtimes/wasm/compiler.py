"""Compile WebAssembly components to machine code, and Python agents to bytecode.

The input is untrusted, so each compilation runs in its own jailed process, with limits on time and
memory, which the zygote (a fork server) starts. The results are cached in a `CodeCache`.
"""

import contextlib
import hashlib
import itertools
import lzma
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final

import structlog
import trio

from identity.cid import wasm_cid
from sandbox.errors import InvalidAgent, ProtocolBroken, WorkerLost, first_of
from sandbox.formats.component import form_problem
from sandbox.hostcall import FROM_COMPILER, Chunk, Faulted, GuestReturned
from sandbox.kernel import machine_memory
from sandbox.runtimes.files import WASM_BYTES_MAX, read_file
from sandbox.runtimes.memfile import Memfile
from sandbox.runtimes.python.source import RUNTIME, runtime_digest, sdk_source
from sandbox.runtimes.wasm.code_cache import CODE_BYTES_MAX, KEY_BYTES, CodeCache
from sandbox.runtimes.wasm.kept import Code, CodePart
from sandbox.runtimes.wasm.zygote import WorkerProcess, Zygote
from sandbox.worker import settings
from sandbox.worker.control import COMPILING_MACHINE_BYTES, Purpose, compiler_threads

log = structlog.get_logger()

COMPILE_S_MAX: Final = 3_600.0  # total time limit; a compile process also has a limit for CPU time
COMPILE_MEMORY_BYTES: Final = 2 << 30
RUNTIME_CPU_S: Final = 28.0  # for compiling the Python runtime (measured)
PROGRESS_S: Final = 5  # the interval between progress reports
_THREAD_BYTES: Final = 192 << 20  # address space; libc reserves a heap for each thread


@dataclass(frozen=True)
class WasmImage:
    """A compiled component that workers can load."""

    sha256: bytes  # hash of the wasm file, computed by this node
    code: Memfile
    code_id: str = ""  # identifies the source in `KeptCode`; empty if it is not stored there
    features: frozenset[str] = frozenset()  # the optional WebAssembly features that it needs

    @cached_property
    def cid(self) -> str:
        return wasm_cid(self.sha256)

    @property
    def contents(self) -> str:
        return f"wasm {self.sha256.hex()}"

    def close(self) -> None:
        self.code.close()


def _log_progress(note: str) -> None:
    if note:
        log.info("python.compiling", note=note)
    else:
        log.info("python.compiled")


class Compiler:
    """Compiles agents, and caches the results in `directory`, authenticated with `key`.

    `shared` optionally caches the Python runtime and SDK for all of a user's nodes. Its MAC key is
    public, so it relies on file ownership instead. `on_progress` receives status lines while the
    Python runtime compiles, and "" when it is done.
    """

    def __init__(
        self,
        zygote: Zygote,
        *,
        directory: Path,
        key: bytes,
        shared: Path | None = None,
        on_progress: Callable[[str], None] = _log_progress,
    ) -> None:
        self._zygote = zygote
        self._on_progress = on_progress
        self._cache = CodeCache(directory, key)
        self._shared = CodeCache(shared, bytes(KEY_BYTES)) if shared else self._cache
        # Each compilation needs a whole core and a lot of memory.
        self._one_at_a_time = trio.Lock()
        self._python_lock = trio.Lock()
        self._runtimes: dict[bytes, Memfile] = {}  # machine code of Python, by its digest

    async def compiled(self, wasm_path: Path) -> WasmImage:
        """Return the compiled component of `wasm_path`, from the cache if possible.

        Raises:
            InvalidAgent: The file is invalid, exceeds a limit, or has unknown imports.
            StartFailed, ZygoteLost: No process could be started. Try again later.
            OSError: The file or the cache directory cannot be read.
        """
        wasm, digest = await trio.to_thread.run_sync(read_wasm, wasm_path)
        return await self.component(CodePart(digest, lambda: wasm), wasm_path)

    async def component(
        self, wasm: CodePart, path: Path, allowed: frozenset[str] = frozenset()
    ) -> WasmImage:
        """Compile the WebAssembly component `wasm`, or load it from the cache.

        The `allowed` WebAssembly features are only enabled if compilation fails without them.
        `path` is only used in error messages. Raises the same errors as `compiled`.
        """
        features = frozenset[str]()
        while True:
            try:
                return await self._component(wasm, path, features)
            except InvalidAgent as refusal:
                # If the error does not name an allowed feature, try all of the allowed features.
                named = settings.feature_named_in(refusal.why) & allowed
                wanted = named or allowed
                if wanted <= features:
                    raise
                features |= wanted

    async def _component(self, wasm: CodePart, path: Path, features: frozenset[str]) -> WasmImage:
        async def compile_() -> bytes:
            data = await trio.to_thread.run_sync(wasm.read)
            return await self._compile(data, path=path, features=features)

        cache_key = wasm.digest + " ".join(sorted(features)).encode()
        code = await self._cached(self._cache, cache_key, compile_)
        return WasmImage(wasm.digest, await Memfile.written(code), features=features)

    async def python(self, code: Code, path: Path) -> tuple[Memfile, Memfile]:
        """Compile a Python agent, and return the interpreter's machine code and the bytecode.

        The caller must close the second file, but not the first, which all Python agents share.

        Raises:
            InvalidAgent: The code cannot be compiled.
            StartFailed, ZygoteLost: No process could be started. Try again later.
            OSError: A file or the cache directory cannot be read.
        """
        runtime = code.parts["runtime"]
        machine_code = await self._python_runtime(runtime)
        sdk = await self._bytecode(runtime, code.parts["sdk"], self._shared, path)
        own = await self._bytecode(runtime, code.parts["own"], self._cache, path)
        return machine_code, await Memfile.written(b"\n".join((sdk, own)))

    def should_precompile(self) -> bool:
        """Return whether to compile the Python runtime ahead of time. Does blocking I/O.

        That is worthwhile if it is not cached yet and the machine has enough memory.
        """
        has_enough_memory = machine_memory.total_bytes() >= COMPILING_MACHINE_BYTES
        return has_enough_memory and not self._shared.has(runtime_digest())

    async def precompile(self) -> None:
        """Compile and cache the Python runtime and SDK before any agent needs them."""
        parts = await trio.to_thread.run_sync(shared_parts)
        await self._python_runtime(parts["runtime"], in_background=True)
        await self._bytecode(parts["runtime"], parts["sdk"], self._shared, RUNTIME)

    async def _bytecode(
        self, runtime: CodePart, modules: CodePart, cache: CodeCache, path: Path
    ) -> bytes:
        """Compile the Python source `modules` to bytecode, or load the bytecode from `cache`.

        `runtime` is the interpreter to compile with, which must already be loaded. `path` is only
        used in error messages.
        """

        async def compile_() -> bytes:
            source = await trio.to_thread.run_sync(modules.read)
            loaded = self._runtimes[runtime.digest]
            return await self._compile(source, loaded, path=path, purpose=Purpose.PYTHON_COMPILE)

        digest = hashlib.sha256(runtime.digest + modules.digest).digest()
        return await self._cached(cache, digest, compile_)

    async def _python_runtime(self, runtime: CodePart, *, in_background: bool = False) -> Memfile:
        """Return the machine code of a Python runtime, which is compiled once on a machine."""

        async def compile_() -> bytes:
            wasm = await trio.to_thread.run_sync(lambda: lzma.decompress(runtime.read()))
            return await self._compile(wasm, path=RUNTIME, purpose=Purpose.PYTHON_RUNTIME)

        async with self._python_lock:
            if runtime.digest not in self._runtimes:
                async with (
                    self._with_progress(runtime),
                    self._shared.lock_if_missing(runtime.digest),
                ):
                    code = await self._cached(
                        self._shared, runtime.digest, compile_, in_background=in_background
                    )
                self._runtimes[runtime.digest] = await Memfile.written(code)
            return self._runtimes[runtime.digest]

    @contextlib.asynccontextmanager
    async def _with_progress(self, runtime: CodePart) -> AsyncIterator[None]:
        """Report progress during the block, unless the runtime is already cached."""

        async def report() -> None:
            threads = compiler_threads()
            cores = f"{threads} cores" if threads > 1 else "1 core"
            usual = f"about {max(PROGRESS_S, round(RUNTIME_CPU_S / threads))} s on an idle server"
            for took_s in itertools.count(0, PROGRESS_S):
                self._on_progress(f"once on this machine, on {cores}: {took_s} s so far, {usual}")
                await trio.sleep(PROGRESS_S)

        if self._shared.has(runtime.digest):
            yield
            return
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(report)
                yield
                nursery.cancel_scope.cancel()
        except ExceptionGroup as failures:
            raise first_of(failures) from None
        self._on_progress("")

    async def _cached(
        self,
        cache: CodeCache,
        digest: bytes,
        make: Callable[[], Awaitable[bytes]],
        *,
        in_background: bool = False,
    ) -> bytes:
        """Return the cached code for `digest`, or call `make` and cache its result."""
        # Background work skips the lock, so that it never delays an agent's own compilation.
        async with contextlib.nullcontext() if in_background else self._one_at_a_time:
            code = await trio.to_thread.run_sync(cache.load, digest)
            if code is None:
                code = await make()
                await trio.to_thread.run_sync(cache.store, digest, code)
        return code

    async def _compile(
        self,
        data: bytes,
        *extra_files: Memfile,
        path: Path,
        purpose: Purpose = Purpose.COMPILE,
        features: frozenset[str] = frozenset(),
    ) -> bytes:
        """Compile `data` in a new jailed process, which also receives `extra_files`."""
        threads = compiler_threads() if purpose is Purpose.PYTHON_RUNTIME else 0
        with await Memfile.written(data) as payload:
            child = await self._zygote.fork(
                purpose,
                [file.descriptor for file in (*extra_files, payload)],
                memory_bytes=COMPILE_MEMORY_BYTES + threads * _THREAD_BYTES,
                accepted=FROM_COMPILER,
                features=features,
            )
        with trio.move_on_after(COMPILE_S_MAX):
            async with child:
                try:
                    return await _receive_code(child, path)
                except WorkerLost as lost:
                    raise InvalidAgent(str(path), why=await _explain_exit(child, path)) from lost
                except ProtocolBroken as malformed:
                    raise InvalidAgent(str(path), why=str(malformed)) from malformed
        raise InvalidAgent(
            str(path), why=f"compilation did not finish within {COMPILE_S_MAX:.0f} s"
        )


def shared_parts() -> dict[str, CodePart]:
    """Return the code that all Python agents have in common."""
    return {
        "runtime": CodePart.in_file(RUNTIME, runtime_digest()),
        "sdk": CodePart.of(sdk_source().order),
    }


def read_wasm(path: Path) -> tuple[bytes, bytes]:
    """Return a wasm file's contents and SHA-256. Raise `InvalidAgent` if it is not wasm."""
    wasm = read_file(path, bytes_max=WASM_BYTES_MAX)
    problem = form_problem(wasm)
    if problem is not None:
        raise InvalidAgent(str(path), why=problem)
    return wasm, hashlib.sha256(wasm).digest()


async def _explain_exit(child: WorkerProcess, path: Path) -> str:
    """Wait for a compiler process that closed its channel too early, and explain its exit."""
    was_ended_by_node = child.is_killed
    child.kill()
    how = await child.wait()
    if how.violation:
        log.error("compile.violation", path=str(path))
    if how.signal == signal.SIGXCPU:
        return f"compilation did not finish within {settings.COMPILE_CPU_S_MAX} s of CPU time"
    return f"the compiler ended: {how if was_ended_by_node else how.explained}"


async def _receive_code(child: WorkerProcess, path: Path) -> bytes:
    chunks = list[bytes]()
    size = 0
    while True:
        match await child.receive():
            case Chunk(data):
                chunks.append(data)
                size += len(data)
                if size > CODE_BYTES_MAX:
                    limit = f"{CODE_BYTES_MAX >> 20} MiB of machine code"
                    raise InvalidAgent(str(path), why=f"compilation produced more than {limit}")
            case GuestReturned():
                return await trio.to_thread.run_sync(b"".join, chunks)
            case Faulted(_, why):
                raise InvalidAgent(str(path), why=why)
            case _:
                raise AssertionError("unreachable: the frame parser rejects all other frame types")
