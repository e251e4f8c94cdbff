"""The Python runtime, which the zygote loads once for all Python agents.

Its machine code and initial memory are in one sealed file. Workers inherit the loaded component and
the file, and each task gets copy-on-write pages.
"""

import importlib
import os
from collections.abc import Callable
from typing import Final

from wasmtime import component

from sandbox.hostcall import Answer, AttemptLimits, Call, Frame, GuestReturned, Run
from sandbox.kernel import huge_pages, libc, seccomp
from sandbox.worker import confine, contract, settings
from sandbox.worker.channel import Channel
from sandbox.worker.guest import Guest, WasmEngine

# The hash of the bundled runtime component, as in examples/agents.lock.
RUNTIME_SHA256: Final = "282360496d2b312a347fdaf03ae1a9e9d27083737dc6d00756a93a7e26b9ebe8"


def jail_for_compiling(wasm: bytes) -> confine.Jail:
    """Return the kind of sandbox in which to compile the WebAssembly component `wasm`.

    Only the bundled Python runtime gets the sandbox that allows threads.
    """
    import hashlib  # not in the zygote, where OpenSSL would add 15 mappings to every fork

    is_ours = hashlib.sha256(wasm).hexdigest() == RUNTIME_SHA256
    return confine.Jail.THREADS if is_ours else confine.Jail.WORKER


class PythonRuntime:
    """The CPython WebAssembly component that runs Python agents.

    `descriptors` are the file descriptors that wasmtime opened while loading it.
    """

    def __init__(self) -> None:
        self.descriptors: frozenset[int] = frozenset()
        self._loaded: component.Component | None = None
        self._file: tuple[int, int] | None = None
        self._growth_bytes = 0
        self._engines: dict[int, WasmEngine] = {}  # by `growth_bytes`

    @property
    def engine(self) -> WasmEngine:
        """The runtime's engine. It must be created before entering the jail."""
        growth_bytes = self._growth_bytes
        if growth_bytes not in self._engines:
            self._engines[growth_bytes] = WasmEngine(shares_memory=True, growth_bytes=growth_bytes)
        return self._engines[growth_bytes]

    def compiler(self, threads: int) -> Callable[[bytes], bytes]:
        """Return a function that compiles the CPython WebAssembly component on `threads` threads.

        Call this in the compiler process, before it enters its sandbox.
        """
        importlib.import_module("hashlib")  # for `jail_for_compiling`, while files can be read
        os.environ["RAYON_NUM_THREADS"] = str(threads)
        serial = self.engine
        parallel = WasmEngine(shares_memory=True, has_threads=True)

        def compile_(wasm: bytes) -> bytes:
            has_threads = jail_for_compiling(wasm) is confine.Jail.THREADS
            return (parallel if has_threads else serial).compile(wasm)  # identical output

        return compile_

    def use(self, code: int, growth_bytes: int = 0) -> None:
        """Load the Python runtime's machine code from the file descriptor `code`.

        `growth_bytes` is the address space to reserve for an agent's memory to grow into. Nothing
        happens if the same file is already loaded with the same value.

        Raises:
            WasmtimeError, ContractBroken: The file is not valid code for this wasmtime engine.
            OSError: The code could not be mapped.
        """
        info = os.fstat(code)
        if self._file == (info.st_dev, info.st_ino) and self._growth_bytes == growth_bytes:
            return
        self._file = None  # in case loading fails
        self._growth_bytes = growth_bytes
        if (calls := seccomp.table()) is not None:
            huge_pages.gather_file(calls, code)
        engine = self.engine.engine
        before = libc.open_descriptors()
        loaded = component.Component.deserialize_file(engine, f"{libc.DESCRIPTORS}/{code}")
        contract.check(loaded, engine)
        if calls is not None:
            huge_pages.gather_heap(calls)
            huge_pages.pass_code_to_forks(calls, code)
        self._loaded = loaded
        self.descriptors = frozenset(libc.open_descriptors() - before)
        self._file = info.st_dev, info.st_ino

    def load(self, bundle: bytes, channel: Channel) -> Guest:
        """Create the guest for a Python agent from its compiled module bundle."""
        return self._guest(channel, lambda: f"run {bundle.decode()}\n")

    def compile(self, request: bytes) -> bytes:
        """Compile the modules of an agent, and return its bundle. Raises ContractBroken."""
        limits = AttemptLimits(fuel=settings.BUNDLE_FUEL, memory_bytes=settings.BUNDLE_MEMORY_BYTES)
        guest = self._guest(_Zeros(), lambda: f"compile {request.decode()}", text_bytes_max=None)
        match guest.run(Run(limits, "")):
            case GuestReturned(ok=True, text=bundle):
                return bundle.encode()
            case GuestReturned(text=why):
                raise contract.ContractBroken(why)
            case fault:
                raise contract.ContractBroken(fault.why)

    def _guest(self, channel: Channel, modules: Callable[[], str], **more: int | None) -> Guest:
        assert self._loaded is not None, "loaded before the fork"
        return Guest(self.engine, self._loaded, channel, modules=modules, **more)


class _Zeros(Channel):
    """Stands in for the node while Python modules are compiled, and answers calls with zeros.

    The interpreter's only host call at that stage requests random bytes for its hash seed.
    """

    def __init__(self) -> None:
        self._number = 0

    def send(self, *frames: Frame) -> None:
        (frame,) = frames
        assert isinstance(frame, Call), "guests only send calls"
        self._number = frame.number

    def receive(self) -> Frame:
        return Answer(self._number, "00" * 32)
