"""A shop's agents use a real PostgreSQL from their jails, and only as far as the owner allows."""

import os
import re
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from sandbox.audit import FOLD_MS
from tests.postgres import PASSWORD, needs_postgres
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.shop import AGENT, CAP, PID, TEA, ended, insert, jailed_under, running_shop

pytestmark = [pytest.mark.slow, needs_jail, needs_postgres]

EAGER = r"""
import os, socket, urllib.parse
url = urllib.parse.urlsplit(os.environ["DATABASE_URL"])
driver = socket.create_connection((url.hostname, url.port))
driver.sendall(b"\0\0\0\x10\0\3\0\0user\0a\0\0")
raise ConnectionError(driver.recv(1000))

def answer(task):
    return ""
"""


def memory_of(pid):
    parts = []
    with (
        suppress(FileNotFoundError, ProcessLookupError),
        Path(f"/proc/{pid}/mem").open("rb") as memory,
    ):
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            span, rights = line.split()[:2]
            start, end = (int(address, 16) for address in span.split("-"))
            with suppress(OSError):  # the region has just been unmapped
                parts += [os.pread(memory.fileno(), end - start, start)] if "w" in rights else []
    return b"".join(parts)


@pytest.fixture(scope="module")
def running():
    with running_shop(clerk="", program="", labeled="labels = {}") as shop:
        yield shop


@pytest.fixture
def shop(running):
    running.node.must("trust", "add", "peer", "--cap", CAP)
    return running


