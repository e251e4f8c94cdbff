"""Two machines that know nothing of each other: two network namespaces, joined by a cable.

This program needs namespaces of its own, and runs as root:

    unshare --mount --net --pid --fork --kill-child --mount-proc python -m tests.testnet.machines

Ben joins ada as an own device. Then their addresses change, ben's clock is set back, and the cable
drops large packets.
"""

import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from tests.akshi_mesh.assistant.chat import world as terminals

ROOT = Path(__file__).parents[2]
TIMEOUT_S = 120.0
CONFIG = f"""\
[[agents]]
name = "echo"
wasm_path = "{ROOT}/examples/agents/echo.wasm"
"""
# The command line, with a wall clock that is as many seconds behind as a file says.
MAIN = """
import pathlib, sys, time
file, time_ns = pathlib.Path(sys.argv.pop(1)), time.time_ns
time.time_ns = lambda: time_ns() - int(file.read_text()) * 10**9
from akshi_mesh.program.main import main
sys.exit(main())
"""
NARROW = """table inet narrow {
    chain in { type filter hook prerouting priority 0; meta length > %d drop; }
}"""


def ip(line: str) -> None:
    subprocess.run(["ip", *line.split()], check=True)


def two_machines() -> None:
    """Make `ada` and `ben` on one cable. Ada also has a bridge for containers, and a VPN."""
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)  # where `ip` keeps them
    for name in ("ada", "ben"):
        ip(f"netns add {name}")
        ip(f"-n {name} link set lo up")
    ip("link add ada0 netns ada type veth peer name ben0 netns ben")
    for number, name in enumerate(("ada", "ben"), start=1):
        ip(f"-n {name} link set {name}0 gso_max_segs 1 up")  # packet sizes as on a real cable
        ip(f"-n {name} address add fd77::{number}/64 dev {name}0 nodad")
        give_address(name, number)
    ip("-n ada link add docker0 type veth peer name vpn0")
    for device, address in (("docker0", "172.17.0.1/16"), ("vpn0", "10.8.0.2/24")):
        ip(f"-n ada link set {device} up")
        ip(f"-n ada address add {address} dev {device}")
    for half in ("0.0.0.0/1", "128.0.0.0/1"):
        ip(f"-n ada route add {half} dev vpn0")


def give_address(name: str, number: int) -> None:
    """Give a machine a new IPv4 address, as a router does."""
    ip(f"-n {name} -4 address flush dev {name}0 scope global")
    ip(f"-n {name} address add 10.77.0.{number}/24 dev {name}0")
    if name == "ben":  # multicast, as a default route would; ada's leads into her VPN
        ip("-n ben route replace 224.0.0.0/4 dev ben0")


def until(is_so: Callable[[], object], what: str) -> None:
    end = time.monotonic() + TIMEOUT_S
    while not is_so():
        assert time.monotonic() < end, f"no {what}"
        time.sleep(0.2)


