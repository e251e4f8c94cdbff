"""Compare the nodes with the record, and count each use of an exception that the product states."""

import contextlib
import json
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterator

from akshi_mesh.features.schedule import operations as schedule
from testnet.processes import NodeProcess
from tests.soak import database, sales, stock, tree
from tests.soak.activity import idle_features
from tests.soak.faults import stale_copies
from tests.soak.mesh import (
    ECHOED_CHARS,
    JOURNAL,
    TIMEOUT_S,
    Mesh,
    entries_of,
    run,
    search,
    tasks_of,
)
from tests.soak.order_checks import OrderChecks
from tests.soak.orders import client_of, files_in, orders_of, read_files
from tests.soak.record import ANALYST, CASHIER, Batch, Item, Restore, key_of
from tests.soak.removal import follow_hints, stock_differences
from tests.soak.sale_work import answer_decisions
from tests.soak.work import BATCH_JOBS, resume_paused

SEARCHED_ENTRIES = 50
REPEATED = "tasks that ran again, having first run after the copy"
REMAILED = "finished tasks that ran again from unread mail, having first run after the copy"
RESENT = "finished tasks that ran again, being sent again by a sender that was restored later"
RECONSUMED = "entries consumed again, having first been consumed while the copy was made"
FORGOTTEN = "tasks that completed, but that their sender's copy is too old to list"
UNSENT = "tasks lost with a disk, stored after its copy and before any delivery"
UNSYNCED = "entries lost with a disk, written after its copy and before any sync"
UNKNOWN = "batch inputs that ended as unknown, being open when their sender was restored"
INTERRUPTED = "POSTs and INSERTs that a fault prevented, and that the agent saw as unknown"
IN_DOUBT = "tasks that failed with an unknown outcome, being interrupted after using PostgreSQL"


def has_converged(mesh: Mesh) -> bool:
    """Do what the tasks still need from an owner, and return whether all work has ended."""
    nodes = mesh.nodes.values()
    resume_paused(mesh)
    for node in nodes:
        answer_decisions(mesh, node, only_due=False)
    if any(any(tasks_of(node, "open")) for node in nodes):
        return False
    if len({frozenset(entry["id"] for entry in entries_of(node)) for node in nodes}) > 1:
        return False
    if (
        any(_order_differences(mesh))
        or any(stock_differences(mesh))
        or any(_tree_differences(mesh))
    ):
        return False
    return not any(node.client.call(schedule.consumers, JOURNAL)[0].backlog for node in nodes)


def _order_differences(mesh: Mesh) -> Iterator[str]:
    views = orders_of(mesh.nodes["hub"])
    checks = OrderChecks(mesh.record, views)
    for name, node in mesh.nodes.items():
        own = orders_of(node)
        for order_id in sorted({*own, *views}):
            if own.get(order_id) != views.get(order_id):
                yield f"{order_id} differs on {name} and hub"
        home = node.home.path
        for problem in checks.disk_problems(files_in(home), files_in(home, incoming=True)):
            yield f"{problem} on {name}"


def _tree_differences(mesh: Mesh) -> Iterator[str]:
    at_top = tree.view_of(mesh.top)
    for name, node in mesh.nodes.items():
        if tree.view_of(node) != at_top:
            yield f"the shelves of {name} and the top differ"


def _is_in_doubt(task: dict) -> bool:
    metadata = (task["result"] or {}).get("metadata") or {}
    return task["state"] == "TASK_STATE_FAILED" and bool(metadata.get("inDoubt"))


