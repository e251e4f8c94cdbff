"""Measure orders that read the stock, decide and write a row, beside the same steps on DBOS.

    client ──▶ node "retailer" ══ link ══ node "supplier" ── jail ──▶ PostgreSQL
    client ──▶ uvicorn with DBOS ───────────────────────────────────▶ PostgreSQL

CPU time covers every process, including the client and PostgreSQL. The two sides take turns with
one server, and each is stopped while the other runs. Both use TLS and SCRAM, and survive a power
loss.
"""

import os
import random
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from importlib import import_module
from typing import Any, Final
from urllib.parse import urlsplit

from akshi_mesh.client import Client
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.trust import operations as trust
from bench.batches import REAPED_S
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import process_tree, temporary_directory, tree_cpu_s, unshared_pss_mb
from bench.node_commands import pid_of, run_command
from bench.peers import contest
from bench.peers.programs import JsonServer
from bench.real_work import AGENTS, SENDERS
from testnet.processes import NodeProcess, Testnet

ORDERS: Final = 400
WAITING_ORDERS: Final = 300
APPROVED_ORDERS: Final = 40  # fewer, because each starts a process
WARM_UP_ORDERS: Final = 40
WAIT_S: Final = 1_800.0
_AGENT: Final = "supplier/seller"
_SETUP: Final = """
GRANT CREATE ON DATABASE shop TO clerk;  -- for DBOS's schema
ALTER SYSTEM SET fsync = on;
SELECT pg_reload_conf();
"""

Work = Callable[[Sequence[str]], None]  # books the orders with these numbers


@dataclass(frozen=True, slots=True)
class _Firms:
    retailer: NodeProcess
    supplier: NodeProcess

    def run(self, numbers: Sequence[str]) -> None:
        def share(numbers: Sequence[str]) -> None:
            client = Client.at(self.retailer.home)
            for number in numbers:
                assert client.ask(_AGENT, number) == number

        _in_threads(share, numbers)

    def park(self, numbers: Sequence[str]) -> dict[str, Any]:
        """Send orders, wait until all are parked, and return their task handles."""
        handles = {number: self.retailer.client.send(_AGENT, number) for number in numbers}

        def are_parked() -> bool:
            return self.supplier.client.call(agents.show, "seller")["tasks_parked"] == len(numbers)

        _wait_until(are_parked, "orders were not parked")
        return handles

    def approve(self, handles: dict[str, Any]) -> None:
        """Find each order by its summary, and approve it. The order of the answers is shuffled."""
        pending = self.supplier.client.call(approvals.list_)
        assert len(pending) == len(handles), f"{len(pending)} requests are listed"
        for number in _shuffled(list(handles)):
            (request,) = (info for info in pending if f"{number}: 1 x tea" in info["request"])
            hashes = [bytes.fromhex(request["hash"])]
            self.supplier.client.call(
                approvals.answer, [request["id"]], hashes=hashes, decision="approve"
            )
        for number, handle in handles.items():
            assert handle.result(wait_s=WAIT_S) == number


@contextmanager
def _database() -> Iterator[Any]:
    postgres = import_module("tests.postgres")  # The tests are available only in a source checkout.
    with postgres.running_postgres() as server:
        server.sql(_SETUP)
        yield server


def _password() -> str:
    return str(import_module("tests.postgres").PASSWORD)


@contextmanager
def _firms(server: Any) -> Iterator[_Firms]:
    with temporary_directory() as folder:
        source = folder / "seller"
        source.mkdir()
        shutil.copy(AGENTS / "seller.py", source / "agent.py")
        shutil.copy(AGENTS / "order_steps.py", source)
        (source / "requirements.txt").write_text("\n".join(contest.REQUIREMENTS["psycopg"]))
        retailer = NodeProcess.create("retailer", folder / "retailer", "")
        supplier = NodeProcess.create("supplier", folder / "supplier", "")
        run_command(supplier, "agents", "add", str(source), "--name", "seller", "--tier", "2")
        grant = ("postgres:shop", "--url", server.url("clerk"), "--url-env", "DATABASE_URL")
        run_command(supplier, "agents", "allow", "seller", *grant, typed=_password())
        with Testnet([retailer, supplier]).running():
            supplier.client.call(trust.add, retailer.did, caps=["postgres:shop"])
            yield _Firms(retailer, supplier)


