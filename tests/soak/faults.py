"""Kill, restart and restore nodes, and cut or slow down their links."""

import json
import random
import threading
import time

from akshi_mesh.features.backups import operations as backups
from akshi_mesh.features.task import operations as tasks
from testnet.processes import NodeProcess
from testnet.workload import Workload
from tests.soak.mesh import (
    DEVICES,
    FAST,
    TIMEOUT_S,
    Mesh,
    entries_of,
    linked_peers,
    run,
    tasks_of,
    wait_until,
)
from tests.soak.record import Restore, key_of, now_ms


def disturb_links(mesh: Mesh, seed: int, stopping: threading.Event) -> None:
    choices = random.Random(seed)
    work = Workload(seed)
    while not stopping.wait(choices.uniform(5, 30)):
        name = choices.choice(DEVICES)
        path = mesh.paths[name]
        if choices.random() < 0.5:
            mesh.portal.call(path.cut)
            mesh.record.note("link cut", name)
        else:
            path.shape = work.link()
            mesh.record.note("link slowed", f"{name}, {path.shape.kbit_per_s:.0f} kbit/s")
        stopping.wait(choices.uniform(1, 40))
        path.shape = FAST
        path.heal()


def disturb_nodes(mesh: Mesh, seed: int, stopping: threading.Event, duration_s: float) -> None:
    """Apply each fault to each node in turn, and restore each device once, for `duration_s`."""
    choices = random.Random(seed)
    began_s = time.monotonic()
    unrestored = choices.sample(DEVICES, len(DEVICES))
    pending = []
    while not stopping.wait(choices.uniform(5, 30)):
        progress = (time.monotonic() - began_s) / duration_s
        if unrestored and progress > 1 - len(unrestored) / (len(DEVICES) + 1):
            _restore(mesh, mesh.nodes[unrestored.pop()], copy_age_s=choices.uniform(5, 20))
            continue
        if progress >= 1:
            return
        if not pending:
            kinds = ("SIGKILL", "SIGKILL", "SIGTERM", "restart")
            pending = [(kind, node) for kind in kinds for node in mesh.nodes.values()]
            choices.shuffle(pending)
        kind, node = pending.pop()
        assert not node.has_ended, f"{node.name} exited by itself"
        mesh.record.note(kind, node.name)
        if kind == "restart":
            run(node, "restart")
            continue
        if kind == "SIGTERM":
            node.terminate()
            assert node.process.wait(TIMEOUT_S) == 0, f"{node.name} did not shut down cleanly"
        node.kill()
        time.sleep(choices.uniform(0, 8))
        mesh.start(node)


def _restore(mesh: Mesh, node: NodeProcess, *, copy_age_s: float) -> None:
    """Take the node's disk away in the middle of its work, and restore its newest copy."""
    record = mesh.record
    others = [other for other in mesh.nodes.values() if other is not node]
    holders = [other for other in others if other.name in DEVICES]

    def newest_copy() -> dict:
        listed = "".join(run(holder, "backup", "--list", "--json").stdout for holder in holders)
        copies = map(json.loads, listed.splitlines())
        held = [copy for copy in copies if copy["did"] == node.did and copy["path"]]
        return max(held, key=lambda copy: copy["at_ms"])

    def have_erased(other: NodeProcess) -> bool:
        return all(key_of(entry["text"]) not in record.erased for entry in entries_of(other))

    def is_copied() -> bool:
        return any(delivery.has_copy for delivery in node.client.call(backups.copy).deliveries)

    def is_well_linked() -> bool:
        return mesh.paths[node.name].shape == FAST and len(linked_peers(node)) == len(others)

    # A recent copy and a good link keep the restore from excusing much.
    wait_until(lambda: is_well_linked() and is_copied(), f"a copy of {node.name}")
    time.sleep(copy_age_s)
    with mesh.restore_lock:
        # An erasure that has not left the node would be lost with its disk.
        wait_until(lambda: all(map(have_erased, others)), "the erasures to reach the peers")
        wait_until(is_well_linked, f"the links of {node.name}")
        node.kill()
        lost_ms = now_ms()
        node.home.path.rename(mesh.folder / f"{node.name}-lost")
        wait_until(
            lambda: all(node.name not in linked_peers(other) for other in others), "links to close"
        )
        surviving = {key_of(entry["text"]) for other in others for entry in entries_of(other)}
        unfinished = [task for other in others for task in tasks_of(other, "open")]
        path = newest_copy()["path"]
        restored = run(node, "restore", path, "--yes", "--json", typed=mesh.recovery_code)
        (mesh.folder / f"{node.name}-restore.txt").write_text(restored.stderr)
        assert "a task that arrived after the backup runs again" in restored.stderr
        assert "may be handled again" in restored.stderr
        mesh.start(node)
        paused = node.client.call(tasks.resume_all)
        unfinished += [node.client.call(tasks.get, task_id) for task_id in paused]
        run(node, "schedule", "run", "ledger")
        copied_ms = json.loads(restored.stdout)["made_ms"]
        keys = {key_of(task["title"]) for task in unfinished}
        record.restores.append(Restore(node.name, copied_ms, lost_ms, surviving, keys))
    age_s = (lost_ms - copied_ms) / 1_000
    record.note("restore", f"{node.name}, copy {age_s:.0f} s old, {len(paused)} tasks paused")
