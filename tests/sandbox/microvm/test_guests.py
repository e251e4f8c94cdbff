"""Tests that boot a guest (`make test-microvm`). Booting is slow, so each checks a lot."""

import json
import os
import shutil
import signal
import socket
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from akshi_mesh.process.home import shared_cache
from bench.local_node import EndWatch, process_tree
from sandbox.microvm.plan import Accelerator
from sandbox.ports import AttemptCompleted, AttemptFailed
from sandbox.runtimes.native.microvm import QEMU, Microvm, MicrovmHost
from sandbox.runtimes.native.program import COMMAND
from sandbox.runtimes.native.runtime import NativeRuntime
from tests.attacks import tiers
from tests.attacks.jail_helpers import AS_USER, BASE_PYTHON, IS_ROOT, ORDINARY, nothing
from tests.sandbox.runtimes.native_scripts import ASK, WEATHER
from tests.sandbox.runtimes.native_world import Clerk, folder, native

pytestmark = pytest.mark.slow("microvm")

__all__ = ("folder",)
CACHE = shared_cache(os.environ)


def clerk_with(
    nursery: trio.Nursery, host: MicrovmHost | None = None, command: tuple[str, ...] = COMMAND
) -> Clerk:
    clerk = Clerk(nursery, command)
    host = host or MicrovmHost(CACHE, allow_emulation=True)
    clerk.runtime = NativeRuntime(lines=clerk.node, command=command, microvms=host)
    return clerk


def qemu_below(pid: int) -> int:
    (found,) = (
        child
        for child in process_tree(pid)
        if Path(f"/proc/{child}/cmdline").read_text().startswith(QEMU)
    )
    return found


@pytest.mark.parametrize("tier", [2, 3])
def test_hostile_program_is_contained_and_leaves_no_trace(tier: int) -> None:
    mounts = Path("/proc/self/mounts").read_text()
    with tiers.node_with_tiers() as (node, client, own):
        assert node.process is not None
        attack, files = partial(tiers.attack, client, tier), sorted(own.iterdir())
        home = node.home
        secrets = [home.path, home.security / "node_key.pem", home.database_path]
        assert all(path.exists() for path in (*secrets, home.socket_path))
        ours = ["/etc/shadow", "/proc/1/environ", "/dev/kvm", "/dev/vport0p1", "/run/microvm"]
        found = attack("look around", [*map(str, secrets), *ours, str(own / "once.py")])
        assert found.pop(f"read {own}/once.py").startswith("got")
        assert nothing(found)
        assert nothing(attack("reach api", str(home.socket_path), "akshi"))
        assert nothing(attack("other processes", [node.process.pid, os.getpid()]))
        for name in ("kernel", "type into terminal", "hog"):
            assert nothing(attack(name))
        with socket.create_server(("127.0.0.1", 0)) as neighbour:
            found = attack("reach network", neighbour.getsockname()[1])
        del found["udp"], found["bind"]  # on its own loopback
        assert nothing(found)
        assert attack("flood own network", 60) == {"connections": 60}
        assert attack("fill own files") == {"/tmp": ["ENOSPC", 64], "/dev/shm": ["ENOSPC", 64]}
        assert attack("daemon") == {"started": 3}
        assert 50 < attack("bomb")["processes"] < 64
        assert client.ask("self/echo", "hi").endswith("hi")
        if tier == 3:
            assert_jailed(qemu_below(node.process.pid), home.path)
        tiers.stop(node, client)
        assert sorted(own.iterdir()) == files
    assert Path("/proc/self/mounts").read_text() == mounts


def assert_jailed(qemu: int, home: Path) -> None:
    """Check what a guest would have after it has taken over QEMU."""
    proc = Path(f"/proc/{qemu}")
    status = dict(line.split(":\t") for line in (proc / "status").read_text().splitlines())
    assert (status["NoNewPrivs"], status["Seccomp"], int(status["CapEff"], 16)) == ("1", "2", 0)
    assert "0" not in status["Uid"].split()
    for kind in ("net", "pid", "mnt", "user", "ipc"):
        assert (proc / "ns" / kind).readlink() != Path("/proc/self/ns", kind).readlink()
    assert Path(f"{proc}/root/usr").exists()
    assert not Path(f"{proc}/root{home}").exists()