@contextmanager
def _dbos(server: Any) -> Iterator[Callable[[str, Sequence[str]], None]]:
    """Yield a function that requests an action of `with_dbos_orders` for each of some orders."""
    command = [contest.environment("dbos"), "-m", "bench.peers.with_dbos_orders"]
    variables = os.environ | {"DATABASE_URL": server.url("clerk"), "PGPASSWORD": _password()}
    with subprocess.Popen(
        command, cwd=contest.ROOT, env=variables, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None, "the stream was opened as a pipe"
        try:
            url = next(line for line in process.stdout if line.startswith("http://"))

            def share(action: str, numbers: Sequence[str]) -> None:
                client = JsonServer(urlsplit(url).port or 0, "")
                for number in numbers:
                    client.call("POST", f"/{action}/{number}")

            yield lambda action, numbers: _in_threads(partial(share, action), numbers)
        finally:
            process.kill()


def _in_threads(share: Work, numbers: Sequence[str]) -> None:
    with ThreadPoolExecutor(SENDERS) as threads:
        list(threads.map(share, (numbers[first::SENDERS] for first in range(SENDERS))))


def _numbers(prefix: str, count: int) -> list[str]:
    return [f"{prefix}-{number}" for number in range(count)]


def _shuffled(numbers: Sequence[str]) -> list[str]:
    return random.Random(0).sample(numbers, len(numbers))


def _wait_until(condition: Callable[[], bool], failure: str) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline, failure
        time.sleep(0.5)


def _check_rows(server: Any, numbers: Sequence[str]) -> None:
    """Check that each order has exactly one row, and empty the table."""
    rows = server.sql("DELETE FROM orders RETURNING item").split()
    assert sorted(rows) == sorted(numbers), f"{len(rows)} rows for {len(numbers)} orders"


def _cpu_ms(server: Any, warm_up: Work, work: Work, numbers: Sequence[str]) -> float:
    """Return the CPU time of this process and its descendants for each order of `work`."""
    first = _numbers("first", WARM_UP_ORDERS)
    warm_up(first)
    time.sleep(REAPED_S)
    before_s = tree_cpu_s(os.getpid())
    work(numbers)
    time.sleep(REAPED_S)
    used_s = tree_cpu_s(os.getpid()) - before_s
    booked = [number for number in numbers if not number.startswith("empty")]
    _check_rows(server, [*first, *booked])
    return 1e3 * used_s / len(numbers)


def _measure_cpu(prefix: str, count: int) -> Sample:
    """Compare tasks whose numbers start with `prefix` with whole orders on DBOS."""
    with _database() as server:
        with _firms(server) as firms:
            ours = _cpu_ms(server, firms.run, firms.run, _numbers(prefix, count))
        with _dbos(server) as request:
            run = partial(request, "run")
            return Sample(ours, _cpu_ms(server, run, run, _numbers("rule", count)))


def _measure_approved_cpu(count: int) -> Sample:
    numbers = _numbers("ask", count)
    with _database() as server:
        with _firms(server) as firms:
            ours = _cpu_ms(server, firms.run, lambda sent: firms.approve(firms.park(sent)), numbers)
        with _dbos(server) as request:

            def start_and_approve(sent: Sequence[str]) -> None:
                request("start", sent)
                request("approve", _shuffled(sent))

            return Sample(
                ours, _cpu_ms(server, partial(request, "run"), start_and_approve, numbers)
            )


def _is_without_agent_process(node_pid: int) -> bool:
    """Return whether the node's only descendant is its zygote, which forks tier 1 workers."""
    return len(list(process_tree(node_pid))) <= 2


def _measure_memory(count: int) -> Sample:
    numbers = _numbers("ask", count)
    with _database() as server, _firms(server) as firms:
        pid = pid_of(firms.supplier)
        # A cancelled order leaves the node warm, but without an idle agent process. That process
        # would raise the baseline by more than all waiting orders need.
        firms.park(["ask-first"])["ask-first"].cancel()
        _wait_until(lambda: not firms.supplier.client.call(approvals.list_), "a request remained")
        _wait_until(partial(_is_without_agent_process, pid), "a process remained")
        none_mib = unshared_pss_mb(pid)
        handles = firms.park(numbers)
        _wait_until(partial(_is_without_agent_process, pid), "a process remained")
        waiting_mib = unshared_pss_mb(pid)
        _check_rows(server, [])
        firms.approve(handles)
        _check_rows(server, numbers)
    return Sample(waiting_mib, none_mib)


def promises(scale: float, rounds: int) -> tuple[Promise, ...]:
    """Return these benchmarks. Each CPU time is the median of `rounds` pairs of measurements."""
    instant = partial(_measure_cpu, "rule", round(ORDERS * scale))
    empty = partial(_measure_cpu, "empty", round(ORDERS * scale))
    approved = partial(_measure_approved_cpu, round(APPROVED_ORDERS * scale))
    memory = partial(_measure_memory, round(WAITING_ORDERS * scale))
    single = (
        Promise("order_cpu_vs_dbos", "ms", 1.5, 0.5, instant),
        Promise("empty_order_cpu_vs_dbos", "ms", NO_GOAL, NO_GOAL, empty),
        Promise("approved_order_cpu_vs_dbos", "ms", NO_GOAL, NO_GOAL, approved),
    )
    return (
        *(replace(promise, measure=partial(promise.median, rounds)) for promise in single),
        Promise("waiting_orders_memory", "MiB", 1.2, 1, memory),
    )
