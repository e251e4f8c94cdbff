"""Steps wait for PostgreSQL, and repeatable ones survive a cut connection and a kill."""

import shutil
import time

import pytest

from akshi_mesh.client import NotCompleted, OutcomeUnknown, Rejected
from tests.postgres import needs_postgres
from tests.promises.world import WAIT_S, wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.shop import TEA, insert, running_shop

pytestmark = [pytest.mark.slow("services"), needs_jail, needs_postgres]


@pytest.fixture(scope="module")
def shop():
    with running_shop(clerk="") as shop:
        yield shop


def send(shop, code):
    return shop.node.process.client.send("self/clerk", code)


def failure(task):
    with pytest.raises(NotCompleted) as failed:
        task.result(wait_s=WAIT_S)
    return failed.value


def keyed_insert(item):
    known = f"SELECT FROM orders WHERE item = '{item}'"
    return repr(f"INSERT INTO orders (item) SELECT '{item}' WHERE NOT EXISTS ({known})")


def wait_steps_ended(shop, task, count):
    def ends():
        records = shop.node.must("audit", "tail", "-n", "100", "--json").objects
        return [(line["task_id"], line["function"]) for line in records].count(
            (task.id, "step.end")
        )

    wait_until(lambda: ends() >= count, f"the end of {count} steps")


def kill_node(shop):
    shop.node.process.kill()
    shop.node.start(listen=shop.node.address)


@pytest.mark.job("stories")
def test_order_waits_for_the_server_and_is_booked_once(shop):
    shop.server.stop()
    try:
        task = send(shop, f"in_step({f'once({insert("waited")})'!r})")
        wait_steps_ended(shop, task, 1)
    finally:
        shop.server.start()
    task.result(wait_s=WAIT_S)
    assert shop.orders("waited") == 1


def test_step_is_repeated_if_its_pool_has_kept_a_closed_connection(shop):
    shop.own(f"in_step({f'pool().sql({TEA})'!r})")
    shop.server.restart()
    code = f"kept.pop('stock', None).sql({TEA}) if kept else once({TEA})"
    assert send(shop, f"in_step({code!r})").result(wait_s=WAIT_S) == "7"


def test_step_that_has_sent_sql_is_not_repeated_after_a_refused_connection(shop):
    code = f"[once({insert('half')}), {shop.site.waiting('half')}, once({TEA})]"
    task = send(shop, f"in_step({code!r})")
    shop.site.wait_reached("half")
    shop.server.stop()
    try:
        shop.site.open("half")
        assert "not undone: run" in failure(task).task["why"]
    finally:
        shop.server.start()
    assert shop.orders("half") == 1


def test_pipeline_that_is_cut_after_its_first_answer_is_unknown(shop):
    both = f"c.start({insert('piped')}).start({insert('second', 'wait')})"
    task = send(shop, f"in_step({f'[c := Client(), {both}.rows(), c.socket.shutdown(2)][1]'!r})")
    assert type(failure(task)) is OutcomeUnknown
    assert shop.orders("piped") == 1


def test_repeatable_step_survives_a_kill_after_its_sql_and_leaves_no_doubt(shop):
    code = f"[once({keyed_insert('killed')}), {shop.site.waiting('killed')}]"
    task = send(shop, f"in_repeatable_step({code!r}), reject('booked')")
    shop.site.wait_reached("killed")
    kill_node(shop)
    shop.site.open("killed")
    assert type(failure(task)) is Rejected
    assert shop.orders("killed") == 1


@pytest.mark.parametrize("call", ["once(", "tried(once, "])
def test_repeatable_step_whose_connection_is_cut_gets_another_try(shop, call):
    item = f"cut-{call[:4]}"
    statement = f"{keyed_insert(item)} if kept.pop('tried', 0) else {insert(item, 'wait')}"
    code = f"{call}[s := ({statement}), 'sleep' in s and kept.update(tried=1)][0])"
    task = send(shop, f"in_repeatable_step({code!r}), in_step({f'once({TEA})'!r}), reject('no')")
    shop.server.sql(f"SELECT pg_terminate_backend({shop.wait_running(item)})")
    assert type(failure(task)) is Rejected
    assert shop.orders(item) == 1


def test_repeatable_sql_is_unknown_if_the_node_was_off_for_too_long(shop):
    code = f"[once({insert('late')}), {shop.site.waiting('late')}]"
    task = send(shop, f"in_repeatable_step({code!r}, within=2)")
    shop.site.wait_reached("late")
    shop.node.process.kill()
    time.sleep(2)
    shop.node.start(listen=shop.node.address)
    shop.site.open("late")
    assert type(failure(task)) is OutcomeUnknown
    assert shop.orders("late") == 1


def test_restored_node_asks_before_a_repeatable_step_and_accepts_a_denial(tmp_path, monkeypatch):
    (passphrase := tmp_path / "passphrase").write_text("correct horse")
    passphrase.chmod(0o600)
    with running_shop(clerk="") as shop:
        node = shop.node
        post = f"urllib.request.urlopen('{shop.site.url}/restored', data=b'').status"
        codes = {"postgres.use": f"once({insert('restored')})", "http-fetch.fetch": post}

        def with_passphrase(command, *options):
            with monkeypatch.context() as patch:
                patch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
                node.must(command, str(tmp_path / "backup"), *options)

        def answer(verb):
            wait_until(lambda: len(pending()) == len(codes), "a request of each task")
            requests = pending()
            for request in requests:
                node.must("approvals", verb, request["id"])
            return {request["function"] for request in requests}

        def pending():
            return node.must("approvals", "list", "--json").objects

        tasks = [
            send(shop, f"decide('go'), in_repeatable_step({code!r})") for code in codes.values()
        ]
        wait_until(lambda: len(pending()) == len(codes), "the decisions")
        with_passphrase("backup")
        node.process.kill()
        shutil.rmtree(node.home)
        with_passphrase("restore", "--keep-access")
        node.start(listen=node.address)
        node.must("task", "resume", "--all")
        answer("approve")
        assert answer("deny") == set(codes)
        for task in tasks:
            assert type(failure(node.process.client.task(task.id))) is OutcomeUnknown
        assert (shop.orders("restored"), shop.site.posts, pending()) == (0, [], [])
