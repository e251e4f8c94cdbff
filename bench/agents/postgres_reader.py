"""Time queries with psycopg."""

import functools
import os
import statistics
import time

import psycopg


@functools.cache
def connection() -> psycopg.Connection:
    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)


def query_ms(count: int) -> float:
    """Return the median time of a query by primary key."""
    times_s = []
    for key in range(1, count + 1):
        began_s = time.perf_counter()
        row = connection().execute("SELECT id, name FROM parts WHERE id = %s", (key,)).fetchone()
        times_s.append(time.perf_counter() - began_s)
        assert row[0] == key
    return 1_000 * statistics.median(times_s)


def copy_s(tables: int) -> float:
    """Return the time to copy the table's rows `tables` times, in one statement."""
    rows = " UNION ALL ".join(["SELECT * FROM parts"] * tables)
    (expected,) = connection().execute("SELECT max(id) FROM parts").fetchone()
    began_s = time.perf_counter()
    with connection().cursor().copy(f"COPY ({rows}) TO STDOUT") as copy:
        received = sum(1 for _ in copy)
    elapsed_s = time.perf_counter() - began_s
    assert received == tables * expected
    return elapsed_s


def measure(request: str) -> str:
    what, count = request.split()
    return str({"query": query_ms, "copy": copy_s}[what](int(count)))


def answer(task) -> str:
    return measure(task.text)
