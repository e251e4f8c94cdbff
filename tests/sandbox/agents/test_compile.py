"""Compiling agents in a jailed child, and the MAC-protected code cache."""

import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio
from wasmtime import wat2wasm

from sandbox.errors import InvalidAgent
from sandbox.hostcall import AttemptLimits, Run
from sandbox.runtimes.wasm import code_cache
from sandbox.runtimes.wasm import compiler as compiling
from sandbox.runtimes.wasm.code_cache import KEY_BYTES, CodeCache
from sandbox.runtimes.wasm.compiler import WasmImage
from sandbox.runtimes.wasm.runtime import start_worker
from sandbox.runtimes.wasm.zygote import Zygote
from tests.forks import ForkedZygote
from tests.sandbox.agents.fake_compiler import KEY, answer, compiler
from tests.sandbox.worker import components

pytestmark = [
    pytest.mark.slow("processes"),
    pytest.mark.skipif(sys.platform != "linux", reason="the jail is Linux only"),
]


@pytest.fixture
async def zygote(nursery: trio.Nursery) -> AsyncIterator[Zygote]:
    zygote = ForkedZygote()
    await nursery.start(zygote.run)
    yield zygote
    nursery.cancel_scope.cancel()


@pytest.fixture
def wasm(tmp_path: Path) -> Path:
    path = tmp_path / "agent.wasm"
    path.write_bytes(components.component(components.SILENT))
    return path


def content(compiled: WasmImage) -> bytes:
    data = os.pread(compiled.code.descriptor, compiled.code.bytes, 0)
    compiled.code.close()
    return data


async def test_compiled_code_is_cached_and_reused(
    zygote: Zygote, tmp_path: Path, wasm: Path
) -> None:
    fresh = await compiler(zygote, tmp_path).compiled(wasm)
    (cached,) = (tmp_path / "cache" / "aot").iterdir()
    assert cached.stat().st_mode & 0o777 == 0o600
    assert cached.parent.stat().st_mode & 0o777 == 0o700
    before = cached.stat()
    again = await compiler(zygote, tmp_path).compiled(wasm)
    assert cached.stat().st_ino == before.st_ino, "the file is the first one"
    assert again.sha256 == fresh.sha256
    assert content(again) == content(fresh)
    assert await answer(zygote, await compiler(zygote, tmp_path).compiled(wasm)) == "hello"


@pytest.mark.parametrize(
    ("takes_s", "compilations"), [(30, 1), (code_cache.LOCK_WAIT_S_MAX + 1, 3)]
)
async def test_nodes_that_start_together_compile_once_unless_the_first_hangs(
    autojump_clock, monkeypatch, tmp_path: Path, takes_s: float, compilations: int
) -> None:
    monkeypatch.setattr(code_cache, "LOCK_POLL_S", 7.0)  # an hour of short polls takes seconds
    digest, compiled = bytes(32), list[CodeCache]()

    async def start(cache: CodeCache) -> None:
        async with cache.lock_if_missing(digest):
            if cache.load(digest) is None:
                compiled.append(cache)
                await trio.sleep(takes_s)
                cache.store(digest, b"code")

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(start, CodeCache(tmp_path / "shared", KEY))
    assert len(compiled) == compilations


