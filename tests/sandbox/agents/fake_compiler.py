"""A compiler with a scripted child process."""

from pathlib import Path

from sandbox.hostcall import AttemptLimits, GuestReturned, Run
from sandbox.runtimes.wasm.compiler import Compiler, WasmImage
from sandbox.runtimes.wasm.runtime import start_worker
from sandbox.runtimes.wasm.zygote import Zygote

KEY = bytes(range(32))


def compiler(zygote: Zygote, tmp_path: Path, key: bytes = KEY) -> Compiler:
    return Compiler(zygote, directory=tmp_path / "cache" / "aot", key=key)


async def answer(zygote: Zygote, compiled: WasmImage) -> str:
    async with await start_worker(zygote, compiled.code, AttemptLimits(fuel=1)) as worker:
        compiled.code.close()
        await worker.send(Run(AttemptLimits(fuel=1_000_000), "hello"))
        done = await worker.receive()
        assert isinstance(done, GuestReturned)
        return done.text
