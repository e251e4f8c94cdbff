"""Kill, restart and restore nodes, cut or slow down their links, and stop the servers."""

import json
import random
import threading
import time
from collections.abc import Iterator

from akshi_mesh.features.backups import operations as backups
from akshi_mesh.features.task import operations as tasks
from testnet.processes import NodeProcess
from testnet.workload import Workload
from tests.soak.mailbox import unread_tasks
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
from tests.soak.orders import files_in, orders_of
from tests.soak.record import (
    ANALYST,
    CASHIER,
    DATABASE,
    Outage,
    Restore,
    deletion_key,
    key_of,
    now_ms,
)
from tests.soak.stock import movements_in, stock_of
from tests.soak.tree import counted_on
from tests.soak.work import User

# A node makes a copy every five minutes, so a shorter run has to ask for the copies.
UNATTENDED_RUN_S_MIN = 480
COPY_AGE_MS_MAX = 15 * 60_000  # as docs/howto/operation.md promises


def disturb_links(mesh: Mesh, seed: int, stopping: threading.Event) -> None:
    choices = random.Random(seed)
    work = Workload(seed)
    while not stopping.wait(choices.uniform(5, 30)):
        if mesh.is_calm:
            continue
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


def disturb_broker(mesh: Mesh, seed: int, stopping: threading.Event) -> None:
    choices = random.Random(seed)
    while not stopping.wait(choices.uniform(30, 120)):
        while mesh.is_calm:
            if stopping.wait(5):
                return
        with mesh.broker.outage_lock:
            mesh.broker.kill()
            mesh.record.note("broker killed", mesh.broker.address)
            stopping.wait(choices.uniform(0, 15))
            mesh.portal.call(mesh.broker.start)  # The portal's thread outlives this one.


def disturb_database(mesh: Mesh, seed: int, stopping: threading.Event) -> None:
    choices = random.Random(seed)
    while not stopping.wait(choices.uniform(30, 120)):
        with mesh.record.outage(DATABASE):
            mesh.postgres.stop()
            mesh.record.note("database stopped", f"port {mesh.postgres.port}")
            stopping.wait(choices.uniform(0, 5))
            mesh.postgres.start()


def disturb_nodes(mesh: Mesh, seed: int, stopping: threading.Event, duration_s: float) -> None:
    """Apply each fault to each node in turn, and restore each device once, for `duration_s`."""
    choices = random.Random(seed)
    began_s = time.monotonic()
    unrestored = choices.sample(DEVICES, len(DEVICES))
    if duration_s >= UNATTENDED_RUN_S_MIN:
        mesh.unattended.update(unrestored[:2])  # the last two that are restored
    began_ms = now_ms()
    pending = []
    while not stopping.wait(choices.uniform(5, 30)):
        progress = (time.monotonic() - began_s) / duration_s
        if unrestored and progress > 1 - len(unrestored) / (len(DEVICES) + 1):
            name = unrestored.pop()
            _restore(mesh, mesh.nodes[name], began_ms, copy_age_s=choices.uniform(5, 20))
            user = User(mesh, seed, stopping)
            for agent in (ANALYST, CASHIER):
                user.send_task(mesh.nodes["hub"], f"{name}/{agent}", f"{agent}restored{name}")
            continue
        if progress >= 1:
            return
        if not pending:
            kinds = ("SIGKILL", "SIGKILL", "SIGTERM", "restart")
            pending = [(kind, node) for kind in kinds for node in mesh.sites.values()]
            choices.shuffle(pending)
        kind, node = pending.pop()
        assert not node.has_ended, f"{node.name} exited by itself"
        mesh.record.note(kind, node.name)
        with mesh.record.outage(node.name):
            if kind == "restart":
                run(node, "restart")
                continue
            if kind == "SIGTERM":
                node.terminate()
                assert node.process.wait(TIMEOUT_S) == 0, f"{node.name} did not shut down cleanly"
            node.kill()
            time.sleep(choices.uniform(0, 8))
            _note_mail(mesh)
            mesh.start(node)


def _note_mail(mesh: Mesh) -> None:
    for node in mesh.nodes.values():
        if not node.has_ended:
            posted = [task for task in tasks_of(node, "open") if task["delivery"] == "posted"]
            mesh.record.posted.update(key_of(task["title"]) for task in posted)


def _has_erased(mesh: Mesh, node: NodeProcess) -> bool:
    views = orders_of(node)
    return all(
        order_id in views and set(views[order_id].history) == {deletion_key(order_id)}
        for order_id in mesh.record.erased_orders
    ) and all(key_of(entry["text"]) not in mesh.record.erased for entry in entries_of(node))


