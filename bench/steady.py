"""Soak-test two nodes: large results must not cause stalls, and resource usage must level off.

    clients in this process ──▶ node A ══ link ══ node B ── worker: the `echo` agent

In the second test, the link goes through a real NATS broker, and both nodes append to a shared
journal while the tasks run. Sizes and batch lengths come from `testnet.workload`. After each tenth
of the run, every task must have run once, and both nodes must have each new entry once.

That test uses short retention. Tasks expire after 10 s and are kept for 10 s. The journal and the
audit log are size-limited, and the audit log is exported after each tenth. Final values are
compared with values from earlier in the same run.
"""

import contextlib
import io
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

import trio

from akshi_mesh.client import connect
from akshi_mesh.commands.journal.batches import batches_of
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.audit.export import export_directory, note_exported
from akshi_mesh.features.audit.reader import AuditReader
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from bench.figure import Promise, Sample
from bench.local_node import process_tree, pss_mb, temporary_directory
from sync.storage.database import Database
from testnet.broker import mesh_broker, running_broker
from testnet.processes import NodeProcess, Testnet, agent
from testnet.workload import ENTRY_BYTES_MAX, Workload

ANSWERS = 5_000
ANSWER_CHARACTERS = 40_000  # an inline result is limited to 48 KiB
TASKS = 200_000
SEED = 1
IN_FLIGHT = 16
STEPS = 10
EXPIRES_S = 10
WAIT_S = 30.0
SHORT_RETENTION = '[tasks]\nkeep = "10s"\n[audit]\nkeep = "{}B"\n'
AUDIT_BYTES_PER_TASK = 50  # so the log keeps about a tenth of the run
JOURNAL = "soak"
SHARED_JOURNAL = f'[[journals]]\nname = "{JOURNAL}"\nscope = "mesh"\nkeep = "{{}}B"\n'
JOURNAL_BYTES_PER_TASK = 500  # of text, from each node
STEPS_KEPT = 3  # so the journal still has all of a stage's entries when they are checked
POLL_S = 0.5


class _Tenth(NamedTuple):
    """The measurements for one of the soak test's ten stages.

    Attributes:
        cpu_ms: The CPU time per task during the stage, for both nodes together.
        disk_mb: Each node's database size at the end of the stage.
        memory_mb: Each node's memory usage at the end of the stage.
        faults: The number of tasks and entries that were lost, changed or repeated.
    """

    cpu_ms: float
    disk_mb: tuple[float, ...]
    memory_mb: tuple[float, ...]
    faults: int


@contextlib.contextmanager
def _nodes(config: str, *, listen: str = "127.0.0.1:0") -> Iterator[list[NodeProcess]]:
    with temporary_directory() as path:
        here = NodeProcess.create("here", path / "a", config)
        there = NodeProcess.create("there", path / "b", config + agent("echo"))
        with Testnet([here, there], listen=listen).running() as net:
            yield net.nodes


async def _send(
    here: NodeProcess, count: int, next_text: Callable[[], str], expires_s: float | None
) -> int:
    """Send tasks, IN_FLIGHT at a time, and return how many were not echoed in time."""
    numbers = iter(range(count))
    missed = 0

    async def send_some() -> None:
        nonlocal missed
        for _ in numbers:
            text = next_text()
            task = await node.call(
                tasks.send, "there/echo", text, expires_s=expires_s, wait_s=WAIT_S
            )
            missed += task["state"] != tasks.TaskState.COMPLETED or task["text"] != text

    async with connect(home=here.home.path) as node, trio.open_nursery() as nursery:
        for _ in range(IN_FLIGHT):
            nursery.start_soon(send_some)
    return missed


def _delayed_answers(scale: float) -> Sample:
    """Send tasks that have large results, and count how often they are held up.

    The count is the number of tasks not completed in time, plus the messages that the sending node
    refused.
    """
    with _nodes("") as (here, _):
        missed = trio.run(
            _send, here, round(scale * ANSWERS), lambda: "x" * ANSWER_CHARACTERS, None
        )
        return Sample(missed + sum(here.client.call(node_api.status)["refusals"].values()))


def _cpu_s(nodes: list[NodeProcess]) -> float:
    pids = [pid for node in nodes for pid in process_tree(_pid(node))]
    stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(ticks) for stat in stats for ticks in stat[11:15]) / os.sysconf("SC_CLK_TCK")


def _pid(node: NodeProcess) -> int:
    assert node.process is not None, "the node must be running"
    return node.process.pid


def _export(node: NodeProcess) -> float:
    """Export the audit log as `audit export` does; return the size of node.db in MB."""
    note = node.client.call(audit.checkpoint)["note"].encode()
    with contextlib.closing(Database.read_only(str(node.home.database_path))) as database:
        export_directory(AuditReader(database), note, node.home.path.with_suffix(".export"))
        pages, page_bytes = (database.value(f"PRAGMA page_{what}") for what in ("count", "size"))
    note_exported(note, node.home.exported_path)
    return float(pages * page_bytes / 1e6)


