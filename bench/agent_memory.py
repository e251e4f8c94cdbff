"""Measure a node's peak memory with each kind of agent: `python -m bench.agent_memory`, as root.

Each row uses a new node, from startup until each of its agents has completed one task. Memory is
the proportional set size of all its processes plus their memfd files. The row that compiles the
Python runtime takes about a minute.

`PROMISE` compares what each additional Python agent costs with a release that has no snapshots.
"""

import contextlib
import os
import tempfile
import threading
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pypdfium2

from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from bench.peers import contest
from bench.previous_release import command_at
from testnet.processes import COMMAND, NodeProcess, agent, running_nodes

POLL_S: Final = 0.25
MORE_AGENTS: Final = 8
FORK_PER_TASK: Final = "0d406cc91"  # version 0.11, which forks for each task
_HELLO: Final = "def answer(task):\n    return task.text\n"
_PYTHON: Final = '[[agents]]\nname = "{name}"\nsource = "{folder}/hello.py"\n'
_NATIVE: Final = """[[agents]]
name = "native"
tier = 2
source = "{folder}"
command = ["python3", "-c", "import time; time.sleep(2); print('hello')"]
"""
_DOCUMENTS: Final = """[[agents]]
name = "documents"
builtin = "documents"
capabilities = {{ database = true, filesystem = true }}
filesystem = {{ allowed = ["{folder}"] }}
"""


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="akshi") as name:
        folder = Path(name, "files")
        folder.mkdir()
        (folder / "hello.py").write_text(_HELLO)
        with contextlib.closing(pypdfium2.PdfDocument.new()) as pdf:
            pdf.new_page(595, 842)
            pdf.save(folder / "page.pdf")
        os.environ["XDG_CACHE_HOME"] = f"{name}/cache"
        first, second = (_PYTHON.format(name=word, folder=folder) for word in ("one", "two"))
        rows = {
            "no agent": "",
            "WebAssembly": agent("echo"),
            "WebAssembly with a database": agent("every", capabilities=["database"]),
            "native, a program in Python": _NATIVE.format(folder=folder),
            "Python, while its runtime is compiled": first,
            "Python": first,
            "two in Python": first + second,
            "documents": _DOCUMENTS.format(folder=folder),
        }
        for index, (kind, config) in enumerate(rows.items()):
            print(f"{peak_mib(Path(name, str(index)), config):5} MiB  {kind}", flush=True)


def peak_mib(home: Path, config: str, command: Sequence[str] = COMMAND) -> int:
    """Run a node with `config`, send each agent a task, and return the peak memory in MiB."""
    node = NodeProcess.create("node", home, config)
    node.command = command
    samples = [0]
    is_over = threading.Event()

    def sample(pid: int) -> None:
        while not is_over.wait(POLL_S):
            samples.append(_bytes_of(pid))
        samples.append(_bytes_of(pid))

    with running_nodes([node], listen="off"):
        assert node.process is not None, "the node must be running"
        assert node.status is not None, "the node must be running"
        sampler = threading.Thread(target=sample, args=(node.process.pid,))
        sampler.start()
        try:
            for info in node.status["agents"]:
                node.client.ask(f"self/{info['name']}", "hello")
        finally:
            is_over.set()
            sampler.join()
    return max(samples) >> 20


def _bytes_of(node: int) -> int:
    mapped_kib = 0
    files = {}
    for pid in _family(node):
        with contextlib.suppress(OSError, KeyError):  # The process has exited.
            lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:]
            kib = {name: int(value) for name, value, _ in map(str.split, lines)}
            # Shared memory is counted below instead, once per file and including unmapped pages.
            mapped_kib += kib["Pss:"] - kib["Pss_Shmem:"]
            for link in Path(f"/proc/{pid}/fd").iterdir():
                if str(link.readlink()).startswith("/memfd:"):
                    state = link.stat()
                    files[state.st_ino] = 512 * state.st_blocks  # a snapshot is sparse
            files |= _snapshots_of(pid)
    return (mapped_kib << 10) + sum(files.values())


def _snapshots_of(pid: int) -> dict[int, int]:
    """Return the used bytes of a template's snapshot by its inode. No descriptor refers to it."""
    sizes = defaultdict[int, int](int)
    for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
        addresses, permissions, _, _, inode, *name = line.split()
        if permissions == "rw-p" and "/memfd:snapshot" in name:
            start, end = (int(address, 16) for address in addresses.split("-"))
            sizes[int(inode)] += end - start
    return sizes


def _family(node: int) -> list[int]:
    """Return the node's process and all its descendants."""
    children = defaultdict[int, list[int]](list)
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):  # The process has exited.
            parent = int(path.read_bytes().rpartition(b")")[2].split()[1])
            children[parent].append(int(path.parent.name))
    family = [node]
    for pid in family:
        family += children[pid]
    return family


def _mib_per_agent(command: Sequence[str]) -> float:
    with temporary_directory() as folder:
        (folder / "hello.py").write_text(_HELLO)
        agents = [_PYTHON.format(name=f"a{at}", folder=folder) for at in range(1 + MORE_AGENTS)]
        peak_mib(folder / "warm-up", agents[0], command)
        with_one = peak_mib(folder / "one", agents[0], command)
        return (peak_mib(folder / "all", "".join(agents), command) - with_one) / MORE_AGENTS


def _against_forks() -> Sample:
    release = command_at(FORK_PER_TASK, contest.ENVIRONMENTS)
    return Sample(_mib_per_agent(COMMAND), _mib_per_agent(release))


PROMISE: Final = Promise("agent_memory_vs_forks", "MiB", 1.15, 1, _against_forks)

if __name__ == "__main__":
    main()