def test_database_agent_refuses_to_run_outside_its_jail():
    done = subprocess.run([sys.executable, AGENT], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (1, "this agent only runs in a jail\n")


@pytest.mark.parametrize("agent", ["clerk", "program"])
def test_each_task_on_a_pooled_connection_is_audited_without_its_statement(shop, agent):
    pid = shop.own(PID, agent)
    task = shop.peer.ask(f"shop/{agent}", f"pool().sql({TEA}), {PID}")
    assert task["text"] == str(("7", pid))
    allowed, done = shop.records(task["id"])
    assert (allowed["event"], allowed["detail"], done["event"]) == ("allowed", CAP, "done")
    statements = (TEA[1:-1], "SELECT pg_backend_pid()")
    assert int(done["facts"]["sent_bytes"]) == sum(len(text) + 6 for text in statements)
    assert int(done["facts"]["received_bytes"]) > 0
    assert "quantity" not in str((allowed, done))


def test_connection_during_the_import_fails_with_the_remedy(shop):
    assert "connect inside the task" in shop.own("at_import")


def test_trial_import_gets_a_placeholder_url_and_the_same_remedy(shop):
    source = shop.node.home.parent / "eager" / "agent.py"
    source.parent.mkdir()
    source.write_text(EAGER)
    added = shop.node.type("agents", "add", str(source), "--tier", "2", "--url-env", "DATABASE_URL")
    assert added.code != 0
    assert "connect inside the task" in added.err


def test_hostile_agent_finds_no_credential(shop):
    assert shop.own(f"pool().sql({TEA})") == "7"
    url = shop.own("os.environ['DATABASE_URL']")
    assert url == "postgresql://agent@stock.postgres.akshi.internal:5432/stock"
    # In hexadecimal, because the node would redact the password from an answer.
    seen = shop.own(
        "repr((os.environ, Client().seen, tried(once, 'SELECT rolpassword FROM pg_authid'),"
        " tried(Client, replication='true'), pool().sql('SHOW ALL'))).encode().hex()"
    )
    seen = bytes.fromhex(seen).decode()
    assert "permission denied for table pg_authid" in seen
    assert PASSWORD not in seen
    assert "SCRAM-SHA-256$" not in seen
    # A jail has no /proc, so the test searches in the agent's place.
    memory = b"".join(map(memory_of, jailed_under(shop.node.pid)))
    assert shop.own("process").encode() in memory
    assert PASSWORD.encode() not in memory


def test_hostile_agent_reaches_no_other_user_database_or_port(shop):
    who = "once('SELECT current_user || current_database()', user='postgres', database='postgres')"
    assert shop.own(who) == "clerkshop"
    assert "permission denied" in shop.own("tried(once, 'SET ROLE quoter')")
    assert "role" in shop.own("tried(Client, options='-c role=quoter')").partition("Refused")[2]
    for host in ("payroll.postgres.akshi.internal", "127.0.0.1", "db.example"):
        assert "no database at this address" in shop.own(f"tried(Client, {host!r})")
    for host in ("127.0.0.1", "stock.postgres.akshi.internal"):
        told = shop.own(f"tried(Client, {host!r}, {shop.server.port})")
        assert told.startswith("ConnectionRefusedError")


@pytest.mark.parametrize("agent", ["clerk", "program"])
def test_sender_without_the_permission_gets_nothing_from_a_pooled_connection(shop, agent):
    pid = shop.own(PID, agent)
    assert shop.peer.ask(f"shop/{agent}", PID)["text"] == pid  # they share the process
    shop.node.must("trust", "remove", "peer", "--cap", CAP)
    time.sleep(FOLD_MS / 1000)  # or the audit log merges this refusal with another test's
    task = shop.peer.ask(f"shop/{agent}", f"pool().sql({insert('stolen')})")
    assert shop.has_backend(f"pid = {pid}")
    assert shop.orders("stolen") == 0
    assert [record["event"] for record in shop.records(task["id"])] == ["refused"]
    shop.node.must(*re.search(f"akshi-node (trust add .*? --cap {CAP})", task["why"])[1].split())
    assert shop.peer.ask(f"shop/{agent}", PID)["text"] == pid


def test_task_that_loses_the_permission_sends_no_further_byte(shop):
    code = f"{PID}, {shop.site.waiting('revoked')}, pool().sql({insert('late')})"
    task = shop.peer.process.client.send("shop/clerk", code)
    shop.site.wait_reached("revoked")
    shop.node.must("trust", "remove", "peer", "--cap", CAP)
    shop.site.open("revoked")
    assert f"may not use {CAP}" in ended(task)["why"]
    assert shop.orders("late") == 0


def test_only_the_local_owner_reads_an_error_message(shop):
    code = "throw(pool().sql('SELECT max(item) FROM stock') * 2)"
    assert "teatea" in shop.own(code)
    why = shop.peer.ask("shop/clerk", code)["why"]
    assert "KeyError" in why
    assert "teatea" not in why


def test_private_data_closes_the_connection_unless_a_rule_allows_it(shop):
    read = f"get('{shop.site.url}/payroll')"
    leak = insert("leak")
    code = f"{PID}, {read}, tried(pool().sql, {leak}), tried(once, {leak})"
    pid, private, on_old, on_new = eval(shop.own(code, "labeled"))
    assert private == "salary"
    rule = f"use {CAP} to *"
    assert rule in on_old
    assert rule in on_new
    shop.wait_closed(pid)
    assert shop.orders("leak") == 0
    # The next task has read nothing, and gets a process that has not either.
    assert shop.own(f"pool().sql({TEA})", "labeled") == "7"

    shop.node.must("agents", "labels", "labeled", "--allow", rule)
    shop.own(code, "labeled")
    assert shop.orders("leak") == 2


def test_cancelled_task_stops_its_statement_in_the_server(shop):
    task = shop.node.process.client.send("self/clerk", f"once({insert('slow', 'wait')})")
    pid = shop.wait_running("slow")
    shop.node.must("task", "cancel", task.id)
    assert ended(task)["state"] == "TASK_STATE_CANCELED"
    shop.wait_closed(pid)
    assert shop.orders("slow") == 0


def test_interrupted_task_fails_instead_of_repeating_its_insert(shop):
    code = f"once({insert('single')}), {shop.site.waiting('inserted')}"
    task = shop.node.process.client.send("self/clerk", code)
    shop.site.wait_reached("inserted")
    shop.node.process.kill()
    shop.node.start(listen=shop.node.address)
    shop.node.wait_linked(shop.peer)
    assert "outcome of its statements is unknown" in ended(task)["why"]
    assert shop.orders("single") == 1