class Machine:
    """One machine with a node; `typed` is its terminal."""

    def __init__(self, name: str, directory: Path, config: str, *options: str) -> None:
        self.name, self.home = name, directory / name
        self._clock, self._log = directory / f"{name}.clock", directory / f"{name}.log"
        self.set_clock(behind_s=0)
        self.command = ("ip", "netns", "exec", name, sys.executable, "-c", MAIN, str(self._clock))
        self.typed("init")
        (self.home / "runtime.toml").write_text(config)
        with self._log.open("w") as log:
            words = [*self.command, "run", "--home", str(self.home), *options]
            self.process = subprocess.Popen(words, stdout=log, stderr=log)

    def set_clock(self, *, behind_s: int) -> None:
        self._clock.with_suffix(".new").write_text(str(behind_s))
        self._clock.with_suffix(".new").replace(self._clock)

    def logged(self, text: str) -> int:
        return self._log.read_text().count(text)

    def wait_log(self, text: str, count: int = 1) -> None:
        until(lambda: self.logged(text) >= count, f"{text} in the log")

    def typed(self, *words: str, may_fail: bool = False) -> str:
        """Type a command of `akshi-node`, and return all that it prints."""
        done = subprocess.run(
            [*self.command, *words, "--home", str(self.home)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
            timeout=2 * TIMEOUT_S,
        )
        print(f"{self.name}$ {' '.join(words)[:80]}\n{done.stdout[:4_000]}", flush=True)
        assert may_fail or done.returncode == 0
        return done.stdout

    def typed_until(self, wanted: str, *words: str) -> None:
        until(lambda: wanted in self.typed(*words, may_fail=True) or time.sleep(2), wanted)

    def ask(self, text: str) -> None:
        began = time.monotonic()
        assert text in self.typed("task", "send", "ada/echo", text, "--timeout", "2m")
        print(f"after {time.monotonic() - began:.1f} s")


def join(ada: Machine, ben: Machine) -> None:
    """The invitation lists each real network. Local discovery needs both sides' consent."""
    said = ada.typed("invite", "--name", "ben", "--own-device", "--allow", "journal:notes")
    assert "dials 10.8.0.2:4820, [fd77::1]:4820, 10.77.0.1:4820\n" in said
    assert "only private addresses" in said
    assert "[discovery] lan = true on both machines" in said
    assert "discovery" not in (ada.home / "runtime.toml").read_text()
    terminals.COMMAND, terminals.WAIT_S = ben.command, TIMEOUT_S
    line = re.search(r"akshi:\w+", said)[0]
    with terminals.Terminal("join", line, "--name", "ada", "--home", str(ben.home)) as terminal:
        terminal.say("y", at="[y/N]")
        terminal.see("[discovery] lan is on here")
    ben.ask("hello")
    assert "[fd77::1]:4820" in ben.typed("peers")
    ada.typed("journal", "append", "notes", "written by ada")
    ben.typed_until("written by ada", "journal", "read", "notes")


def move(ada: Machine, ben: Machine) -> None:
    """Ada's address changes twice without ben being told. Then ben's address changes."""
    ip("-n ada address del fd77::1/64 dev ada0")
    ada.wait_log("this machine has lost the address fd77::1")
    ben.typed("task", "send", "ada/echo", "lost", "--no-wait")
    ben.wait_log("the other machine has acknowledged nothing")
    ben.wait_log(
        "akshi-node trust add ada --address HOST:PORT; to find the peer on the local network"
    )
    ada.typed("invite", "--lan")
    ben.ask("found")
    give_address("ada", 7)
    ben.ask("found again")
    assert "10.77.0.7:4820 (found on the local network)  -  linked" in (said := ben.typed("peers"))
    assert "stalled" not in said, "the peer was away"
    give_address("ben", 8)
    ben.ask("moved")
    ben.wait_log("this machine has lost the address 10.77.0.2")


def drop_large_packets(ada: Machine, ben: Machine) -> None:
    """After a stall, ben's segments fit a tunnel. If they do not, he gets a warning."""

    def drop_above(size: int) -> None:
        nft = ["ip", "netns", "exec", ada.name, "nft", "-f", "-"]
        subprocess.run(nft, input=f"flush ruleset\n{NARROW % size}", text=True, check=True)

    stalls = ben.logged("the other machine has acknowledged nothing")
    drop_above(1_380)
    ben.ask("x" * 3_000)
    drop_above(1_000)
    task = ben.typed("task", "send", "ada/echo", "y" * 3_000, "--no-wait").strip()
    ben.wait_log("the other machine has acknowledged nothing", stalls + 2)
    ben.typed_until("times in a row with work unsent", "why", task)
    assert "lower the MTU" in ben.typed("peers")
    drop_above(9_000)
    ben.ask("short")


def set_clock_back(ada: Machine, ben: Machine) -> None:
    ben.set_clock(behind_s=900)
    ben.wait_log("clock.stepped")
    differ = "the clocks differ: ada is 15 min ahead of this machine"
    said = ben.typed("task", "send", "ada/echo", "early", "--timeout", "1s", may_fail=True)
    assert differ in said
    assert "the task may have run" in said
    task = re.search(r"task (\w{64})", said)[1]
    assert differ in ben.typed("why", task)
    assert differ in ben.typed("doctor", may_fail=True)
    ada.typed_until("ben is 15 min behind", "peers")
    ben.set_clock(behind_s=0)
    ben.typed("task", "watch", task)
    until(lambda: "clock" not in ben.typed("peers") + ada.typed("peers"), "agreement")


def main() -> None:
    assert os.getpid() == 2, "only in namespaces of its own, whose processes end with this one"
    two_machines()
    with tempfile.TemporaryDirectory(prefix="akshi") as directory:
        ada = Machine("ada", Path(directory), CONFIG, "--listen", ":4820")
        ben = Machine("ben", Path(directory), "")
        try:
            for machine in (ada, ben):
                machine.wait_log("ready in")
            for step in (join, move, set_clock_back, drop_large_packets):
                step(ada, ben)
        finally:
            for machine in (ada, ben):
                machine.process.terminate()
                machine.process.wait()
                print(machine._log.read_text(), file=sys.stderr)
    print("done")


if __name__ == "__main__":
    main()
