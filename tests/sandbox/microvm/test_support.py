"""The image, probe and settings of tier 3. For tests that boot a guest, see test_guests.py."""

import json
import lzma
import os
import platform
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from akshi_mesh.config.load import load_config
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.node.machine_checks import isolation_at_start
from akshi_mesh.program.main import main
from sandbox.agents.worker_session import limits_of
from sandbox.errors import JailMissing
from sandbox.jail.policy import KVM, JailPolicy, grants
from sandbox.microvm import image
from sandbox.microvm.plan import PLAN_PATH, POLICY_PATH
from sandbox.runtimes.native import microvm
from sandbox.runtimes.native.microvm import MicrovmHost
from sandbox.runtimes.native.runtime import NativeRuntime
from sandbox.runtimes.scan import scan
from tests.sandbox.fakes import FakeNode
from tests.sandbox.runtimes.native_world import folder, native, needs_jail

__all__ = ("folder",)
pytestmark = [
    pytest.mark.slow("processes"),
    pytest.mark.skipif(
        platform.machine() != "x86_64" or not shutil.which("dpkg-deb"),
        reason="tier 3 needs x86-64 and dpkg-deb",
    ),
]
PACKAGE = {
    "DEBIAN/control": b"Package: xx\nVersion: 1\nArchitecture: all\n",
    "boot/vmlinuz-1": bytes(0x248) + b"\x4c\0\0\0" + lzma.compress(b"the kernel") + b"size",
    "bin/busybox": b"busybox",
    "lib/modules.builtin": b"kernel/virtio_mmio.ko\nkernel/virtio_console.ko\n",
    "lib/9pnet_virtio.ko": b"\0depends=9pnet\0",
    "lib/9p.ko.xz": lzma.compress(b"\0depends=9pnet,virtio_mmio\0"),
    "lib/9pnet.ko": b"\0depends=\0",
}


@pytest.fixture
def cache(folder: Path) -> Path:
    """A cache with an image from `x.deb`, and a `qemu` in which every guest hangs."""
    for name, data in PACKAGE.items():
        (folder / "x" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "x" / name).write_bytes(data)
    subprocess.run(["dpkg-deb", "-Znone", "-b", folder / "x"], check=True, capture_output=True)
    image.build(folder / "microvm", [folder / "x.deb"])
    (folder / "qemu").write_text("#!/bin/sh\nexec sleep 600\n")
    (folder / "qemu").chmod(0o755)
    return folder


class Scripted(MicrovmHost):
    """A host on which only the accelerators in `working` boot."""

    def __init__(self, cache: Path, *working: str, allow_emulation: bool = True) -> None:
        super().__init__(cache, allow_emulation=allow_emulation, qemu=str(cache / "qemu"))
        self.working, self.boots = working, []

    async def _boot(self, accelerator: str) -> str:
        self.boots.append(accelerator)
        return "" if accelerator in self.working else "it hangs"


def test_image_build_is_reproducible(cache: Path) -> None:
    image.build(cache / "again", [cache / "x.deb"])
    assert image.manifest_of(cache / "again") == image.manifest_of(cache / "microvm") is not None
    assert (cache / "again/vmlinux").read_bytes() == b"the kernel"
    for name in (b"00-9pnet.ko", b"01-9pnet_virtio.ko", b"02-9p.ko"):
        assert name in (cache / "again/initrd").read_bytes()


def test_build_from_invalid_package_fails_and_writes_nothing(
    cache: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(cache))
    assert main(["microvm", str(cache / "x.deb"), str(cache / "qemu")]) == UsageError.exit_code
    assert "could not build the microVM image: dpkg-deb" in capsys.readouterr().err
    assert not (cache / "akshi").exists()


