"""What an agent's database connections do when something is killed, restarted or revoked."""

import os
import signal
from contextlib import suppress

import pytest

from sandbox.agents.postgres_logins import CONNECTIONS_MAX
from tests.postgres import needs_postgres
from tests.promises.world import WAIT_S, proc_status, wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.shop import CAP, PID, TEA, ended, insert, jailed_under, running_shop

pytestmark = [pytest.mark.slow("services"), needs_jail, needs_postgres]

NEW_PASSWORD = "Jm3-lantern-Qp88-meadow-Tz5"
SECRET = "postgres.clerk.stock"
UNKNOWN = "outcome of its statements is unknown"


@pytest.fixture
def shop():
    with running_shop(clerk="") as shop:
        yield shop


@pytest.fixture(scope="module")
def shared():
    with running_shop(clerk="", program="", overlapping="") as shop:
        yield shop


def send(shop, code, agent="clerk"):
    return shop.node.process.client.send(f"self/{agent}", code)


def kill_node(shop):
    shop.node.process.kill()
    shop.node.start(listen=shop.node.address)


def kill_agent(shop):
    for pid in jailed_under(shop.node.pid):
        with suppress(ProcessLookupError):  # it has ended with its parent
            os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize("kill", [kill_node, kill_agent])
@pytest.mark.parametrize("agent", ["clerk", "program"])
@pytest.mark.parametrize("step", range(6))
def test_kill_at_each_step_repeats_no_insert(shared, kill, agent, step):
    item = f"{kill.__name__}-{agent}-{step}"
    statements = ("'BEGIN'", insert(item), "'COMMIT'")
    steps = ["(client := Client())", *(f"client.sql({sql})" for sql in statements), "client.quit()"]
    steps.insert(step, shared.site.waiting(item))
    task = send(shared, ", ".join(steps), agent)
    shared.site.wait_reached(item)
    kill(shared)
    shared.site.open(item)
    if step <= 1:  # it has sent no statement, so it simply runs again
        task.result(wait_s=WAIT_S)
    else:
        assert UNKNOWN in ended(task)["why"]
    assert shared.orders(item) == (step in (0, 1, 4, 5))


def test_killed_agent_has_its_running_insert_cancelled(shared):
    task = send(shared, f"once({insert('running', 'wait')})")
    pid = shared.wait_running("running")
    kill_agent(shared)
    assert UNKNOWN in ended(task)["why"]
    shared.wait_closed(pid)
    assert shared.orders("running") == 0
    assert [record["event"] for record in shared.records(task.id)][:2] == ["allowed", "unknown"]


def test_with_retry_the_statements_run_again_and_other_calls_replay(shop):
    shop.allow("clerk", "--url-env", "DATABASE_URL", "--retry")
    first = shop.site.waiting("first")
    task = send(shop, f"{first}, once({insert('again')}), {shop.site.waiting('second')}")
    shop.site.wait_reached("first")
    shop.site.open("first")
    shop.site.wait_reached("second")
    del shop.site.gates["first"]  # a repeated request would wait forever
    kill_node(shop)
    assert task.result(wait_s=WAIT_S).startswith("('salary', ''")
    assert shop.orders("again") == 2


def test_orderly_restart_lets_a_task_finish_its_statement(shop):
    shop.server.sql(
        "CREATE FUNCTION wait_for_order() RETURNS int AS $$ BEGIN WHILE NOT EXISTS"
        " (SELECT 1 FROM orders) LOOP PERFORM pg_sleep(0.01); END LOOP; RETURN 1; END $$"
        " LANGUAGE plpgsql"
    )
    task = send(shop, "once('SELECT wait_for_order()')")
    shop.wait_running("wait_for_order")
    shop.node.process.terminate()
    wait_until(lambda: "uses a database" in "".join(shop.node.process.stderr_lines), "drain")
    shop.server.sql("INSERT INTO orders (item) VALUES ('go')")
    wait_until(lambda: shop.node.process.has_ended, "exit")  # a second signal would end the drain
    shop.node.start(listen=shop.node.address)
    assert task.result(wait_s=WAIT_S) == "1"


