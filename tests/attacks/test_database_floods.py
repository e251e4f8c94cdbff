"""A guest with the database capability tries to exhaust time, memory and disk."""

import json
import resource
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import trio

from sandbox.errors import ActFailed, FaultCode
from tests.attacks.sql_guest import COUNT, TASK, Guest
from tests.sandbox.database_home import DatabaseHome, database_home

pytestmark = pytest.mark.slow("processes")

OTHER = b"o" * 32


@pytest.fixture
def guest(tmp_path: Path) -> Iterator[Guest]:
    made = Guest(tmp_path / "ann.db")
    made.does("CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
    yield made
    made.sql.close()


@pytest.fixture
async def home(tmp_path: Path) -> AsyncIterator[DatabaseHome]:
    async with database_home(tmp_path / "agents", cpu_s=0.2) as home:
        yield home


@pytest.mark.parametrize(
    "sql",
    [
        COUNT + "SELECT count(*) FROM n",
        COUNT + "SELECT i FROM n WHERE i < 0",
        "SELECT count(*) FROM json_each(?1) a, json_each(?1) b, json_each(?1) c, json_each(?1) d",
    ],
)
async def test_endless_query_is_stopped(home: DatabaseHome, sql: str) -> None:
    values = [json.dumps(list(range(1_000)))] if "?1" in sql else []
    with pytest.raises(ActFailed, match="takes too long") as refused:
        await home.query(TASK, sql, *values)
    assert refused.value.code is FaultCode.BUDGET_EXCEEDED
    assert await home.query(TASK, "SELECT 1") == [[1]], "the task goes on"


@pytest.mark.parametrize(
    "sql",
    [
        COUNT + "SELECT * FROM n ORDER BY i || printf('%.120000c', 'x')",
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n) SELECT count(*) FROM n",
        COUNT + "SELECT json_group_array(printf('%.120000c', 'x')) FROM n",
        COUNT + "SELECT group_concat(zeroblob(120000)) FROM n",
        COUNT + "SELECT count(DISTINCT hex(i) || printf('%.120000c', 'x')) FROM n",
        # One call produces one value, so the progress handler never runs.
        "SELECT length(json_pretty('[' || replace(hex(zeroblob(30000)), '0', '1,') || '1]',"
        " printf('%.120000c', ' ')))",
    ],
)
async def test_memory_bomb_fails_without_growing_the_node(home: DatabaseHome, sql: str) -> None:
    """The statement fails or its process dies. The node's memory is unaffected."""
    before = _peak_bytes()
    with pytest.raises(ActFailed):
        await home.query(TASK, sql)
    assert _peak_bytes() - before < 8 << 20
    assert await home.query(OTHER, "SELECT 1") == [[1]]


async def test_exhausted_heap_fails_only_its_statement(home: DatabaseHome) -> None:
    """The hard heap limit applies within a step, so the agent's other tasks are unaffected."""
    home.limits["cpu_s"] = 60.0
    await home.restart_node()
    await home.execute(TASK, "CREATE TABLE t (a)")
    with pytest.raises(ActFailed, match="too much memory") as refused:
        await home.query(OTHER, COUNT + "SELECT count(DISTINCT i || hex(zeroblob(60000))) FROM n")
    assert refused.value.code is FaultCode.BUDGET_EXCEEDED
    await home.end(TASK)
    assert await home.query(OTHER, "SELECT * FROM t") == []


def _peak_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1_024


@pytest.mark.parametrize(
    "expression",
    [
        "instr(printf('%.125000c', 'a'), printf('%.62000c', 'a') || 'b')",
        "replace(printf('%.125000c', 'a'), printf('%.62000c', 'a') || 'b', 'c')",
        "printf('%.125000c', 'a') LIKE '%a%a%a%a%a%a%a%a%a%a%a%a%a%a%a%a%ab'",
        "printf('%.125000c', 'a') GLOB '*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*ab'",
        "printf('%.125000c', 'a') GLOB '*[^b][^b][^b][^b][^b][^b][^b][^b][^b][^b]c'",
        "trim(printf('%.125000c', 'a'), replace(hex(zeroblob(2500)), '00', 'bcdefghi') || 'a')",
        "unhex(printf('%.125000c', 'z'), printf('%.60000c', 'y') || 'z')",
        "json_patch('{\"a\":1}', '{\"b\":1}')",
    ],
)
def test_single_expensive_step_has_bounded_cpu_time(guest: Guest, expression: str) -> None:
    """The progress handler does not run within a step. The value length limit bounds it instead."""
    began = time.process_time()
    guest.fails(f"SELECT length({expression})")
    assert time.process_time() - began < 0.5  # measured: 0.05 s


def test_trim_works_as_in_sqlite(guest: Guest) -> None:
    rows = guest.asks("SELECT trim('  a '), trim('xxaxx', 'x'), ltrim('xa', 'x'), rtrim('ax', 'x'),"
                      " trim(NULL, 'x'), trim('a', '')")  # fmt: skip
    assert rows == [["a", "a", "a", "a", None, "a"]]


