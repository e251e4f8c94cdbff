"""Measure orders that read, decide and write a row, beside DBOS, Restate and the previous release.

    client ──▶ node "retailer" ══ link ══ node "supplier" ── jail ──▶ PostgreSQL
    client ──▶ uvicorn with DBOS ───────────────────────────────────▶ PostgreSQL
    client ──▶ Restate's server ──▶ Hypercorn with Restate's SDK ───▶ PostgreSQL

CPU time covers a contestant's processes, the client and PostgreSQL. The contestants take turns
with one database server, except that Restate has its own, in a network namespace. All use TLS and
SCRAM, and survive a power loss.
"""

import itertools
import json
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache, partial
from importlib import import_module
from typing import Any, Final
from urllib.parse import urlsplit

from akshi_mesh.client import Client
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.trust import operations as trust
from bench.arena import Arena, Servers
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import process_tree, temporary_directory, unshared_pss_mb
from bench.node_commands import pid_of, run_command
from bench.peers import contest
from bench.peers.programs import JsonServer, run_isolated
from bench.previous_release import RELEASE, command_at
from bench.real_work import AGENTS, SENDERS
from bench.restate_server import install_restate, running_restate
from testnet.processes import COMMAND, NodeProcess, Testnet

ORDERS: Final = 200
WAITING_ORDERS: Final = 300
APPROVED_ORDERS: Final = 40
WARM_UP_ORDERS: Final = 40
WAIT_S: Final = 1_800.0
_AGENT: Final = "supplier/seller"
# PostgreSQL refuses to run as root, which is the only user of the isolated namespace.
_WITHOUT_ROOT: Final = ("unshare", "--map-user=1000", "--map-group=1000")
_SETUP: Final = """
GRANT CREATE ON DATABASE shop TO clerk;  -- for DBOS's schema
ALTER SYSTEM SET fsync = on;
SELECT pg_reload_conf();
"""

Work = Callable[[Sequence[str]], None]  # books the orders with these numbers
_SERIALS: Final = itertools.count()  # A workflow with a known number would not run again.


@dataclass(frozen=True, slots=True)
class _Firms:
    retailer: NodeProcess
    supplier: NodeProcess

    def run(self, numbers: Sequence[str]) -> None:
        if numbers[0].startswith("ask"):
            self.approve(self.park(numbers))
            return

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
def _firms(server: Any, commit: str | None = None) -> Iterator[_Firms]:
    """Run two nodes of `commit`, or of the work tree."""
    with temporary_directory() as folder:
        source = folder / "seller"
        source.mkdir()
        shutil.copy(AGENTS / "seller.py", source / "agent.py")
        shutil.copy(AGENTS / "order_steps.py", source)
        (source / "requirements.txt").write_text("\n".join(contest.REQUIREMENTS["psycopg"]))
        retailer = NodeProcess.create("retailer", folder / "retailer", "")
        supplier = NodeProcess.create("supplier", folder / "supplier", "")
        command = command_at(commit, contest.ENVIRONMENTS) if commit else COMMAND
        retailer.command = supplier.command = command
        run_command(supplier, "agents", "add", str(source), "--name", "seller", "--tier", "2")
        grant = ("postgres:shop", "--url", server.url("clerk"), "--url-env", "DATABASE_URL")
        run_command(supplier, "agents", "allow", "seller", *grant, typed=_password())
        with Testnet([retailer, supplier]).running():
            supplier.client.call(trust.add, retailer.did, caps=["postgres:shop"])
            yield _Firms(retailer, supplier)


@contextmanager
def _akshi(arena: Arena, commit: str | None = None) -> Iterator[Work]:
    with _firms(arena.started(_database), commit) as firms:
        yield firms.run


def _login(server: Any) -> dict[str, str]:
    return os.environ | {"DATABASE_URL": server.url("clerk"), "PGPASSWORD": _password()}


