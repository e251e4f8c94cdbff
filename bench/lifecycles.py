"""Compare the CPU time of an event, a pause and a cancellation with that of a plain task.

A client sends a batch of tasks to a tier 1 agent on its own node, waits until all of them wait,
and then lets each go on. CPU time covers the client, the node and its child processes.
"""

import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from akshi_mesh.client import Client, TaskHandle
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.task import operations as tasks
from bench.arena import Arena
from bench.batches import agent_entries
from bench.figure import Promise, Sample, without_target
from bench.local_node import temporary_directory
from testnet.processes import NodeProcess, Testnet, wait_for

TASKS: Final = 100
WARM_UP_TASKS: Final = 3
WAIT_S: Final = 60.0
POLL_S: Final = 0.5  # Each poll costs the node CPU time.


@dataclass(frozen=True, slots=True)
class _Workloads:
    """Each public method takes one task for each key through a feature."""

    client: Client
    files: Path

    def plain(self, keys: Sequence[str]) -> None:
        _complete(self._send("plain", keys))

    def event(self, keys: Sequence[str]) -> None:
        receivers = self._send("receive", keys)
        self._wait_parked(len(keys))
        _complete([*self._send("notify", keys), *receivers])

    def pause(self, keys: Sequence[str]) -> None:
        handles = self._send("pause", keys)
        _wait(lambda: self.client.call(node_operations.status)["tasks_held"] == len(keys))
        for key, handle in zip(keys, handles, strict=True):
            (self.files / key).touch()
            self.client.call(tasks.resume, handle.id)
        _complete(handles)

    def cleanup(self, keys: Sequence[str]) -> None:
        handles = self._send("cancel", keys)
        self._wait_parked(len(keys))
        for handle in handles:
            handle.cancel()
        for handle in handles:
            ended = self.client.call(tasks.wait, handle.id, wait_s=WAIT_S)
            assert ended["state"] == tasks.TaskState.CANCELED, ended
        _complete(self._send("receive", keys[-1:]))  # Only a cleanup sends this event.

    def _send(self, feature: str, keys: Sequence[str]) -> list[TaskHandle]:
        return [self.client.send("self/lifecycle", f"{feature} {key}") for key in keys]

    def _wait_parked(self, count: int) -> None:
        _wait(lambda: self.client.call(agents.show, "lifecycle")["tasks_parked"] == count)


def _wait(condition: Callable[[], bool]) -> None:
    def after_a_pause() -> bool:
        time.sleep(POLL_S)
        return condition()

    wait_for(after_a_pause, "all tasks to wait")


def _complete(handles: Sequence[TaskHandle]) -> None:
    for handle in handles:
        handle.result(wait_s=WAIT_S)


@contextmanager
def _node() -> Iterator[_Workloads]:
    with temporary_directory() as folder:
        files = folder / "files"
        files.mkdir()
        reads = f'capabilities = {{ filesystem = true }}\nfilesystem.allowed = ["{files}"]\n'
        config = agent_entries(folder, {"lifecycle": reads})
        node = NodeProcess.create("node", folder / "node", config)
        with Testnet([node]).running():
            yield _Workloads(node.client, files)


def promises(arena: Arena, scale: float, rounds: int) -> list[Promise]:
    """Return these benchmarks. Each reports the median of `rounds` pairs of measurements."""

    def cpu_ms(feature: str) -> float:
        run = getattr(arena.started(_node), feature)
        keys = [secrets.token_hex(8) for _ in range(WARM_UP_TASKS + round(TASKS * scale))]
        run(keys[:WARM_UP_TASKS])
        measured = keys[WARM_UP_TASKS:]
        return 1e3 * arena.cpu_s(partial(run, measured), _node) / len(measured)

    def measure(feature: str) -> Sample:
        return Sample(cpu_ms(feature), cpu_ms("plain"))

    return [
        without_target(f"{feature}_cpu_vs_task", partial(measure, feature), rounds)
        for feature in ("event", "pause", "cleanup")
    ]