async def test_probe_result_is_cached_until_kernel_or_qemu_changes(
    cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def probed(*working: str, again: bool = False) -> tuple[str | None, list[str]]:
        host = Scripted(cache, *working)
        return (await host.probe(again=again)).accelerator, host.boots

    monkeypatch.setattr(microvm, "KVM", "/dev/null")
    assert "not tried" in Scripted(cache).known().why
    assert await probed() == (None, ["kvm", "tcg"])
    assert await probed("tcg") == ("tcg", ["tcg"])
    assert await probed("kvm") == ("tcg", [])
    assert await probed("kvm", again=True) == ("kvm", ["kvm"])
    (cache / "qemu").write_text("a newer one")
    assert await probed("kvm") == ("kvm", ["kvm"])
    (cache / "microvm/probes.json").write_text("[1")
    assert await probed("kvm") == ("kvm", ["kvm"])
    monkeypatch.setattr(os, "uname", lambda: "a newer one")
    assert await probed("tcg") == ("tcg", ["kvm", "tcg"])


@needs_jail
async def test_probe_times_out_if_guest_does_not_boot(
    cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(microvm, "PROBE_S_MAX", {"kvm": 0.01, "tcg": 0.3})
    found = await MicrovmHost(cache, allow_emulation=True, qemu=str(cache / "qemu")).probe()
    assert found.accelerator is None
    assert "did not boot within 0.3 s" in found.why


@needs_jail
async def test_tier_3_refuses_to_start_without_microvm_and_gives_a_hint(
    cache: Path, nursery: trio.Nursery
) -> None:
    await Scripted(cache, "tcg").probe()  # another node allows emulation
    agent = native(cache / "x", "", tier=3)
    for host, remedy in (
        (Scripted(cache, "tcg", allow_emulation=False), "allow_emulation = true"),
        (MicrovmHost(cache, qemu="/no/qemu"), "apt install qemu-system-x86"),
        (MicrovmHost(cache / "x", qemu="/bin/sh"), "no image .* akshi-node microvm"),
    ):
        runtime = NativeRuntime(lines=FakeNode(), microvms=host)
        await nursery.start(runtime.run)
        with pytest.raises(JailMissing, match=remedy):
            await runtime.start(await runtime.prepare(agent), limits_of(agent))


def test_kvm_device_is_granted_only_with_kvm_accelerator() -> None:
    for accelerator in ("", "tcg"):
        policy = JailPolicy(argv=(), is_agent=True, accelerator=accelerator)
        assert KVM not in [grant.path for grant in grants(policy)]


AGENT = '[sandbox]\nminimum = "microvm"\n[[agents]]\nname = "clerk"\ncommand = ["true"]\n'
SERVER = '[agents.capabilities]\nmcp = true\n[[agents.mcp_servers]]\nname = "s"\nargv = ["/bin/sh"]'


@pytest.mark.parametrize(
    ("rest", "why"), [("tier = 2", "write tier = 3"), (f"tier = 3\n{SERVER}", "give their url")]
)
def test_microvm_minimum_rejects_tier_2_agents_and_local_mcp_servers(
    tmp_path: Path, rest: str, why: str
) -> None:
    (tmp_path / "runtime.toml").write_text(AGENT + rest)
    with pytest.raises(OperatorError, match=why):
        load_config(None, home=tmp_path)


@needs_jail
def test_scan_lists_three_tiers_and_explains_how_to_enable_the_third(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    (tmp_path / "runtime.toml").write_text(AGENT + "tier = 3")
    config = load_config(None, home=tmp_path)
    assert config.sandbox.for_workers == "jail"
    found = isolation_at_start(config, scan())
    assert [(entry["tier"], entry["ok"]) for entry in found] == [(1, True), (2, True), (3, False)]
    assert "akshi-node microvm" in found[2]["remedy"]


async def test_guest_gets_the_machine_files_and_memory_for_its_scratch_space(folder) -> None:
    agent = native(folder, "", tier=3, memory_mb=256, scratch_mb=100)
    prepared = await NativeRuntime(lines=FakeNode()).prepare(agent)
    prepared = replace(prepared, machine=MicrovmHost(folder).machine("kvm"))
    qemu = prepared.policy(loopback=3, memory_bytes=256 << 20, hidden=())
    files = dict(qemu.files)
    inside = JailPolicy.from_json(files[POLICY_PATH].encode())
    assert {"/proc/meminfo", "/etc/akshi/sitecustomize.py"} <= dict(inside.files).keys()
    assert "/proc/meminfo" not in files
    assert (inside.scratch_bytes >> 20, qemu.scratch_bytes >> 20) == (100, 64)
    assert json.loads(files[PLAN_PATH])["memory_mb"] == 256 + 2 * 100 + microvm.GUEST_MB