@contextmanager
def _dbos(arena: Arena) -> Iterator[Work]:
    variables = _login(arena.started(_database))
    command = [contest.environment("dbos"), "-m", "bench.peers.with_dbos_orders"]
    with subprocess.Popen(
        command, cwd=contest.ROOT, env=variables, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None, "the stream was opened as a pipe"
        try:
            url = next(line for line in process.stdout if line.startswith("http://"))
            post = partial(_post, urlsplit(url).port or 0)

            def run(numbers: Sequence[str]) -> None:
                if numbers[0].startswith("ask"):
                    post("/start/{}", numbers)
                    post("/approve/{}", _shuffled(numbers))
                else:
                    post("/run/{}", numbers)

            yield run
        finally:
            process.kill()


@contextmanager
def _restate(arena: Arena) -> Iterator[Work]:
    with running_restate(_login(arena.started(_database))) as port:
        yield partial(_post, port, "/order/{}/run")


def _post(port: int, path: str, numbers: Sequence[str]) -> None:
    """Post to `path` once for each order, with its number in place of `{}`."""

    def share(numbers: Sequence[str]) -> None:
        client = JsonServer(port, "")
        for number in numbers:
            client.call("POST", path.format(number))

    _in_threads(share, numbers)


def _in_threads(share: Work, numbers: Sequence[str]) -> None:
    with ThreadPoolExecutor(SENDERS) as threads:
        list(threads.map(share, (numbers[first::SENDERS] for first in range(SENDERS))))


def _numbers(prefix: str, count: int) -> list[str]:
    return [f"{prefix}-{next(_SERIALS)}" for _ in range(count)]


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


def _cpu_ms(arena: Arena, servers: Servers[Work], prefix: str, count: int) -> float:
    """Return the CPU time for each of `count` orders whose numbers start with `prefix`."""
    run = arena.started(servers)
    first = _numbers("first", WARM_UP_ORDERS)
    numbers = _numbers(prefix, count)
    run(first)
    used_s = arena.cpu_s(partial(run, numbers), servers, _database)
    _check_rows(arena.started(_database), first if prefix == "empty" else [*first, *numbers])
    return 1e3 * used_s / count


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


def promises(arena: Arena, scale: float, rounds: int) -> tuple[Promise, ...]:
    """Return these benchmarks. Each CPU time is the median of `rounds` pairs of measurements."""
    ours = partial(_akshi, arena)
    release = partial(_akshi, arena, RELEASE)
    dbos = partial(_dbos, arena)

    @cache
    def restate_ms() -> Iterator[float]:
        install_restate()
        count = round(ORDERS * scale)
        costs_ms: list[float] = run_isolated(__name__, count, rounds, prefix=_WITHOUT_ROOT)
        return iter(costs_ms)

    def versus_restate() -> Sample:
        return Sample(_cpu_ms(arena, ours, "rule", round(ORDERS * scale)), next(restate_ms()))

    def versus(baseline: Servers[Work], prefix: str = "rule") -> Callable[[], Sample]:
        count = round((APPROVED_ORDERS if prefix == "ask" else ORDERS) * scale)
        theirs = "rule" if prefix == "empty" else prefix
        return lambda: Sample(
            _cpu_ms(arena, ours, prefix, count), _cpu_ms(arena, baseline, theirs, count)
        )

    memory = partial(_measure_memory, round(WAITING_ORDERS * scale))
    single = (
        Promise("order_cpu_vs_release", "ms", 1, 0.5, versus(release)),
        Promise("order_cpu_vs_dbos", "ms", 1.5, 0.5, versus(dbos)),
        Promise("order_cpu_vs_restate", "ms", NO_GOAL, NO_GOAL, versus_restate),
        Promise("empty_order_cpu_vs_dbos", "ms", NO_GOAL, NO_GOAL, versus(dbos, "empty")),
        Promise("approved_order_cpu_vs_dbos", "ms", NO_GOAL, NO_GOAL, versus(dbos, "ask")),
    )
    return (
        Promise("waiting_orders_memory", "MiB", 1.2, 1, memory),
        *(promise.as_median(rounds) for promise in single),
    )


def _print_restate_ms(count: int, rounds: int) -> None:
    with ExitStack() as running:
        arena = Arena(running)
        restate = partial(_restate, arena)
        print(json.dumps([_cpu_ms(arena, restate, "rule", count) for _ in range(rounds)]))


if __name__ == "__main__":
    _print_restate_ms(*map(int, sys.argv[1:]))