async def _append(writer: NodeProcess, batches: list[list[str]], tag: str) -> None:
    async with connect(home=writer.home.path) as node:
        for batch in batches:
            for request in batches_of(io.BytesIO("\n".join(batch).encode())):
                await node.call(journals.append_batch, JOURNAL, request.texts, tag=tag)


async def _run_stage(
    nodes: list[NodeProcess], work: Workload, count: int, tag: str
) -> tuple[int, Counter[str]]:
    """Send `count` tasks while both nodes append. Return the missed tasks and the entries."""
    written: Counter[str] = Counter()
    async with trio.open_nursery() as nursery:
        for node in nodes:
            batches = list(work.batches(count * JOURNAL_BYTES_PER_TASK))
            written.update(text for batch in batches for text in batch)
            nursery.start_soon(_append, node, batches, tag)
        missed = await _send(nodes[0], count, partial(work.text, ANSWER_CHARACTERS), EXPIRES_S)
    return missed, written


def _texts(node: NodeProcess, tag: str) -> Iterator[str]:
    after = None
    while True:
        page = node.client.call(journals.read, JOURNAL, after=after)
        yield from (entry["text"] for entry in page["entries"] if entry["tag"] == tag)
        after = page["after"]
        if after is None:
            return


def _wrong_entries(node: NodeProcess, written: Counter[str], tag: str) -> int:
    """Wait for the `written` entries, and return how many `node` lacks or has in excess."""
    until_s = time.monotonic() + WAIT_S
    while True:
        held = Counter(_texts(node, tag))
        if held >= written or time.monotonic() > until_s:
            return (written - held).total() + (held - written).total()
        time.sleep(POLL_S)


def _completed_runs(node: NodeProcess) -> int:
    return node.client.call(agents.show, "echo")["tasks_completed"]


@cache
def _steps(scale: float) -> list[_Tenth]:
    count = round(scale * TASKS / STEPS)
    steps = []
    work = Workload(SEED)
    config = SHORT_RETENTION.format(STEPS * count * AUDIT_BYTES_PER_TASK)
    stage_bytes = 2 * (count * JOURNAL_BYTES_PER_TASK + ENTRY_BYTES_MAX)
    config += SHARED_JOURNAL.format(STEPS_KEPT * stage_bytes)
    with (
        temporary_directory() as path,
        running_broker(path) as broker,
        _nodes(mesh_broker(broker.url) + config, listen="off") as nodes,
    ):
        for step in range(1, STEPS + 1):
            tag = f"stage-{step}"
            runs_before = _completed_runs(nodes[1])
            began_s = _cpu_s(nodes)
            began = time.monotonic()
            missed, written = trio.run(_run_stage, nodes, work, count, tag)
            cpu_ms = 1e3 * (_cpu_s(nodes) - began_s) / count
            repeated = max(0, _completed_runs(nodes[1]) - runs_before - count)
            faults = missed + repeated + sum(_wrong_entries(node, written, tag) for node in nodes)
            memory_mb = tuple(
                round(sum(map(pss_mb, process_tree(_pid(node)))), 1) for node in nodes
            )
            steps.append(_Tenth(round(cpu_ms, 2), tuple(map(_export, nodes)), memory_mb, faults))
            took = f"{time.monotonic() - began:.0f} s, {missed} failed, {written.total()} entries"
            print(f"after {step * count} tasks ({took}): {steps[-1]}", file=sys.stderr)
    return steps


def _faults(scale: float) -> Sample:
    return Sample(sum(step.faults for step in _steps(scale)))


def _cpu(scale: float) -> Sample:
    steps = _steps(scale)
    return Sample(steps[-1].cpu_ms, steps[1].cpu_ms)


def _growth(scale: float, what: str) -> Sample:
    """Compare the metric `what` at the end of the soak test with its value halfway through.

    The result is for the node on which the metric grew by the largest factor.
    """
    steps = _steps(scale)
    pairs = zip(getattr(steps[-1], what), getattr(steps[STEPS // 2 - 1], what), strict=True)
    return max((Sample(*pair) for pair in pairs), key=lambda sample: sample.ratio)


def promises(scale: float) -> tuple[Promise, ...]:
    """Return the soak benchmarks, with the number of tasks multiplied by `scale`."""
    return (
        Promise("answers_delayed", "tasks", 0, 0, partial(_delayed_answers, scale)),
        Promise("steady_lost_or_repeated", "items", 0, 0, partial(_faults, scale)),
        Promise("steady_cpu", "ms", 1.2, 1.05, partial(_cpu, scale)),
        Promise("steady_disk", "MB", 1.1, 1.02, partial(_growth, scale, "disk_mb")),
        Promise("steady_memory", "MB", 1.1, 1.02, partial(_growth, scale, "memory_mb")),
    )
