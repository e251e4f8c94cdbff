"""Count the IP bytes that mail takes at 8 kbit/s over real TCP, as a ratio to the tasks' text.

A base mails tasks to a station that is off, through a nats-server with default settings. The count
covers both directions, from the station's start until it has posted its short results. With
`--posting`, it covers the base's upload instead. Packets that the router drops are not counted.
"""

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from akshi_mesh.features.mail import operations as mail
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from bench import slow_router
from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from testnet.broker import configured_broker, mesh_broker
from testnet.processes import NodeProcess, running_nodes

SLOW_KBIT_PER_S: Final = 8
FAST_KBIT_PER_S: Final = 100_000
TASKS: Final = 6
TASK_BYTES: Final = 50_000
TIMEOUT_S: Final = 900.0
_AGENT: Final = Path(__file__).with_name("agents") / "length.py"


def measure(sizes_bytes: Sequence[int], *options: str) -> Sample:
    """Mail tasks of these sizes in new network namespaces, and check their results."""
    module = (sys.executable, "-m", "bench.slow_mail")
    command = [*slow_router.ISOLATED, *module, *options, *map(str, sizes_bytes)]
    carried_bytes = int(subprocess.check_output(command, cwd=Path(__file__).parents[1]))
    return Sample(carried_bytes / 1_000, sum(sizes_bytes) / 1_000)


def _median(scale: float, rounds: int) -> Sample:
    sizes_bytes = [TASK_BYTES] * max(1, round(TASKS * min(scale, 1)))
    with ThreadPoolExecutor(rounds) as pool:  # the runs mostly wait
        samples = pool.map(measure, [sizes_bytes] * rounds)
        return sorted(samples, key=lambda sample: sample.ratio)[rounds // 2]


def promises(scale: float, rounds: int) -> tuple[Promise, ...]:
    return (Promise("mail_8_kbit", "kB", 1.6, 1.2, partial(_median, scale, rounds)),)


def _wait_posted(node: NodeProcess, *, completed: int = 0) -> None:
    """Wait until `node` has a mailbox, this many completed tasks, and nothing left to post."""
    deadline = time.monotonic() + TIMEOUT_S
    client = node.client
    while True:
        done = client.call(tasks.list_, state="TASK_STATE_COMPLETED", is_brief=True, limit=1_000)
        assert time.monotonic() < deadline, f"{len(done)} tasks completed: {node.stderr_lines}"
        if len(done) >= completed:
            status = client.call(mail.status)
            if any(not box.why for box in status.boxes) and not status.unposted:
                return
        time.sleep(1)


def _slowly(step: Callable[[], None]) -> int:
    """Run `step` at the slow rate, and return the bytes that it took."""
    slow_router.limit(SLOW_KBIT_PER_S)
    began = time.monotonic()
    step()
    carried_bytes = slow_router.carried_bytes()
    drops = f"{slow_router.dropped_packets()} packets dropped"
    print(f"{carried_bytes} bytes in {time.monotonic() - began:.0f} s, {drops}", file=sys.stderr)
    slow_router.limit(FAST_KBIT_PER_S)
    return carried_bytes


def _exchange(
    base: NodeProcess, station: NodeProcess, sizes_bytes: Sequence[int], *, is_posting: bool
) -> int:
    task_ids = list[str]()

    def post() -> None:
        with running_nodes([base], listen="off"):
            base.client.call(trust.add, station.did, name="station")
            for size in sizes_bytes:
                task_ids.append(base.client.call(tasks.send, "station/length", "x" * size)["id"])
            _wait_posted(base)

    def fetch() -> None:
        with running_nodes([station], listen="off"):
            _wait_posted(station, completed=len(sizes_bytes))

    with running_nodes([base, station], listen="off"):
        station.client.call(trust.add, base.did, name="base", allow=["a2a:length"])
        _wait_posted(base)
        _wait_posted(station)
    if is_posting:
        carried_bytes = _slowly(post)
        fetch()
    else:
        post()
        carried_bytes = _slowly(fetch)
    with running_nodes([base], listen="off"):
        _wait_posted(base, completed=len(sizes_bytes))
        results = [base.client.call(tasks.get, task_id)["text"] for task_id in task_ids]
    assert results == [str(size) for size in sizes_bytes], results
    return carried_bytes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sizes_bytes", type=int, nargs="+")
    parser.add_argument("--posting", action="store_true")
    parser.add_argument("--tcp", default="cubic", help="the congestion control algorithm")
    parser.add_argument("--python", default=sys.executable, help="run another release's nodes")
    options = parser.parse_args()
    slow_router.create(options.tcp)
    with temporary_directory() as folder:
        config = folder / "nats.conf"
        config.write_text(f'listen: "{slow_router.FAR_HOST}:4222"\n')
        with configured_broker(
            config, "-js", "-sd", folder, before=slow_router.ON_FAR_HOST
        ) as nats:
            mesh = mesh_broker(nats.url)
            agent = f'[[agents]]\nname = "length"\nsource = {json.dumps(str(_AGENT))}\n'
            base = NodeProcess.create("base", folder / "base", mesh)
            station = NodeProcess.create("station", folder / "station", mesh + agent)
            base.command = station.command = (options.python, "-I", "-m", "akshi_mesh")
            print(_exchange(base, station, options.sizes_bytes, is_posting=options.posting))


if __name__ == "__main__":
    main()