def test_a_statement_takes_999_parameters(guest: Guest) -> None:
    assert guest.asks(f"SELECT 998 IN ({','.join('?' * 999)})", *range(999)) == [[1]]


def test_a_large_value_is_refused_with_its_limit(guest: Guest) -> None:
    with pytest.raises(ActFailed, match="fixed limit of 128 KiB"):
        guest.asks("SELECT length(?)", "x" * 200_000)


def test_oversized_statements_and_results_are_refused(guest: Guest) -> None:
    for sql in (
        "SELECT zeroblob(300000)",
        "SELECT printf('%.300000c', 'a')",
        "SELECT " + "+".join(["1"] * 500),
        "SELECT " + ", ".join(["1"] * 101),
        " UNION ALL ".join(["SELECT 1"] * 60),
        "SELECT ?1001",
        "CREATE TABLE w (" + ", ".join(f"c{n}" for n in range(101)) + ")",
    ):
        with pytest.raises(ActFailed) as refused:
            guest.does(sql)
        assert refused.value.code is FaultCode.INVALID, sql
    with pytest.raises(ActFailed, match="over 1 MiB"):
        guest.asks(COUNT + "SELECT printf('%.1000c', 'a') FROM n")


def test_recursive_trigger_is_bounded(guest: Guest) -> None:
    guest.does("CREATE TRIGGER r AFTER INSERT ON t BEGIN INSERT INTO t VALUES (new.a + 1, 1); END")
    guest.does("INSERT INTO t VALUES (1, 1)")
    assert guest.asks("SELECT count(*) FROM t")[0][0] <= 10


@pytest.mark.parametrize("rows", [1, 100])
def test_database_cannot_grow_beyond_its_limit(tmp_path: Path, rows: int) -> None:
    guest = Guest(tmp_path / "a.db", file_bytes=1 << 20)
    guest.does("CREATE TABLE t (a)")
    sql = COUNT + f"INSERT INTO t SELECT zeroblob(100000) FROM n LIMIT {rows}"
    for _ in range(10 // rows):
        guest.does(sql)
    with pytest.raises(ActFailed, match="may hold 1 MiB") as refused:
        guest.does(sql)
    assert refused.value.code is FaultCode.BUDGET_EXCEEDED
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) < 3 << 20
    guest.sql.close()


def test_repeated_updates_do_not_grow_wal_without_bound(tmp_path: Path) -> None:
    """Rewriting the same pages in one transaction does not grow the write-ahead log."""
    guest = Guest(tmp_path / "a.db", file_bytes=16 << 20)
    guest.does("CREATE TABLE t (a, b)")
    guest.does(COUNT + "INSERT INTO t SELECT i, zeroblob(100000) FROM n LIMIT 100")
    for number in range(20):
        guest.does("UPDATE t SET a = ?", number)
        guest.does("UPDATE t SET b = zeroblob(99999 - ?)", number)
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) < 48 << 20
    guest.sql.close()


async def test_database_of_another_agent_is_out_of_reach(home: DatabaseHome) -> None:
    """Each agent has its own file, and no statement can name a file."""
    await home.execute(TASK, "CREATE TABLE secrets (a)", agent="bob")
    await home.end(TASK)
    for sql in (
        "SELECT * FROM secrets",
        "SELECT * FROM bob.secrets",
        f'SELECT * FROM "{home.directory}/bob.db".secrets',
        f"ATTACH '{home.directory}/bob.db' AS bob",
    ):
        with pytest.raises(ActFailed):
            await home.query(OTHER, sql)


async def test_symlinked_database_file_is_refused(home: DatabaseHome) -> None:
    home.directory.mkdir()
    elsewhere = home.directory.parent / "node.db"
    (home.directory / "ann.db").symlink_to(elsewhere)
    with pytest.raises(ActFailed):
        await home.query(TASK, "SELECT 1")
    assert not elsewhere.exists()


async def test_memory_bombs_of_other_agents_do_not_affect_honest_agent(home: DatabaseHome) -> None:
    """A bomb uses only the time and memory of its own agent's process."""
    bomb = COUNT + "SELECT json_group_array(printf('%.120000c', 'x')) FROM n"

    async def throw_bombs(agent: str) -> None:
        while True:
            with pytest.raises(ActFailed):
                await home.query(agent.encode() * 32, bomb, agent=agent)

    async with trio.open_nursery() as nursery:
        for agent in "wxyz":
            nursery.start_soon(throw_bombs, agent)
        await home.execute(TASK, "CREATE TABLE t (a)")
        for number in range(50):
            await home.execute(TASK, "INSERT INTO t VALUES (?)", number)
        await home.end(TASK)
        assert await home.query(OTHER, "SELECT count(*) FROM t") == [[50]]
        nursery.cancel_scope.cancel()
