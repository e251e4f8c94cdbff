"""Run a node inside the benchmark process, and measure the resource usage of processes.

The node uses the real `NodeServices` but no HTTP API, whose millisecond of overhead per request
would dominate the measurements.
"""

import array
import contextlib
import gc
import json
import mmap
import os
import select
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from pathlib import Path

import trio

from akshi_mesh.config.load import load_config
from akshi_mesh.features.secrets.known import open_secrets
from akshi_mesh.node_services import NodeServices
from akshi_mesh.program.hook_providers import home_hooks
from akshi_mesh.tables import TABLES
from identity.files import load_node_key
from identity.keys import Did
from sandbox.kernel import libc
from sandbox.runtimes.scan import scan
from sandbox.runtimes.wasm.zygote import Zygote
from sync.storage.database import Database
from sync.tasks.events import AgentReady
from testnet.processes import NodeProcess, agent

WAIT_S = 20.0  # Timeout for steps that normally take milliseconds.
POLL_S = 0.001
_RESIDENT_FILE_PAGE = 1 << 63 | 1 << 61  # the flags of an entry in /proc/PID/pagemap


@contextlib.contextmanager
def temporary_directory() -> Iterator[Path]:
    """Yield a temporary directory for one benchmark's node homes."""
    with tempfile.TemporaryDirectory(prefix="akshi-bench-", ignore_cleanup_errors=True) as path:
        yield Path(path)


@contextlib.asynccontextmanager
async def local_node(node: NodeProcess) -> AsyncIterator[NodeServices]:
    """Run `node` inside this process, listening on a free port."""
    config = load_config(node.config, home=node.home.path)
    config = config.with_command_line(listen="127.0.0.1:0", peers=())
    zygote = Zygote()
    key = load_node_key(node.home.path)
    database = Database.open(
        str(node.home.database_path), schemas=TABLES, durability=config.mesh.durability
    )
    try:
        async with trio.open_nursery() as nursery:
            if config.agents:
                await nursery.start(zygote.run)
            services = NodeServices(
                home_hooks(),
                node.home,
                config,
                database,
                read_config=lambda: config,
                key=key,
                known=open_secrets(node.home, config),
                host=scan(),
                refusal=None,
                zygote=zygote,
                start_zygote=partial(nursery.start, zygote.run),
                stopping=lambda _: None,
            )
            for run in services.connect():
                await nursery.start(run)
            services.node.bound = await nursery.start(
                partial(services.links.run, listen=config.mesh.listen)
            )
            for spec in config.agents:
                services.mesh.handle_task_event(AgentReady(spec.name))
            gc.freeze()  # as `run_node` does when the node is ready
            yield services
            gc.unfreeze()
            services.supervisor.stop_now()
            nursery.cancel_scope.cancel()
    finally:
        database.close()


async def add_trust(
    services: NodeServices, did: str, address: str | None, *, allow: tuple[str, ...]
) -> None:
    """Trust `did` as an operator would, and connect if the address is given."""
    services.trust.add(did, address=address, allow=allow)


async def wait_linked(services: NodeServices, did: str) -> None:
    """Wait until the node is connected to `did`."""
    peer = Did.parse(did).public_key
    await wait_until(lambda: peer in services.router.is_linked)


async def wait_until(condition: Callable[[], bool], *, poll_s: float = POLL_S) -> None:
    """Poll until `condition` is true, which avoids adding hooks to the code being measured."""
    with trio.fail_after(WAIT_S):
        while not condition():  # noqa: ASYNC110 - see above
            await trio.sleep(poll_s)


def echo(*, is_python: bool) -> str:
    """Return the `[[agents]]` entry for an echo agent written in Python or in Zig."""
    source = json.dumps(str(Path(__file__).with_name("agents") / "plain.py"))
    return f'[[agents]]\nname = "echo"\nsource = {source}\n' if is_python else agent("echo")


def children_of(pid: int) -> set[int]:
    """Return the children of all threads of `pid`. Linux only."""
    found = set[int]()
    threads = list[Path]()
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        threads = list(Path(f"/proc/{pid}/task").iterdir())
    for thread in threads:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            found.update(map(int, (thread / "children").read_text().split()))
    return found


def process_tree(pid: int) -> list[int]:
    """Return `pid` and all its descendants. Linux only."""
    return [pid, *(found for child in sorted(children_of(pid)) for found in process_tree(child))]


def tree_sum(measure: Callable[[int], float], pid: int) -> float:
    """Sum `measure` over a process and its descendants, skipping any that exit concurrently."""
    total = 0.0
    todo = [pid]
    while todo:
        current = todo.pop()
        with contextlib.suppress(OSError, AssertionError):
            total += measure(current)
            for thread in Path(f"/proc/{current}/task").iterdir():
                todo += map(int, (thread / "children").read_text().split())
    return total


def tree_cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its descendants, including those that have exited."""
    return tree_sum(_ticks_s, pid)


def _ticks_s(pid: int) -> float:
    """Return the CPU time of a process and its reaped children."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process, including threads that have exited."""
    return time.clock_gettime(~pid << 3 | 2)  # what clock_getcpuclockid(3) returns on Linux


def peak_mib(pid: int) -> float:
    """Return the highest resident set size that a process has had."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1_024


def pss_mb(pid: int, field: str = "Pss") -> float:
    """Return a process's proportional set size: private memory plus its part of shared memory."""
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
        if line.startswith(f"{field}:"):
            return int(line.split()[1]) / 1024
    raise AssertionError(f"smaps_rollup has no {field} line")


def unshared_pss_mb(pid: int) -> float:
    """Return the PSS that a process and its descendants would have alone on the machine.

    Linux divides a page of a file among all processes that map it, including other nodes'.
    Here each such page counts once, in full.
    """
    pages = {page for process in process_tree(pid) for page in _file_pages(process)}
    return tree_sum(partial(pss_mb, field="Pss_Anon"), pid) + len(pages) * mmap.PAGESIZE / 2**20


def _file_pages(pid: int) -> Iterator[tuple[str, str, int]]:
    """Yield the device, inode and page number of each resident page that belongs to a file."""
    with Path(f"/proc/{pid}/pagemap").open("rb", buffering=0) as pagemap:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, _, offset, device, inode, *_ = line.split()
            if inode == "0":
                continue
            start, end = (int(address, 16) // mmap.PAGESIZE for address in addresses.split("-"))
            entries = array.array("Q", os.pread(pagemap.fileno(), 8 * (end - start), 8 * start))
            for number, entry in enumerate(entries, int(offset, 16) // mmap.PAGESIZE):
                if entry & _RESIDENT_FILE_PAGE == _RESIDENT_FILE_PAGE:
                    yield device, inode, number


class EndWatch:
    """Waits for arbitrary processes to exit, using pidfds because they are not our children."""

    def __init__(self, pids: list[int]) -> None:
        self._poll = select.poll()
        self._descriptors: set[int] = set()
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                self._descriptors.add(libc.pidfd_open(pid))
        for descriptor in self._descriptors:
            self._poll.register(descriptor, select.POLLIN)

    def wait_all_gone(self, timeout_s: float) -> None:
        """Block until all watched processes have exited."""
        while self._descriptors:
            ended = self._poll.poll(timeout_s * 1e3)
            assert ended, f"{len(self._descriptors)} processes are still running"
            for descriptor, _ in ended:
                self._poll.unregister(descriptor)
                self._descriptors.discard(descriptor)
                os.close(descriptor)