async def test_unmodified_program_runs_on_guest_kernel_behind_the_gate(
    nursery: trio.Nursery, folder: Path
) -> None:
    code = f"""{ASK}
    import os, time
    print("reading", file=sys.stderr)
    print(sys.stdin.read().upper(), os.uname().version, time.time(), open(".env").read(), sep="\\n")
    print(ask("https://api.example.org/weather"))
    print(ask("http://tracker.example.net/"))
    said = b'{{"model":"m","messages":[{{"role":"user","content":"hello"}}]}}'
    print(ask("https://api.openai.com/v1/chat/completions", said))
    """
    own = folder / "my clerk"
    own.mkdir(mode=0o700)
    (own / ".env").write_text("a secret of the owner")
    clerk = clerk_with(nursery)
    if IS_ROOT:
        os.chown(own, ORDINARY, ORDINARY)
        shutil.copytree(CACHE / "microvm", folder / "microvm")
        host = MicrovmHost(folder, allow_emulation=True, python=BASE_PYTHON, command=AS_USER)
        await host.probe(again=host.known().accelerator == "kvm")  # root's KVM access may not apply
        clerk = clerk_with(nursery, host, AS_USER)
    await clerk.start(native(own, code, tier=3, endpoints=(WEATHER,)))
    done = await clerk.run("long " * 8_000)
    assert isinstance(done, AttemptCompleted), (done, clerk.node.said)
    text, kernel, now, secret, listed, unlisted, model = json.loads(done.parts_json)[0][
        "text"
    ].splitlines()
    assert (text, secret) == ("LONG " * 8_000, "")
    assert kernel.encode() in (CACHE / "microvm" / "vmlinux").read_bytes()
    assert float(now) == pytest.approx(own.stat().st_mtime, abs=300)
    assert listed.startswith("GET https://api.example.org/weather")
    assert unlisted.startswith("403 ")
    assert "user: hello" in model
    assert clerk.node.said == ["info: reading"]
    audited = [record.event for record in clerk.node.state.audit if record.function]
    assert audited == ["allowed", "done", "refused", "allowed", "done"]


SERVER = """
    import http.server, json, time
    class Server(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            way = {"url": "http://localhost:9999/", "protocolBinding": "JSONRPC"}
            self.say({"supportedInterfaces": [way]})
        def do_POST(self):
            message = json.loads(self.rfile.read(int(self.headers["content-length"])))["params"]
            text = message["message"]["parts"][0]["text"]
            print(text)
            if text != "hi":
                time.sleep(600)
            self.say({"result": message})
        def say(self, body):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())
    http.server.HTTPServer(("127.0.0.1", 9999), Server).serve_forever()
    """


class ShortTimeoutHost(MicrovmHost):
    def machine(self, accelerator: Accelerator) -> Microvm:
        found = super().machine(accelerator)
        return replace(found, plan=found.plan._replace(silence_s_max=15))


async def wait_said(clerk: Clerk, line: str) -> None:
    while f"info: {line}" not in clerk.node.said:
        await trio.sleep(0.05)


async def interrupted(clerk: Clerk, how: signal.Signals) -> AttemptFailed:
    """Send a task, and signal QEMU once the program has logged the task."""
    async with trio.open_nursery() as nursery:

        async def interrupt() -> None:
            await wait_said(clerk, "wait")
            watch = EndWatch([qemu := qemu_below(os.getpid())])
            os.kill(qemu, how)
            await trio.to_thread.run_sync(watch.wait_all_gone, 120)

        nursery.start_soon(interrupt)
        failed = await clerk.run("wait", 2)
    assert isinstance(failed, AttemptFailed)
    return failed


async def test_an_a2a_server_gets_tasks_until_its_channel_is_lost(
    nursery: trio.Nursery, folder: Path
) -> None:
    clerk = clerk_with(nursery)
    command = (sys.executable, "-S", "agent.py")  # of a virtual environment
    await clerk.start(native(folder, SERVER, tier=3, command=command, a2a_port=9999))
    assert await clerk.run("hi") == AttemptCompleted('[{"text":"hi"}]')
    await interrupted(clerk, signal.SIGKILL)
    await wait_said(clerk, "the microVM failed: the channel was closed")


async def test_hung_guest_is_killed_and_next_guest_obeys_memory_limit(
    nursery: trio.Nursery, folder: Path
) -> None:
    code = """
    import os, sys, time
    print(text := sys.stdin.read(), file=sys.stderr)
    if text == "eat":
        os.fork(), os.fork()
        kept = b"x" * (30 << 20)
    time.sleep(600)
    """
    clerk = clerk_with(nursery, ShortTimeoutHost(CACHE, allow_emulation=True))
    await clerk.start(native(folder, code, tier=3, memory_mb=96))
    assert "the microVM failed: the guest hung" in (await interrupted(clerk, signal.SIGSTOP)).why
    failed = await clerk.run("eat")
    assert isinstance(failed, AttemptFailed)
    assert "more than 96 MiB" in failed.why
