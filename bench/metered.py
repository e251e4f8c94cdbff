"""``python -m bench.metered [MINUTES]``: count an idle node's IP bytes, and extrapolate a day.

A station shares a journal with a base, and accepts no connections. Only the station is metered.
Its network namespace has one veth device, which leads to the namespace of the base and the broker.
All scenarios run concurrently, each in its own pair of namespaces, for 15 minutes by default.
"""

import itertools
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.trust import operations as trust
from bench.local_node import temporary_directory
from testnet.broker import running_broker
from testnet.processes import NodeProcess, Testnet, leash, mesh_journal, running_nodes, wait_for

SCENARIOS = list(
    itertools.product(("direct", "broker"), ("idle", "off", "untrusted"), ("metered", "default"))
)
SETTLED_S = 60.0  # The first retries happen once, so they must not be extrapolated.
STAGGER_S = 4.0
BASE = "192.0.2.1"
STATION = "192.0.2.2"
ETHERNET_BYTES = 14
INSIDE = "--inside"


def main(arguments: list[str]) -> None:
    if arguments[:1] == [INSIDE]:
        _, minutes, route, state, mode = arguments
        print(_measure(60 * float(minutes), route, state, is_metered=mode == "metered"))
        return
    unshare = [*leash(), "unshare", "--user", "--map-root-user", "--net"]
    command = [*unshare, sys.executable, "-m", "bench.metered", INSIDE, *(arguments or ["15"])]
    runs = []
    for scenario in SCENARIOS:
        runs.append(subprocess.Popen([*command, *scenario], stdout=subprocess.PIPE, text=True))
        time.sleep(STAGGER_S)
    for scenario, run in zip(SCENARIOS, runs, strict=True):
        print(f"{', '.join(scenario)}: {run.communicate()[0].strip() or 'failed'}", flush=True)
    sys.exit(any(run.returncode for run in runs))


def _measure(watched_s: float, route: str, state: str, *, is_metered: bool) -> str:
    with temporary_directory() as path, _station_namespace() as enter, ExitStack() as stack:
        config = mesh_journal("notes") + "[mesh]\n"
        listen = f"{BASE}:4820"
        if route == "broker":
            broker = stack.enter_context(running_broker(path / "broker", listen=f"{BASE}:4222"))
            config += f'brokers = ["{broker.url}"]\n'
            listen = "off"
        base = NodeProcess.create("base", path / "base", config)
        if is_metered:
            config += "metered = true\n"
        station = NodeProcess.create("station", path / "station", config)
        station.command = [*enter, *station.command]
        stack.enter_context(running_nodes([base], listen=listen))
        stack.enter_context(running_nodes([station], listen="off"))
        Testnet([base, station]).connect()
        _deliver_entry(station, base)
        if state == "untrusted":
            base.client.call(trust.remove, station.did)
        elif state == "off":
            base.stop()
            if route == "direct":  # A machine that is off does not even send a reset.
                _ip([], f"address del {BASE}/24 dev uplink")
        time.sleep(SETTLED_S)
        before = _ip_bytes()
        time.sleep(watched_s)
        result = f"{(_ip_bytes() - before) * 86_400 / watched_s / 1e6:.2f} MB a day"
        assert not station.has_ended, station.stderr_lines
        if state == "idle":
            result += (
                f"; an entry then reached the station in {_deliver_entry(base, station):.2f} s"
            )
        return result


def _deliver_entry(writer: NodeProcess, reader: NodeProcess) -> float:
    """Append an entry, and return the seconds until `reader` has it."""
    began = time.monotonic()
    writer.client.call(journal.append, "notes", "a reading", tag=writer.name)
    wait_for(lambda: reader.client.call(journal.read, "notes", tag=writer.name)["entries"], "sync")
    return time.monotonic() - began


@contextmanager
def _station_namespace() -> Iterator[list[str]]:
    """Link a new network namespace to this one, and yield the command prefix that enters it."""
    assert Path("/proc/self/net/dev").read_text().count(":") == 1, "expected a new namespace"
    hold = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None, "the stream was opened as a pipe"
        holder.stdout.readline()
        enter = ["nsenter", f"--net=/proc/{holder.pid}/ns/net"]
        _ip([], f"link add uplink type veth peer name modem netns {holder.pid}")
        for prefix, device, address in (([], "uplink", BASE), (enter, "modem", STATION)):
            # Without ARP and IPv6 autoconfiguration, the devices carry only the node's packets.
            _ip(prefix, f"link set {device} address 02:00:00:00:00:01 arp off addrgenmode none")
            _ip(prefix, f"address add {address}/24 dev {device}")
            _ip(prefix, f"link set {device} up")
            _ip(prefix, "link set lo up")
        yield enter


def _ip(prefix: list[str], command: str) -> None:
    subprocess.run([*prefix, "ip", *command.split()], check=True)


def _ip_bytes() -> int:
    """Return the station's total IP bytes in both directions."""
    fields = Path("/proc/self/net/dev").read_text().partition("uplink:")[2].split()
    frame_bytes = int(fields[0]) + int(fields[8])
    frames = int(fields[1]) + int(fields[9])
    return frame_bytes - ETHERNET_BYTES * frames


if __name__ == "__main__":
    main(sys.argv[1:])