def test_cache_whose_directory_cannot_be_created_stores_nothing(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    cache = CodeCache(tmp_path / "file" / "cache", bytes(KEY_BYTES))
    cache.store(b"runtime", b"code")
    assert cache.load(b"runtime") is None


def test_cache_evicts_code_unused_for_a_month(tmp_path: Path) -> None:
    cache = CodeCache(tmp_path, bytes(KEY_BYTES))
    for name in (b"unused", b"used"):
        cache.store(name, b"code")
    for file in tmp_path.iterdir():
        os.utime(file, (0, 0))
    assert cache.load(b"used") == b"code"
    cache.store(b"new", b"code")
    assert [cache.load(name) for name in (b"unused", b"used", b"new")] == [None, b"code", b"code"]


def test_cache_ignores_file_writable_by_another_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The key of a shared cache is not secret, and its directory may also be shared."""
    cache = CodeCache(tmp_path, bytes(KEY_BYTES))
    cache.store(b"runtime", b"code")
    (file,) = tmp_path.iterdir()
    for mode in (0o620, 0o602):
        file.chmod(mode)
        assert cache.load(b"runtime") is None
    file.chmod(0o600)
    assert cache.load(b"runtime") == b"code"
    os.chown(file, *(2 * [os.geteuid() or 1]))
    monkeypatch.setattr(os, "geteuid", lambda: 2)
    assert cache.load(b"runtime") is None


async def test_corrupt_cache_entry_is_detected_and_recompiled(
    zygote: Zygote, tmp_path: Path, wasm: Path
) -> None:
    """Corrupt the MAC, and the start, middle and end of the code; also change the length."""
    good = content(await compiler(zygote, tmp_path).compiled(wasm))
    (cached,) = (tmp_path / "cache" / "aot").iterdir()
    whole = cached.read_bytes()
    damaged = [bytearray(whole) for _ in range(4)]
    for data, at in zip(damaged, (0, 32, len(whole) // 2, len(whole) - 1), strict=True):
        data[at] ^= 1
    for forgery in [*damaged, whole[:-1], whole[:20], b"", whole + b"\0"]:
        cached.write_bytes(forgery)
        assert content(await compiler(zygote, tmp_path).compiled(wasm)) == good
        assert cached.read_bytes() == whole


async def test_cache_entry_with_another_mac_key_is_not_loaded(
    zygote: Zygote, tmp_path: Path, wasm: Path
) -> None:
    content(await compiler(zygote, tmp_path, bytes(32)).compiled(wasm))
    (cached,) = (tmp_path / "cache" / "aot").iterdir()
    theirs = cached.read_bytes()
    content(await compiler(zygote, tmp_path).compiled(wasm))
    assert cached.read_bytes() != theirs


async def test_cache_entry_of_one_component_is_not_accepted_for_another(
    zygote: Zygote, tmp_path: Path, wasm: Path
) -> None:
    content(await compiler(zygote, tmp_path).compiled(wasm))
    (first,) = (tmp_path / "cache" / "aot").iterdir()
    wasm.write_bytes(components.component(components.COUNT))
    content(await compiler(zygote, tmp_path).compiled(wasm))
    (second,) = set((tmp_path / "cache" / "aot").iterdir()) - {first}
    second.write_bytes(first.read_bytes())
    assert await answer(zygote, await compiler(zygote, tmp_path).compiled(wasm)) == "1"


async def test_compile_succeeds_when_cache_is_not_writable(
    zygote: Zygote, tmp_path: Path, wasm: Path
) -> None:
    first = await compiler(zygote, tmp_path).compiled(wasm)
    (cached,) = (tmp_path / "cache" / "aot").iterdir()
    cached.unlink()
    cached.mkdir()
    assert content(await compiler(zygote, tmp_path).compiled(wasm)) == content(first)


REFUSED = {
    "text form": (b"(component)", "text form"),
    "core module": (bytes(wat2wasm("(module)")), "not a valid WASI program"),
    "another version": (b"\0asm\x02\0\0\0", "unknown version"),
    "precompiled code": (b"\x7fELF\x02\x01\x01", "native machine code"),
    "nothing": (b"", "not wasm"),
    "only a header": (b"\0asm\x0d\0\x01\0", "no export named run"),
    "broken": (b"\0asm\x0d\0\x01\0\xff\xff", "offset"),
}


@pytest.mark.parametrize(("data", "why"), REFUSED.values(), ids=REFUSED)
async def test_compile_rejects_file_that_is_not_a_component(
    zygote: Zygote, tmp_path: Path, wasm: Path, data: bytes, why: str
) -> None:
    wasm.write_bytes(data)
    with pytest.raises(InvalidAgent, match=why):
        await compiler(zygote, tmp_path).compiled(wasm)
    assert not (tmp_path / "cache").exists()


async def test_compile_rejects_oversized_file(zygote: Zygote, tmp_path: Path, wasm: Path) -> None:
    os.truncate(wasm, compiling.WASM_BYTES_MAX + 1)
    with pytest.raises(InvalidAgent, match="larger than 32 MiB"):
        await compiler(zygote, tmp_path).compiled(wasm)


async def test_compile_rejects_fifo(zygote: Zygote, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(InvalidAgent, match="not a regular file"):
        await compiler(zygote, tmp_path).compiled(tmp_path / "pipe")


async def test_compile_error_names_unsupported_import(
    zygote: Zygote, tmp_path: Path, wasm: Path
) -> None:
    preamble = components.PREAMBLE + '(import "wasi:cli/exit@0.3.0" (instance))'
    wasm.write_bytes(components.component(components.SILENT, preamble=preamble))
    with pytest.raises(InvalidAgent, match=r"wasi:cli/exit@0\.3\.0"):
        await compiler(zygote, tmp_path).compiled(wasm)


async def test_endless_compile_is_killed_at_timeout(
    nursery: trio.Nursery, tmp_path: Path, wasm: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compiling, "COMPILE_S_MAX", 0.05)
    endless = (
        "import sys; from sandbox.worker import guest, zygote;"
        "guest.WasmEngine.compile = lambda *_: [None for _ in iter(int, 1)];"
        "sys.exit(zygote.main())"
    )
    zygote = Zygote(command=(sys.executable, "-I", "-c", endless))
    await nursery.start(zygote.run)
    with pytest.raises(InvalidAgent, match="did not finish within"):
        await compiler(zygote, tmp_path).compiled(wasm)
    await zygote.wait_killed()
    assert zygote.workers == []
    nursery.cancel_scope.cancel()


async def test_endless_compile_is_killed_at_cpu_limit(
    nursery: trio.Nursery, tmp_path: Path, wasm: Path
) -> None:
    """The limit is on CPU time, so that a busy machine does not abort every compilation."""
    endless = (
        "import sys; from sandbox.worker import guest, settings, zygote;"
        "settings.COMPILE_CPU_S_MAX = 1;"
        "guest.WasmEngine.compile = lambda *_: [None for _ in iter(int, 1)];"
        "sys.exit(zygote.main())"
    )
    zygote = Zygote(command=(sys.executable, "-I", "-c", endless))
    await nursery.start(zygote.run)
    with pytest.raises(InvalidAgent, match="s of CPU time"):
        await compiler(zygote, tmp_path).compiled(wasm)
    nursery.cancel_scope.cancel()


async def test_compiler_jail_violation_is_reported_as_sigsys(
    nursery: trio.Nursery, tmp_path: Path, wasm: Path
) -> None:
    """Exploiting the compiler gains nothing, because the child cannot even open a file."""
    hole = (
        "import os, sys; from sandbox.worker import guest, zygote;"
        "guest.WasmEngine.compile = lambda *_: os.open('/etc/passwd', os.O_RDONLY);"
        "sys.exit(zygote.main())"
    )
    zygote = Zygote(command=(sys.executable, "-I", "-c", hole))
    await nursery.start(zygote.run)
    with pytest.raises(InvalidAgent, match="SIGSYS"):
        await compiler(zygote, tmp_path).compiled(wasm)
    nursery.cancel_scope.cancel()


async def test_a_component_runs_with_the_largest_memory_limit(zygote, tmp_path, wasm):
    limits = AttemptLimits(fuel=1_000_000, memory_bytes=2 << 30)
    compiled = await compiler(zygote, tmp_path).compiled(wasm)
    async with await start_worker(zygote, compiled.code, limits) as worker:
        compiled.close()
        await worker.send(Run(limits, "hello"))
        assert (await worker.receive()).text == "hello"
