"""The Python runtime is compiled ahead of time, within the machine's memory."""

import os
from pathlib import Path

import pytest
import trio

from sandbox.kernel import machine_memory
from sandbox.runtimes.wasm.compiler import Compiler
from sandbox.runtimes.wasm.kept import CodePart
from sandbox.worker.control import Purpose, compiler_threads


class SlowCompiler(Compiler):
    """Records its jobs, and does not finish the runtime until `finish` is set."""

    def __init__(self, directory):
        super().__init__(None, directory=directory, key=bytes(32))
        self.jobs = []
        self.started = trio.Event()
        self.finish = trio.Event()

    async def _compile(self, *_, purpose=Purpose.COMPILE, **__):
        self.jobs.append(purpose)
        if purpose is Purpose.PYTHON_RUNTIME:
            self.started.set()
            await self.finish.wait()
        return b"code"


async def test_runtime_compiles_once_without_blocking_other_components(tmp_path, monkeypatch):
    monkeypatch.setattr("lzma.decompress", lambda _: b"")
    monkeypatch.setattr(machine_memory, "total_bytes", lambda: 1 << 30)
    compiler = SlowCompiler(tmp_path)
    assert compiler.should_precompile()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(compiler.precompile)
        nursery.start_soon(compiler.precompile)
        await compiler.started.wait()
        image = await compiler.component(CodePart.of(b"wasm"), Path("other.wasm"))
        image.close()
        compiler.finish.set()
    assert compiler.jobs == [Purpose.PYTHON_RUNTIME, Purpose.COMPILE, Purpose.PYTHON_COMPILE]
    assert not compiler.should_precompile()


def test_a_tiny_machine_compiles_only_on_demand(tmp_path, monkeypatch):
    monkeypatch.setattr(machine_memory, "total_bytes", lambda: 512 << 20)
    assert not SlowCompiler(tmp_path).should_precompile()


@pytest.mark.parametrize(("memory_mb", "threads"), [(512, 1), (1_024, 4), (16_384, 32)])
def test_threads_are_bounded_by_memory(monkeypatch, memory_mb, threads):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(64))
    monkeypatch.setattr(machine_memory, "total_bytes", lambda: memory_mb << 20)
    assert compiler_threads() == threads


@pytest.mark.parametrize(
    ("membership", "files"),
    [
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": "4096", "memory.max": "8192"}),
        ("4:memory:/docker/1\n1:cpu:/", {"memory/memory.limit_in_bytes": "4096"}),
    ],
)
def test_the_lowest_cgroup_limit_counts(tmp_path, membership, files):
    assert machine_memory.total_bytes(tmp_path) > 8192
    contents = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (contents | {"proc/self/cgroup": membership}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert machine_memory.total_bytes(tmp_path) == 4096
