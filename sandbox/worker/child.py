"""The main functions of the zygote's children, which never return."""

import errno
import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import NoReturn, Protocol

from sandbox.errors import LACK_OF_MEMORY
from sandbox.hostcall import Chunk, Faulted, FaultKind, GuestReturned, Ready, Run
from sandbox.kernel import libc, seccomp
from sandbox.worker import confine, settings
from sandbox.worker.channel import Channel
from sandbox.worker.confine import NodeGone
from sandbox.worker.contract import ContractBroken

CHUNK_BYTES = 1 << 20
EXIT_NODE_GONE = 0
EXIT_REFUSED = 65
EXIT_BUG = 70


class WorkerGuest(Protocol):
    def run(self, request: Run) -> GuestReturned | Faulted: ...


Load = Callable[[bytes, Channel], WorkerGuest]
Compile = Callable[[bytes], bytes]
ChooseJail = Callable[[bytes], confine.Jail]  # called with the payload, just before confinement


@dataclass(frozen=True, slots=True)
class ChildParameters:
    """The descriptors and limits that a new child of the zygote starts with."""

    channel: int
    payloads: tuple[int, ...]  # a component, or the two files of a database
    parent_pid: int
    memory_bytes: int
    lock: seccomp.Table | None
    inherited: frozenset[int] = frozenset()  # other files that stay open


def work(parameters: ChildParameters, load: Load) -> NoReturn:
    """Run a worker: load the component in the jail, then run its tasks one by one."""

    def serve(channel: Channel, compiled: bytes) -> None:
        guest = load(compiled, channel)
        confine.forbid_new_code(parameters.lock)
        channel.send(Ready(jailed=parameters.lock is not None))
        while True:
            request = channel.receive()
            assert isinstance(request, Run), "expected a Run frame"
            channel.send(guest.run(request))

    run_jailed(parameters, serve)


def compile_component(
    parameters: ChildParameters, compile_: Compile, jail: ChooseJail | None = None
) -> NoReturn:
    """Run a compiler process: compile a WebAssembly component, send the machine code, and exit.

    `jail` optionally chooses the kind of sandbox, given the component's bytes.
    """

    def choose_jail(wasm: bytes) -> confine.Jail:
        chosen = jail(wasm) if jail else confine.Jail.WORKER
        if chosen is not confine.Jail.THREADS:  # our own runtime is trusted, so it has no CPU limit
            confine.processor_time(settings.COMPILE_CPU_S_MAX)
        return chosen

    def serve(channel: Channel, wasm: bytes) -> None:
        code = memoryview(compile_(wasm))
        for at in range(0, len(code), CHUNK_BYTES):
            channel.send(Chunk(bytes(code[at : at + CHUNK_BYTES])))
        channel.send(GuestReturned(ok=True, text="", fuel_used=0))

    run_jailed(parameters, serve, choose_jail)


def run_jailed(
    parameters: ChildParameters,
    serve: Callable[[Channel, bytes], None],
    jail: ChooseJail | None = None,
) -> NoReturn:
    """Enter the jail, run `serve`, and exit without the interpreter's cleanup."""
    code = EXIT_BUG
    channel = Channel(parameters.channel)
    try:
        libc.close_all_but({parameters.channel, *parameters.payloads, *parameters.inherited})
        (module,) = parameters.payloads
        payload = _read_whole(module)
        os.close(module)
        confine.drop_root()
        confine.die_with(parameters.parent_pid)
        confine.enter_jail(
            parameters.lock,
            memory_bytes=parameters.memory_bytes + 2 * len(payload),
            jail=jail(payload) if jail else confine.Jail.WORKER,
        )
        serve(channel, payload)
        code = 0
    except NodeGone:
        code = EXIT_NODE_GONE
    except ContractBroken as refused:
        code = EXIT_REFUSED
        _send_fault(channel, Faulted(FaultKind.REFUSED, str(refused)))
    except BaseException as bug:  # report it in one frame, then exit
        _send_fault(channel, Faulted(FaultKind.WORKER, _described(bug)))
    finally:
        os._exit(code)


def _described(error: BaseException) -> str:
    if isinstance(error, MemoryError) or getattr(error, "errno", None) == errno.ENOMEM:
        return LACK_OF_MEMORY
    return f"{type(error).__name__}: {error}"


def _send_fault(channel: Channel, fault: Faulted) -> None:
    try:
        channel.send(fault)
    except NodeGone:
        os._exit(EXIT_NODE_GONE)


def _read_whole(descriptor: int) -> bytes:
    """Return all bytes of a sealed memfd, without using its offset, which other workers share."""
    size = os.fstat(descriptor).st_size
    parts: list[bytes] = []
    at = 0
    while at < size:
        part = os.pread(descriptor, size - at, at)  # Python allocates the full requested size
        assert part, "a sealed file does not shrink"
        parts.append(part)
        at += len(part)
    return b"".join(parts)
