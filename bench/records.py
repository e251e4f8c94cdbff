"""Measure records beside CouchDB, and in a journal of ten times the size.

Both systems get the same work orders, of five fields and a text of 10 to 8,000 bytes. Catching up
counts the CPU time of both servers, from connecting the empty one until it has listed every record.
An update changes one field and passes the version that it read. It waits for fsync in both systems,
while no peer is connected.
"""

import json
import random
import statistics
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from akshi_mesh.features.trust import operations as trust
from bench.figure import Promise, median_of
from bench.local_node import peak_mib, temporary_directory, tree_cpu_s
from bench.node_commands import pid_of
from bench.peers.programs import conda_program, idle_cpu_s, run_isolated
from bench.peers.with_couchdb import UPDATES
from testnet.processes import COMMAND, NodeProcess, mesh_journal, running_nodes
from testnet.workload import Workload

COUCHDB: Final = "couchdb=3.3.1"
RECORDS: Final = 10_000
TEXT_BYTES_MAX: Final = 8_000
JOURNAL: Final = "orders"
LISTEN: Final = "127.0.0.1:0"
TIMEOUT_S: Final = 900.0
Orders = dict[str, dict[str, Any]]


class _SyncCosts(NamedTuple):
    catch_up_s: float
    update_ms: float


class _SizeCosts(NamedTuple):
    get_ms: float
    update_ms: float
    peak_mib: float


def promises(scale: float, rounds: int) -> list[Promise]:
    """Return the benchmarks, each of which reports the median of `rounds` runs."""
    count = round(RECORDS * scale)
    beside = cache(lambda: [(_ours(count), _couchdb(count)) for _ in range(rounds)])
    sizes = cache(lambda: [(_at_size(10 * count), _at_size(count)) for _ in range(rounds)])
    return [
        Promise(
            "records_sync_vs_couchdb", "s", 0.7, 0.25, partial(median_of, beside, "catch_up_s")
        ),
        Promise(
            "record_update_vs_couchdb", "ms", 1.5, 0.7, partial(median_of, beside, "update_ms")
        ),
        Promise("record_get_growth", "ms", 1.3, 1.0, partial(median_of, sizes, "get_ms")),
        Promise("record_update_growth", "ms", 1.3, 1.0, partial(median_of, sizes, "update_ms")),
        Promise("records_memory_growth", "MiB", 1.3, 1.0, partial(median_of, sizes, "peak_mib")),
    ]


def work_orders(count: int) -> Orders:
    workload = Workload(seed=1)
    draw = random.Random(1)
    return {
        draw.randbytes(16).hex(): {
            "customer": workload.text(60),
            "status": draw.choice(["open", "planned"]),
            "due": f"2030-{draw.randint(1, 12):02}-{draw.randint(1, 28):02}",
            "hours": draw.randint(1, 80) / 4,
            "checks": [workload.text(30) for _ in range(draw.randrange(6))],
            "notes": workload.text(TEXT_BYTES_MAX),
        }
        for _ in range(count)
    }


@contextmanager
def running_node(
    path: Path, name: str, command: tuple[str, ...] = COMMAND
) -> Iterator[NodeProcess]:
    node = NodeProcess.create(name, path / name, mesh_journal(JOURNAL))
    node.command = command
    with running_nodes([node], listen=LISTEN):
        yield node


def connect(office: NodeProcess, laptop: NodeProcess) -> None:
    allow = (f"journal:{JOURNAL}",)
    office.client.call(trust.add, laptop.did, name="laptop", allow=allow)
    laptop.client.call(trust.add, office.did, name="office", address=office.address, allow=allow)


def _median_ms(calls: Iterable[Callable[[], object]]) -> float:
    times_s = []
    for call in calls:
        began_s = time.perf_counter()
        call()
        times_s.append(time.perf_counter() - began_s)
    return 1_000 * statistics.median(times_s)


def _update_ms(node: NodeProcess, ids: Iterable[str]) -> float:
    records = node.client.records(JOURNAL)
    found = [record for record in map(records.get, ids) if record]
    return _median_ms(
        partial(records.update, record.id, {"status": "done"}, version=record.version)
        for record in found
    )


def _ours(count: int) -> _SyncCosts:
    orders = work_orders(count)
    with temporary_directory() as path, running_node(path, "laptop") as laptop:
        with running_node(path, "office") as office:
            last = office.client.records(JOURNAL).update_many(orders, atomic=False)[-1]
            pids = [pid_of(office), pid_of(laptop)]
            before_s = idle_cpu_s(pids)
            connect(office, laptop)
            office.client.wait_synced(last, peer="laptop", wait_s=TIMEOUT_S)
            listed = {record.id: record.value for record in laptop.client.records(JOURNAL).list()}
            catch_up_s = sum(map(tree_cpu_s, pids)) - before_s
        assert listed == orders, "the sync is incomplete"
        return _SyncCosts(catch_up_s, _update_ms(laptop, sorted(orders)[:UPDATES]))


def _couchdb(count: int) -> _SyncCosts:
    with temporary_directory() as path:
        (path / "orders.json").write_text(json.dumps(work_orders(count)))
        return _SyncCosts(**run_isolated("bench.peers.with_couchdb", conda_program(COUCHDB), path))


def _at_size(count: int) -> _SizeCosts:
    """Return the costs of a node that has stored and listed `count` records."""
    orders = work_orders(count)
    ids = list(orders)[:: max(1, count // UPDATES)]
    with temporary_directory() as path, running_node(path, "office") as node:
        records = node.client.records(JOURNAL)
        records.update_many(orders, atomic=False)
        assert len(records.list()) == count, "records are missing"
        get_ms = _median_ms(partial(records.get, record_id) for record_id in ids)
        return _SizeCosts(get_ms, _update_ms(node, ids), peak_mib(pid_of(node)))
