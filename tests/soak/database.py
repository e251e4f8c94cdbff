"""Run a real PostgreSQL, into which each run of the cashier's tasks inserts a row.

Like the witness's POSTs, these rows are outside the nodes, so no restore can undo them.
"""

import subprocess
import sys

from bench.peers.contest import REQUIREMENTS
from tests.build_cache import cached
from tests.postgres import PostgresServer
from tests.soak import sales
from tests.soak.record import Record

DRIVER = REQUIREMENTS["psycopg"]
PERMISSION = "postgres:shop"
# The pause lets a kill hit a task whose row is already committed.
CASHIER_CODE = """
import os

import psycopg

def answer(task):
    echo = task.text[:{chars}]
    row = [task.text.partition(" ")[0], "{node}"]
    try:
        with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
            connection.execute("INSERT INTO runs (key, node) VALUES (%s, %s)", row)
            connection.execute("SELECT pg_sleep(random())")
    except psycopg.OperationalError:
        return "unknown " + echo
    return "posted " + echo
"""
_RUNS = """
CREATE TABLE runs (
    key text, node text, at_ms bigint DEFAULT 1000 * extract(epoch FROM clock_timestamp())
);
GRANT INSERT ON runs TO clerk;
"""


def driver_wheels():
    """Return a folder with psycopg, which is downloaded from the package index once."""

    def download(folder):
        command = [sys.executable, "-m", "pip", "download", "-q", "--only-binary=:all:"]
        subprocess.run([*command, "--dest", folder, *DRIVER], check=True)

    return cached("soak-wheels", (sys.version, *DRIVER), download)


def create_tables(server: PostgresServer) -> None:
    server.sql(_RUNS + sales.TABLE)


def record_rows(server: PostgresServer, record: Record) -> None:
    """Add each row to the record's runs, so that the checks for lost and repeated runs apply."""
    for row in server.sql("SELECT key, node, at_ms FROM runs ORDER BY at_ms").splitlines():
        key, node, at_ms = row.split("|")
        record.runs[key].append((node, int(at_ms)))