def test_restarted_database_gives_a_clear_error_and_then_works(shop):
    assert shop.own(f"pool().sql({TEA})") == "7"
    shop.server.stop()
    assert "57P01" in shop.own("tried(pool().rows)")
    assert "could not connect to the database server" in shop.own(f"tried(once, {TEA})")
    assert f"PostgreSQL runs at 127.0.0.1:{shop.server.port}" in shop.status()
    shop.server.start()
    assert shop.own(f"once({TEA})") == "7"
    assert "PostgreSQL runs at" not in shop.status()


def test_rotated_password_closes_connections_and_is_used_by_the_next(shop):
    pid = shop.own(PID)
    shop.server.sql(f"ALTER ROLE clerk PASSWORD '{NEW_PASSWORD}'")
    assert "password" in shop.own(f"tried(once, {TEA})")
    assert "akshi-node" in shop.status().partition(CAP)[2]
    assert shop.node.type("secrets", "rotate", SECRET, stdin=NEW_PASSWORD.encode()).code == 0
    shop.wait_closed(pid)
    assert shop.own(f"pool().sql({TEA})") == "7"  # it has not inherited the closed connection


def test_revoked_password_closes_connections_until_it_is_restored(shop):
    task = send(shop, f"tried(once, {insert('revoked', 'wait')}), tried(once, {TEA})")
    pid = shop.wait_running("revoked")
    shop.node.must("secrets", "revoke", SECRET)
    assert task.result(wait_s=WAIT_S).count("is revoked") == 2
    shop.wait_closed(pid)
    shop.node.must("secrets", "restore", SECRET)
    assert shop.own(f"pool().sql({TEA})") == "7"
    assert shop.orders("revoked") == 0


@pytest.mark.parametrize(
    ("command", "why"),
    [(("deny", "clerk", CAP), f"may no longer use {CAP}"), (("stop", "clerk"), UNKNOWN)],
)
def test_removed_grant_or_stop_ends_a_running_statement(shop, command, why):
    task = send(shop, f"once({insert('ended', 'wait')})")
    pid = shop.wait_running("ended")
    shop.node.must("agents", *command)
    shop.wait_closed(pid)
    shop.node.must("agents", "start", "clerk")
    assert why in ended(task)["why"]
    assert shop.orders("ended") == 0


def test_bytes_wait_between_tasks(shared):
    pid = shared.own(f"after_task(lambda: pool().start({insert('between')})) or {PID}")
    wait_until(lambda: "after the task" in shared.log("clerk"), "late statement")
    assert shared.own(f"once({TEA})", "program") == "7"  # the node has had time to relay it
    assert shared.orders("between") == 0
    assert shared.own(f"pool().rows() + {PID}") == pid
    assert shared.orders("between") == 1


def test_cancel_request_works_only_for_the_process_s_own_connection(shared):
    sleep = repr("SELECT 'cancelled' FROM pg_sleep(600)")
    key = shared.own("pool().key.hex()")
    wait = shared.site.waiting("sleeping")
    task = send(shared, f"pool().start({sleep}), {wait}, cancel(pool().key), tried(pool().rows)")
    pid = shared.wait_running("cancelled")
    assert shared.own(f"repr(cancel(bytes.fromhex({key!r})))", "program") == "''"
    assert shared.has_backend(f"pid = {pid} AND wait_event = 'PgSleep'")
    shared.site.wait_reached("sleeping")
    shared.site.open("sleeping")
    assert "57014" in task.result(wait_s=WAIT_S)


def test_driver_that_breaks_its_tls_handshake_only_loses_its_connection(shared):
    ask = "(s := socket.create_connection((HOST, 5432))).sendall(struct.pack('!II', 8, 80877103))"
    code = f"{ask}, s.recv(1), s.sendall(b'no handshake'), s.makefile('rb').read(), once({TEA})"
    _, accepted, _, _, tea = eval(shared.own(f"(lambda: ({code}))()"))
    assert (accepted, tea) == (b"S", "7")