def _stored_keys(node: NodeProcess) -> set[str]:
    edits = {key for view in orders_of(node).values() for key in view.history}
    entries = {key_of(entry["text"]) for entry in entries_of(node)}
    return edits | entries | movements_in(stock_of(node)) | set(counted_on(node))


def _newest_copy(mesh: Mesh, node: NodeProcess) -> dict:
    holders = [mesh.nodes[name] for name in DEVICES if name != node.name]
    listed = "".join(run(holder, "backup", "--list", "--json").stdout for holder in holders)
    copies = map(json.loads, listed.splitlines())
    held = [copy for copy in copies if copy["did"] == node.did and copy["path"]]
    return max(held, key=lambda copy: copy["at_ms"])


def stale_copies(mesh: Mesh) -> Iterator[str]:
    for name in DEVICES:
        age_ms = now_ms() - _newest_copy(mesh, mesh.nodes[name])["at_ms"]
        if age_ms > COPY_AGE_MS_MAX:
            yield f"the newest copy of {name} is {age_ms // 1_000} s old"


def _restore(mesh: Mesh, node: NodeProcess, began_ms: int, *, copy_age_s: float) -> None:
    """Take the node's disk away in the middle of its work, and restore its newest copy.

    An unattended node must have made that copy by itself since `began_ms`. Any other is asked for
    a copy `copy_age_s` before it loses its disk.
    """
    record = mesh.record
    others = [other for other in mesh.nodes.values() if other is not node]
    is_automatic = node.name in mesh.unattended

    def only_here(files: set[str]) -> set[str]:
        return files.difference(*(files_in(other.home.path) for other in others))

    def is_copied() -> bool:
        if is_automatic:
            return _newest_copy(mesh, node)["at_ms"] > began_ms
        return any(delivery.has_copy for delivery in node.client.call(backups.copy).deliveries)

    def is_well_linked() -> bool:
        return mesh.paths[node.name].shape == FAST and len(linked_peers(node)) == len(others)

    record.problems += stale_copies(mesh)
    # A recent copy and a good link keep the restore from excusing much.
    mesh.is_calm = True  # On a slow machine, a copy takes longer than the time between faults.
    wait_until(lambda: is_well_linked() and is_copied(), f"a copy of {node.name}")
    mesh.is_calm = False
    older = files_in(node.home.path)
    time.sleep(copy_age_s)
    wait_until(lambda: not only_here(older & files_in(node.home.path)), "files older than the copy")
    with mesh.restore_lock:
        # An erasure that has not left the node would be lost with its disk.
        wait_until(lambda: all(_has_erased(mesh, other) for other in others), "erasures to spread")
        wait_until(is_well_linked, f"the links of {node.name}")
        outage = Outage(node.name, now_ms(), is_restore=True)
        record.outages.append(outage)
        node.kill()
        lost_ms = now_ms()
        lost_home = node.home.path.rename(mesh.folder / f"{node.name}-lost")
        (mesh.folder / f".{node.name}-environments").rename(lost_home / "environments")
        wait_until(
            lambda: all(node.name not in linked_peers(other) for other in others), "links to close"
        )
        surviving = {key for other in others for key in _stored_keys(other)}
        lost_files = only_here(files_in(lost_home, incoming=True))
        unfinished = [task for other in others for task in tasks_of(other, "open")]
        path = _newest_copy(mesh, node)["path"]
        restored = run(
            node, "restore", path, "--keep-access", "--yes", "--json", typed=mesh.recovery_code
        )
        (mesh.folder / f"{node.name}-restore.txt").write_text(restored.stderr)
        outage.ended_ms = now_ms()
        assert "so it is paused when it arrives" in restored.stderr
        assert "may be handled again" in restored.stderr
        _note_mail(mesh)
        with mesh.broker.outage_lock:
            unread = unread_tasks(mesh.broker.address, lost_home)
        mesh.start(node)
        paused = node.client.call(tasks.resume_all, repeat=True)
        resumed = [node.client.call(tasks.get, task_id) for task_id in paused]
        record.resumed.update(key_of(task["title"]) for task in resumed)
        run(node, "schedule", "run", "ledger", "--repeat")
        copied_ms = json.loads(restored.stdout)["made_ms"]
        assert copied_ms > began_ms, f"the copy of {node.name} is from the setup"
        keys = {key_of(task["title"]) for task in (*unfinished, *resumed)}
        restore = Restore(
            node.name, copied_ms, lost_ms, surviving, keys, lost_files, unread, is_automatic
        )
        record.restores.append(restore)
    age_s = (lost_ms - copied_ms) / 1_000
    event = "restore from an automatic copy" if is_automatic else "restore from a requested copy"
    record.note(event, f"{node.name}, copy {age_s:.0f} s old, {len(paused)} tasks paused")