class Checks:
    """`problems` runs the checks, stops the nodes, and fills in `allowed`."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._record = mesh.record
        self.allowed = dict.fromkeys(
            (
                REPEATED,
                REMAILED,
                RESENT,
                RECONSUMED,
                FORGOTTEN,
                UNSENT,
                UNSYNCED,
                UNKNOWN,
                INTERRUPTED,
                IN_DOUBT,
            ),
            0,
        )

    def problems(self) -> Iterator[str]:
        journals = {name: list(entries_of(node)) for name, node in self._mesh.nodes.items()}
        texts = [entry["text"] for entry in journals["hub"]]
        yield from stale_copies(self._mesh)
        yield from self._entries(texts)
        for batch in self._record.batches:
            yield from self._batch(batch)
        for name, node in self._mesh.nodes.items():
            if [entry["text"] for entry in journals[name]] != texts:
                yield f"the journals of {name} and hub differ"
            yield from self._searches(node, texts)
        yield from self._orders()
        yield from self._stock()
        yield from self._tree()
        database.record_rows(self._mesh.postgres, self._record)
        yield from idle_features(self._record, len(self._mesh.unattended))
        yield from self._tasks()
        for key in list(self._record.runs):
            yield from self._repeats(key)
        for node in self._mesh.nodes.values():
            node.terminate()
            node.process.wait(TIMEOUT_S)
            yield from self._consumer(node, texts)
            run(node, "fsck")
            run(node, "audit", "verify")
        self._mesh.top.stop()
        run(self._mesh.top, "fsck")

    def _tree(self) -> Iterator[str]:
        yield from _tree_differences(self._mesh)
        view = tree.view_of(self._mesh.top)
        yield from (f"{problem} at the top" for problem in tree.site_problems(self._record, view))
        self.allowed[tree.UNSYNCED_TRANSFERS] = len(tree.unsynced_transfers(self._record, view))
        for key in self._record.forgeries_seen - tree.undone_on(self._mesh.top):
            yield f"the history at the top does not list {key} as undone"

    def _sales(self, listed: dict[tuple[str, str], list[dict]]) -> Iterator[str]:
        checks = sales.SaleChecks(self._record)
        rows = sales.step_rows(self._mesh.postgres)
        for key in self._record.sales:
            yield from checks.problems(key, rows[key], listed["sent", key], listed["received", key])
        self.allowed |= checks.allowed

    def _orders(self) -> Iterator[str]:
        yield from _order_differences(self._mesh)  # first, because a read fetches a missing file
        views = orders_of(self._mesh.nodes["hub"])
        checks = OrderChecks(self._record, views)
        yield from checks.problems()
        for name, node in self._mesh.nodes.items():
            for problem in checks.content_problems(read_files(node, views)):
                yield f"{problem} on {name}"
        self.allowed |= checks.allowed

    def _stock(self) -> Iterator[str]:
        yield from stock_differences(self._mesh)
        follow_hints(self._mesh)
        shown = stock.stock_of(self._mesh.nodes["hub"])
        yield from stock.counter_problems(self._record, shown)
        explained, unexplained = stock.lost_movements(self._record, shown)
        self.allowed[stock.UNSYNCED_MOVEMENTS] = len(explained)
        yield from (f"{key} is lost" for key in unexplained)
        for name, node in self._mesh.nodes.items():
            with client_of(node) as client:
                for problem in stock.query_problems(client.records(stock.STOCK), shown):
                    yield f"{problem} on {name}"

    def _restores_after(self, item: Item) -> list[Restore]:
        """Return the restores whose copy was made before `item`, on the node that confirmed it."""
        restores = self._record.restores
        return [restore for restore in restores if restore.covers(item.node, item.confirmed_ms)]

    def _entries(self, texts: list[str]) -> Iterator[str]:
        stored = Counter(texts)
        for key, item in self._record.entries.items():
            count = stored.pop(item.text, 0)
            if count > (0 if key in self._record.erased else 1):
                yield f"{key} is stored {count} times; erased: {key in self._record.erased}"
            elif count == 0 and item.confirmed_ms and key not in self._record.erased:
                if any(key not in restore.surviving for restore in self._restores_after(item)):
                    self.allowed[UNSYNCED] += 1
                else:
                    yield f"{key} is lost"
        yield from (f"nobody wrote the stored entry {key_of(text)}" for text in stored)

    def _searches(self, node: NodeProcess, texts: list[str]) -> Iterator[str]:
        for key in self._record.erased:
            if search(node, key):
                yield f"a search on {node.name} finds the erased {key}"
        for key in map(key_of, texts[:: len(texts) // SEARCHED_ENTRIES + 1]):
            if len(search(node, key)) != 1:
                yield f"a search on {node.name} does not find {key} once"

    def _consumer(self, node: NodeProcess, texts: list[str]) -> Iterator[str]:
        path = node.home.path / "agents" / "ledger.db"
        with contextlib.closing(sqlite3.connect(path)) as database:
            seen = database.execute("SELECT text, began_ms FROM seen ORDER BY rowid").fetchall()
        rows = Counter(text for text, _ in seen)
        for text in self._consumed_during_copy(node, seen):
            if rows[text] == 2:
                rows[text] = 1
                self.allowed[RECONSUMED] += 1
        for text in texts:
            if (count := rows.pop(text, 0)) != 1:
                yield f"the consumer on {node.name} has {count} rows for {key_of(text)}"
        for text, count in rows.items():  # A consumer may have had an entry before its erasure.
            if count > 1 or key_of(text) not in self._record.erased:
                yield f"the consumer on {node.name} has {count} rows for the absent {key_of(text)}"

    def _consumed_during_copy(self, node: NodeProcess, seen: list[tuple[str, int]]) -> set[str]:
        """Return the entries that a restored consumer's database may have had without its progress.

        A copy takes the node's database before the agent's. The consumer's task that was running
        when the copy began, and later ones, can commit in between.
        """
        texts = set()
        for restore in self._record.restores:
            if restore.node == node.name:
                first_ms = max((ms for _, ms in seen if ms <= restore.copied_ms), default=0)
                texts.update(text for text, ms in seen if first_ms <= ms <= restore.lost_ms)
        return texts

    def _tasks(self) -> Iterator[str]:
        listed = defaultdict(list)
        for node in self._mesh.nodes.values():
            for task in tasks_of(node):
                listed[task["direction"], key_of(task["title"])].append(task)
        yield from self._sales(listed)
        for key, item in self._record.tasks.items():
            sent = listed["sent", key]
            received = listed["received", key]
            if len(sent) > 1 or len(received) > 1:
                yield f"{key} is listed more than once"
            for task in sent or received:
                yield from self._result(item.text, task)
            if sent or not item.confirmed_ms:
                continue
            if not self._restores_after(item):
                yield f"{key} is lost"
            else:
                self.allowed[FORGOTTEN if received else UNSENT] += 1

    def _batch(self, batch: Batch) -> Iterator[str]:
        results = [json.loads(line) for line in batch.output.read_text().splitlines()]
        if [result["index"] for result in results] != list(range(len(batch.inputs))):
            yield f"{batch.output.name} is incomplete or out of order"
            return
        unknown_left = sum(
            BATCH_JOBS
            for restore in self._record.restores
            if restore.node == "desk" and batch.began_ms <= restore.lost_ms <= batch.ended_ms
        )
        for text, result in zip(batch.inputs, results, strict=True):
            if result.get("code") == "unknown" and unknown_left:
                unknown_left -= 1
                self.allowed[UNKNOWN] += 1
            else:
                yield from self._result(text, result)

    def _result(self, text: str, result: dict) -> Iterator[str]:
        key = key_of(text)
        if key.startswith(CASHIER) and _is_in_doubt(result):
            self.allowed[IN_DOUBT] += 1  # `_repeats` still allows it only one row.
            return
        outcome, _, echo = result.get("text", "").partition(" ")
        if key.startswith(ANALYST):
            echo = echo[::-1]
        is_right = outcome in ("posted", "unknown") and echo == text[:ECHOED_CHARS]
        if result["state"] != "TASK_STATE_COMPLETED" or not is_right:
            why = result.get("why") or result.get("error") or outcome
            yield f"{key} has a wrong result: {result['state']}, {why}"
        elif not self._record.runs.get(key):
            if outcome == "unknown":
                self.allowed[INTERRUPTED] += 1
            else:
                yield f"{key} has a result, but did not run"

    def _repeats(self, key: str) -> Iterator[str]:
        runs = self._record.runs[key]
        if len(runs) == 1:
            return
        first, *later = runs
        node, at_ms = later[-1]
        restores = [
            restore
            for restore in self._record.restores
            if restore.covers(*first) and node == restore.node and at_ms > restore.lost_ms
        ]
        # A task that may have used PostgreSQL fails when it is resumed, instead of running again.
        may_repeat = len(later) == 1 and key in self._record.resumed and not key.startswith(CASHIER)
        if may_repeat and any(key in restore.unfinished for restore in restores):
            self.allowed[REPEATED] += 1
        elif may_repeat and any(key in restore.unread for restore in restores):
            self.allowed[REMAILED] += 1
        elif may_repeat and any(self._is_resent(key, restore, at_ms) for restore in restores):
            self.allowed[RESENT] += 1
        else:
            yield f"{key} ran {len(runs)} times: {runs}"

    def _is_resent(self, key: str, of_receiver: Restore, ran_again_ms: int) -> bool:
        """Return whether the sender's restore brought back a task that the receiver had lost."""
        task = self._record.tasks.get(key)
        return task is not None and any(
            restore.node == task.node
            and of_receiver.lost_ms < restore.lost_ms < ran_again_ms
            and (task.confirmed_ms or 0) <= restore.copied_ms
            for restore in self._record.restores
        )
