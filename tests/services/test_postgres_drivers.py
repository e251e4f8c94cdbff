"""The current PostgreSQL drivers give the same results in a jail as outside it."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from tests import installs
from tests.postgres import PASSWORD, needs_postgres, running_postgres
from tests.promises import world

pytestmark = [pytest.mark.slow("services"), needs_postgres]

AGENT = Path(__file__).with_name("postgres_agent.py")
REQUIREMENTS = (
    "psycopg[binary,pool]",
    "psycopg2-binary",
    "asyncpg",
    "sqlalchemy[asyncio]",
    "django",
    "pandas",
)
RUN_ALL = """
import json, runpy, sys
run = runpy.run_path(sys.argv[1])["run"]
print(json.dumps({name: run(name) for name in sys.argv[2:]}))
"""
CANCELLED = [["QueryCanceled", "57014"], 1]
ROLLED_BACK = [["UniqueViolation", "23505"], [["kept"]]]
RESULTS = {
    "psycopg3_transactions": ROLLED_BACK,
    "psycopg3_copy": True,
    "psycopg3_cancel": [CANCELLED, CANCELLED],
    "psycopg3_newest_protocol": CANCELLED,
    "psycopg3_pipeline": sum(range(5_000)),
    "psycopg3_values": True,
    "psycopg3_notification": ["tea", True],
    "psycopg3_settings": ["Asia/Tokyo", "a, public", "9min", "shop", "Asia/Tokyo"],
    "psycopg3_pool": 10,
    "psycopg2_transactions": ROLLED_BACK,
    "psycopg2_copy": True,
    "psycopg2_cancel": CANCELLED,
    "asyncpg_transactions": ["kept"],
    "asyncpg_copy": True,
    "asyncpg_cancel": [True, 1],
    "sqlalchemy_threads": 9_900,
    "sqlalchemy_asyncpg": 10,
    "pandas_read_sql": [{"tea": 7, "coffee": 3}] * 2,
    "django_orm": ["kept"],
}


@pytest.fixture(scope="module")
def server():
    with running_postgres() as running:
        yield running


@pytest.fixture(scope="module")
def jailed(server):
    """Return a function that runs one of the agent's functions as a task."""

    def run(name):
        task = node.ask("self/drivers", name)
        assert task["state"] == "TASK_STATE_COMPLETED", task["why"]
        return json.loads(task["text"])

    with world.directory() as folder:
        project = folder / "drivers"
        project.mkdir()
        shutil.copy(AGENT, project / "agent.py")
        (project / "requirements.txt").write_text("\n".join(REQUIREMENTS))
        node = world.node(folder, "node")
        with world.running(node):
            node.must("agents", "add", str(project), "--tier", "2", "--url-env", "DATABASE_URL")
            command = ("agents", "allow", "drivers", "postgres:stock", "--url", server.url("clerk"))
            allowed = node.type(*command, stdin=PASSWORD.encode())
            assert allowed.code == 0, allowed
            yield run


def test_drivers_give_these_results_outside_the_jail(server, tmp_path):
    python = installs.install(tmp_path / "venv", *REQUIREMENTS)
    environment = {"DATABASE_URL": server.url(f"clerk:{PASSWORD}", tls=False)}
    printed = subprocess.check_output(
        [python, "-I", "-c", RUN_ALL, AGENT, *RESULTS], env=environment
    )
    assert json.loads(printed) == RESULTS


@pytest.mark.parametrize("name", RESULTS)
def test_driver_gives_the_same_result_in_the_jail(jailed, name):
    assert jailed(name) == RESULTS[name]


def test_pool_keeps_its_connections_between_tasks(jailed):
    assert len({jailed("pooled_pid") for _ in range(6)}) <= 3


def test_pool_recovers_from_a_restart_of_the_server(jailed, server):
    before = jailed("pooled_pid")
    server.restart()
    assert jailed("pooled_pid") != before


def test_driver_that_requires_protocol_3_2_gets_it(jailed):
    assert jailed("protocol_version") == 30_002


def test_drivers_user_and_database_are_ignored(jailed):
    assert jailed("other_login") == ["clerk", "shop"]


def test_each_driver_shows_the_nodes_refusal(jailed):
    refusal = "akshi-node: the startup parameter 'role' is not allowed"
    assert [refusal in error for error in jailed("refusals")] == [True] * 3
