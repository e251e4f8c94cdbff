"""Give the nodes work until the soak ends. Each loop runs in a thread of its own."""

import contextlib
import itertools
import random
import subprocess
import threading
import time
from collections.abc import Iterator

from akshi_mesh.api.errors import BadToken, Unavailable
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.backups import operations as backups
from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.task import operations as tasks
from testnet.processes import COMMAND, NodeProcess, leash
from testnet.workload import Workload
from tests.soak.mesh import DEVICES, JOURNAL, Mesh, search, tasks_of, wait_until
from tests.soak.record import ANALYST, CASHIER, Batch, Item, key_of, now_ms

BATCH_JOBS = 4
ERASURES_MAX = 90  # peers apply only 100 erasures a day from one node without approval
NODE_DOWN = (Unavailable, BadToken)  # a restored node has a new API token


def resume_paused(mesh: Mesh) -> None:
    """Resume the tasks that restored nodes have paused on arrival, as their owner would."""
    with mesh.restore_lock:
        for restore in mesh.record.restores:
            node = mesh.nodes[restore.node]
            for task in list(tasks_of(node, "open")):
                if task.get("is_held") and task["direction"] == "received":
                    mesh.record.resumed.add(key_of(task["title"]))
                    node.client.call(tasks.resume, task["id"], repeat=True)


class User:
    """One source of work, with its own sequence of random choices."""

    def __init__(self, mesh: Mesh, seed: int, stopping: threading.Event) -> None:
        self._mesh = mesh
        self._record = mesh.record
        self._random = random.Random(seed)
        self._work = Workload(seed)
        self._stopping = stopping

    def _turns(self, mean_pause_s: float) -> Iterator[int]:
        for number in itertools.count():
            if self._stopping.wait(self._random.uniform(0, 2 * mean_pause_s)):
                return
            yield number

    def send_tasks(self, node: NodeProcess) -> None:
        others = [name for name in self._mesh.nodes if name != node.name]
        for number in self._turns(3):
            agent = self._random.choice(["clerk", "clerk", ANALYST, CASHIER])
            target = f"{self._random.choice(others)}/{agent}"
            self.send_task(node, target, f"{agent}{node.name}{number}")

    def send_task(self, node: NodeProcess, target: str, key: str) -> None:
        item = self._record.tasks[key] = Item(node.name, f"{key} {self._work.task_text()}")
        with contextlib.suppress(*NODE_DOWN):
            node.client.call(tasks.send, target, item.text)
            item.confirmed_ms = now_ms()

    def append_entries(self, node: NodeProcess) -> None:
        for number in self._turns(6):
            items = []
            for index, text in enumerate(self._work.batch(entries_max=15)):
                key = f"entry{node.name}{number}x{index}"
                items.append(Item(node.name, f"{key} {text}"))
                self._record.entries[key] = items[-1]
            with contextlib.suppress(*NODE_DOWN):
                node.client.call(journal.append_batch, JOURNAL, [item.text for item in items])
                for item in items:
                    item.confirmed_ms = now_ms()

    def erase_entries(self, node: NodeProcess) -> None:
        for _ in itertools.islice(self._turns(25), ERASURES_MAX):
            own = [
                key for key, item in self._record.entries.copy().items() if item.node == node.name
            ]
            # Half of the erasures race with the entry's first sync and with the consumers.
            keys = self._random.choice([own, own[-3:]])
            if keys:
                with self._mesh.restore_lock, contextlib.suppress(*NODE_DOWN):
                    self._erase(node, self._random.choice(keys))

    def _erase(self, node: NodeProcess, key: str) -> None:
        def is_erased(place: str) -> bool:
            with contextlib.suppress(*NODE_DOWN):
                node.client.call(journal.erase, JOURNAL, [place])
                return True
            return False

        for entry in search(node, key):
            wait_until(lambda place=entry["place"]: is_erased(place), f"the erasure of {key}")
            self._record.erased.add(key)
            self._record.note("erasure", key)

    def make_copies(self) -> None:
        for number in self._turns(75):
            name = DEVICES[number % len(DEVICES)]
            if self._mesh.is_calm or name in self._mesh.unattended:
                continue
            with contextlib.suppress(*NODE_DOWN):
                result = self._mesh.nodes[name].client.call(backups.copy)
                for delivery in result.deliveries:
                    event = "copy delivered" if delivery.has_copy else "copy postponed"
                    self._record.note(event, f"{name} to {delivery.holder} {delivery.why}")

    def resume_tasks(self) -> None:
        for _ in self._turns(5):
            with contextlib.suppress(*NODE_DOWN):
                resume_paused(self._mesh)

    def run_batches(self) -> None:
        for number in self._turns(40):
            count = self._random.randint(20, 300)
            inputs = [f"input{number}x{index} {self._work.text(4_000)}" for index in range(count)]
            source = self._mesh.folder / f"batch{number}.txt"
            source.write_text("\n".join(inputs) + "\n")
            output = source.with_suffix(".jsonl")
            command = [*leash(), *COMMAND, "task", "map", "@workers/clerk", str(source)]
            command += ["--output", str(output), "--jobs", str(BATCH_JOBS)]
            command += ["--home", str(self._mesh.nodes["desk"].home.path)]
            began_ms = now_ms()
            while not self._run_for_a_while(command):
                time.sleep(1)  # The node may be down.
            self._record.batches.append(Batch(inputs, output, began_ms, now_ms()))

    def _run_for_a_while(self, command: list[str]) -> bool:
        """Run the command, kill it at a random time, and return whether the batch has ended."""
        restores = self._record.restores
        restores_before = len(restores)
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            try:
                _, said = process.communicate(timeout=self._random.uniform(1, 40))
            except subprocess.TimeoutExpired:
                process.kill()
                self._record.note("batch command killed", f"pid {process.pid}")
                return False
        if process.returncode in (0, CommandFailed.exit_code):
            return True
        # During a restore, the command finds no home, or a node with another token.
        with self._mesh.restore_lock:
            was_restored = any(restore.node == "desk" for restore in restores[restores_before:])
        assert was_restored or process.returncode == Unavailable.exit_code, said.decode()
        return False