def test_number_of_connections_is_limited(shop):
    opened = f"kept.update((n, Client()) for n in range({CONNECTIONS_MAX}))"
    assert "53300" in shop.own(f"{opened} or tried(Client)")
    pid = shop.own("kept[0].sql('SELECT pg_backend_pid()'), kept[0].quit()")
    shop.wait_closed(eval(pid)[0])
    assert shop.own(f"once({TEA})") == "7"


def test_agent_that_does_not_read_stalls_the_server_and_not_the_node(shop):
    assert shop.own(f"pool().sql({TEA})") == "7"
    before_kb = int(proc_status(shop.node.pid)["VmRSS"].split()[0])
    gigabytes = repr("SELECT repeat('x', 1000000), generate_series(1, 4000)")
    send(shop, f"pool().start({gigabytes}), {shop.site.waiting('stalled')}")
    wait_until(lambda: shop.has_backend("wait_event = 'ClientWrite'"), "backpressure")
    assert shop.node.type("status").out
    assert int(proc_status(shop.node.pid)["VmRSS"].split()[0]) - before_kb < 50_000


def test_each_task_of_a_process_is_admitted_before_another_s_bytes_pass(shared):
    waiting = send(shared, shared.site.waiting("idle"), "overlapping")
    shared.site.wait_reached("idle")
    assert shared.own(f"once({TEA})", "overlapping") == "7"
    assert [record["event"] for record in shared.records(waiting.id)] == ["allowed"]
    shared.site.open("idle")
    waiting.result(wait_s=WAIT_S)


def test_second_database_needs_rules_for_each_other_s_rows():
    with running_shop(clerk="labels = {}") as shop:
        shop.allow("clerk", name="other", user="quoter")
        both = f"pool().sql({TEA}), tried(pool, 'other'), tried(pool().sql, {TEA})"
        _, other, again = eval(shop.own(both))
        assert "'use postgres:other to *'" in other
        assert again == "7"
        shop.node.must("agents", "labels", "clerk", "--allow", "use postgres:other to *")
        _, other, again = eval(shop.own(both))
        assert "Client object" in other
        assert "'use postgres:stock to *'" in again


def reload_while_waiting(shop, code):
    """Send a task that runs `code` once the gate `old` opens, and replace its agent's code."""
    task = send(shop, f"{shop.site.waiting('old')}, {code}")
    shop.site.wait_reached("old")
    with (shop.node.home.parent / "clerk.py").open("a") as source:
        source.write("# the reviewed version\n")
    shop.node.must("agents", "reload", "clerk", "--approve")
    return task


def test_task_on_earlier_code_keeps_the_database_that_this_code_had(shop):
    task = reload_while_waiting(shop, f"once({insert('old')})")
    shop.site.open("old")
    task.result(wait_s=WAIT_S)
    assert shop.orders("old") == 1


def test_task_on_earlier_code_does_not_follow_its_grant_to_another_role(shop):
    task = reload_while_waiting(shop, f"tried(once, {TEA})")
    shop.allow("clerk", "--url-env", "DATABASE_URL", user="quoter")
    shop.site.open("old")
    assert "earlier code" in task.result(wait_s=WAIT_S)
    assert shop.own(f"once({TEA})") == "7"


def test_restarted_task_on_earlier_code_gets_its_own_database_and_no_later_one(shop):
    task = reload_while_waiting(shop, f"tried(pool, 'other'), once({TEA})")
    shop.allow("clerk", name="other", user="quoter")
    kill_node(shop)
    shop.site.open("old")
    other, tea = eval(task.result(wait_s=WAIT_S))[1:]
    assert "no database at this address" in other
    assert tea == "7"


def test_consumer_does_not_repeat_an_interrupted_batch():
    schedule = 'schedule = { on_journal = "orders", entries = true }'
    with running_shop(clerk=schedule) as shop:
        shop.node.must("agents", "allow", "clerk", "journal:orders")
        code = f"once({insert('entry')}), {shop.site.waiting('consumed')}"
        shop.node.must("journal", "append", "orders", code)
        shop.site.wait_reached("consumed")
        kill_node(shop)
        shop.site.open("consumed")
        wait_until(lambda: "schedule run clerk" in shop.status(), "halted consumer")
        assert shop.orders("entry") == 1
