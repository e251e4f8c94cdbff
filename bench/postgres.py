"""Measure psycopg in a jail, beside the same code outside it. Both use TLS and SCRAM."""

import functools
import os
import shutil
import statistics
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from importlib import import_module
from typing import Final

from bench.figure import Promise, Sample
from bench.local_node import peak_mib, temporary_directory
from bench.node_commands import pid_of, run_command
from bench.peers import contest
from bench.real_work import AGENTS
from testnet.processes import NodeProcess, Testnet

ROWS: Final = 1_000_000  # of about 70 bytes
QUERIES: Final = 1_000
TURNS: Final = 3  # the two sides alternate, so that other load affects both
_TABLE: Final = """
CREATE UNLOGGED TABLE parts AS
    SELECT id, md5(id::text) AS name, id % 1000 / 10.0 AS price, date '2027-01-01' + id % 365 AS due
    FROM generate_series(1, {rows}) AS id;
ALTER TABLE parts ADD PRIMARY KEY (id);
GRANT SELECT ON parts TO quoter;
VACUUM ANALYZE parts;
"""
_PLAIN_READER: Final = """
import sys
from postgres_reader import measure
for line in sys.stdin:
    print(measure(line), flush=True)
"""

Reader = Callable[[str], float]  # takes a request for `agents/postgres_reader.py`


@dataclass(frozen=True, slots=True)
class _PostgresCosts:
    query: Sample  # the added milliseconds
    copy: Sample
    memory: Sample


@contextmanager
def _readers(rows: int) -> Iterator[tuple[Reader, Reader, NodeProcess]]:
    """Yield the reader in a jail, the one outside, and the node."""
    postgres = import_module("tests.postgres")  # The tests are available only in a source checkout.
    with temporary_directory() as folder, postgres.running_postgres() as server:
        server.sql(_TABLE.format(rows=rows))
        source = shutil.copy(AGENTS / "postgres_reader.py", folder)
        (folder / "requirements.txt").write_text("\n".join(contest.REQUIREMENTS["psycopg"]))
        node = NodeProcess.create("node", folder / "node", "")
        run_command(node, "agents", "add", str(source), "--name", "agent", "--tier", "2")
        grant = ("postgres:parts", "--url", server.url(), "--url-env", "DATABASE_URL")
        run_command(node, "agents", "allow", "agent", *grant, typed=postgres.PASSWORD)
        variables = os.environ | {
            "DATABASE_URL": server.url(),
            "PGPASSWORD": postgres.PASSWORD,
            "PYTHONPATH": str(folder),
        }
        command = [contest.environment("psycopg"), "-c", _PLAIN_READER]
        pipe = subprocess.PIPE
        with (
            Testnet([node]).running(),
            subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, text=True) as plain,
        ):

            def outside(request: str) -> float:
                assert plain.stdout is not None, "the stream was opened as a pipe"
                print(request, file=plain.stdin, flush=True)
                return float(plain.stdout.readline())

            yield lambda request: float(node.client.ask("self/agent", request)), outside, node


def _in_turns(jailed: Reader, outside: Reader, request: str) -> Sample:
    pairs = [(jailed(request), outside(request)) for _ in range(TURNS)]
    return Sample(*map(statistics.median, zip(*pairs, strict=True)))


def _measure(rows: int) -> _PostgresCosts:
    with _readers(rows) as (jailed, outside, node):
        query = _in_turns(jailed, outside, f"query {min(rows, QUERIES)}")
        copy = _in_turns(jailed, outside, "copy 1")
        before_mib = peak_mib(pid_of(node))
        jailed("copy 10")
        memory = Sample(peak_mib(pid_of(node)), before_mib)
    return _PostgresCosts(Sample(query.value - query.yardstick), copy, memory)


def promises(scale: float, rounds: int) -> tuple[Promise, ...]:
    """Return these benchmarks. They share `rounds` runs, and each reports its median."""

    @functools.cache
    def runs() -> list[_PostgresCosts]:
        return [_measure(round(ROWS * scale)) for _ in range(rounds)]

    def median(cost: str) -> Callable[[], Sample]:
        def measure() -> Sample:
            samples: list[Sample] = [getattr(costs, cost) for costs in runs()]
            return sorted(samples, key=lambda sample: sample.ratio)[rounds // 2]

        return measure

    return (
        Promise("postgres_query_added", "ms", 1, 0.3, median("query")),
        Promise("postgres_copy_vs_python", "s", 2, 1.2, median("copy")),
        Promise("postgres_copy_memory", "MiB", 1.2, 1, median("memory")),
    )
