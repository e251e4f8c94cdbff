"""An order reads PostgreSQL, waits for a person, and writes one row, whatever happens meanwhile."""

import random
import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from akshi_mesh.cli.node_process import NodeProcess
from akshi_mesh.client import NotCompleted, OutcomeUnknown, Rejected
from akshi_mesh.features.approvals import operations as approvals
from tests.postgres import needs_postgres
from tests.promises.world import WAIT_S, wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.shop import TEA, insert, jailed_under, running_shop

pytestmark = [pytest.mark.slow("services"), needs_jail, needs_postgres]

# Where the node is killed, the rows of an approved order, and whether its caller must find out.
POINTS = {
    "before_read": (1, False),
    "logged_in": (1, False),
    "selected": (0, True),
    "after_read": (1, False),
    "waiting": (1, False),
    "approved": (1, False),
    "before_insert": (1, False),
    "inserted": (0, True),
    "committed": (1, True),
    "after_book": (1, False),
}


@pytest.fixture(scope="module")
def shop():
    with running_shop(clerk="", overlapping="") as shop:
        yield shop


def order(shop, item, point=""):
    """Return the code of an order, which stops at `point` until the gate `item` opens."""

    def at(name):
        return shop.site.waiting(item) if name == point else "0"

    read = f"[c := Client(), {at('logged_in')}, c.sql({TEA}), {at('selected')}, c.quit()][2]"
    book = (
        f"[{at('before_insert')}, c := Client(), c.sql('BEGIN'), c.sql({insert(item)}),"
        f" {at('inserted')}, c.sql('COMMIT'), {at('committed')}, c.quit()][-1]"
    )
    return (
        f"[{at('before_read')}, left := in_step({read!r}), {at('after_read')},"
        f" decide('{item} of ' + left), {at('approved')}, in_step({book!r}), {at('after_book')}][1]"
    )


def send(shop, code, agent="clerk"):
    return shop.peer.process.client.send(f"shop/{agent}", code)


def own(shop, code):
    """Send a task as the owner, who may read its error."""
    return shop.node.process.client.send("self/clerk", code)


def request_for(shop, item):
    found = []

    def is_listed():
        pending = shop.node.must("approvals", "list", "--json").objects
        found.extend(request["id"] for request in pending if f"{item} of" in request["request"])
        return found

    wait_until(is_listed, f"the decision on {item}")
    return found[0]


def answer(shop, item, verb="approve"):
    shop.node.must("approvals", verb, request_for(shop, item))


def wait_parked(shop, count, agent="clerk"):
    def parked():
        agents = shop.node.must("agents", "list", "--json").objects
        return next(info["tasks_parked"] for info in agents if info["name"] == agent)

    wait_until(lambda: parked() == count, f"{count} parked tasks")


def kill_node(shop):
    shop.node.process.kill()
    shop.node.start(listen=shop.node.address)


def install_next_release(folder):
    """Return the command of a copy of this code, with another path, version and SDK."""
    root = Path(__file__).parents[2]
    for package in ("akshi_mesh", "identity", "sandbox", "sync"):
        shutil.copytree(root / package, folder / package)
    with (folder / "sandbox/sdk/python/akshi/__init__.py").open("a") as sdk:
        sdk.write("\nRELEASE = 99\n")
    (metadata := folder / "akshi_mesh-99.0.0.dist-info").mkdir()
    (metadata / "METADATA").write_text("Name: akshi-mesh\nVersion: 99.0.0\n")
    run = "runpy.run_module('akshi_mesh', run_name='__main__')"
    return sys.executable, "-I", "-c", f"import runpy, sys; sys.path[:0] = [{str(folder)!r}]; {run}"


def failure(task):
    with pytest.raises(NotCompleted) as failed:
        task.result(wait_s=WAIT_S)
    return failed.value


@pytest.mark.parametrize("point", POINTS)
def test_approved_order_has_one_row_or_its_caller_is_told_to_find_out(shop, point):
    rows, is_unknown = POINTS[point]
    position = list(POINTS).index(point) - list(POINTS).index("waiting")
    task = send(shop, order(shop, point, point))
    if position > 0:
        answer(shop, point)
    if position == 0:
        request_for(shop, point)
    else:
        shop.site.wait_reached(point)
    kill_node(shop)
    if position != 0:
        shop.site.open(point)
    if position <= 0 and not is_unknown:
        answer(shop, point)
    if is_unknown:
        assert type(failure(task)) is OutcomeUnknown
    else:
        assert task.result(wait_s=WAIT_S) == "7"
    assert shop.orders(point) == rows


@pytest.mark.parametrize("point", ["before_read", "logged_in", "after_read", "waiting"])
def test_denied_order_has_no_row_and_is_rejected(shop, point):
    item = f"denied-{point}"
    task = send(shop, order(shop, item, point))
    if point == "waiting":
        request_for(shop, item)
        kill_node(shop)
    else:
        shop.site.wait_reached(item)
        kill_node(shop)
        shop.site.open(item)
    answer(shop, item, "deny")
    assert type(failure(task)) is Rejected
    assert shop.orders(item) == 0


@pytest.mark.job("stories")
def test_order_waits_without_a_process_through_a_reload_and_a_kill(shop):
    task = send(shop, order(shop, "updated"))
    request = request_for(shop, "updated")
    wait_parked(shop, 1)
    with (shop.node.home.parent / "clerk.py").open("a") as source:
        source.write("# the next version\n")
    shop.node.must("agents", "reload", "clerk", "--approve")
    shop.server.sql("UPDATE stock SET quantity = 6 WHERE item = 'tea'")
    try:
        kill_node(shop)
        shop.node.must("approvals", "approve", request)
        assert task.result(wait_s=WAIT_S) == "7"  # the read did not run again
    finally:
        shop.server.sql("UPDATE stock SET quantity = 7 WHERE item = 'tea'")
    assert shop.orders("updated") == 1


def test_orders_wait_through_an_update_of_the_agent_and_an_upgrade_of_the_node():
    with running_shop(clerk="") as shop:
        node = shop.node
        tasks = {item: send(shop, order(shop, item)) for item in ("kept", "denied")}
        tasks["writing"] = send(shop, order(shop, "writing", "committed"))
        requests = {item: request_for(shop, item) for item in tasks}
        wait_parked(shop, len(tasks))
        answer(shop, "writing")
        shop.site.wait_reached("writing")
        (node.home.parent / "clerk.py").write_text(
            "import akshi\ndef answer(task): return f'SDK {akshi.RELEASE}'\n"
        )
        node.must("agents", "reload", "clerk", "--approve")
        shop.server.sql("UPDATE stock SET quantity = 6")

        upgraded = NodeProcess("shop", node.process.home, node.process.config)
        upgraded.command = install_next_release(node.home.parent / "release")
        address = node.address
        node.process.stop()
        node.process = upgraded
        node.start(listen=address)
        assert upgraded.status["version"] == "99.0.0"
        assert shop.own("") == "SDK 99"

        shop.site.open("writing")
        node.must("approvals", "approve", requests["kept"])
        node.must("approvals", "deny", requests["denied"])
        assert tasks["kept"].result(wait_s=WAIT_S) == "7"  # the old code, and the old read
        assert type(failure(tasks["denied"])) is Rejected
        assert type(failure(tasks["writing"])) is OutcomeUnknown
        assert [shop.orders(item) for item in tasks] == [1, 0, 1]


@pytest.mark.job("stories")
def test_stored_hashes_of_a_waiting_order_never_change(shop):
    """Tier 2 replays with the new release's SDK, so other hashes would fail waiting orders."""
    given = (
        "{'price': __import__('decimal').Decimal('3.50'), 'items': ('thé', 1, 0.5, None),"
        " 'due': __import__('datetime').date(2030, 1, 2)}"
    )
    step = f"__import__('akshi').step(__import__('copy').copy, {given})"
    task = own(shop, f"{step}, {step}, __import__('akshi').approval('hashes of thé', data={given})")
    request_for(shop, "hashes")
    with closing(sqlite3.connect(f"file:{shop.node.home / 'node.db'}?mode=ro", uri=True)) as stored:
        query = "SELECT request_hash FROM task_calls WHERE task_id = ? ORDER BY number"
        hashes = [digest.hex() for (digest,) in stored.execute(query, [bytes.fromhex(task.id)])]
    answer(shop, "hashes", "deny")
    assert type(failure(task)) is Rejected
    assert hashes[::2] == [  # the others end a step, and are never matched
        "616b7368693a207374657020c1a84a786700d7db56f2db2b776c313c7d173e63",
        "616b7368693a2073746570203f12772b5c6c16e90bd298785e17425d96cc09b3",
        "d02944c8dec381d7fa21a4bc1baa267c6ea55a12fd96332b30f3fb2265a562c9",
    ]


@pytest.mark.timeout(1_800)
def test_300_orders_wait_without_a_process_and_are_answered_in_any_order():
    with running_shop(clerk="") as shop:
        tasks = {}
        for number in range(300):
            tasks[f"po{number}"] = send(shop, order(shop, f"po{number}"))
            if len(tasks) % 10 == 0:
                wait_parked(shop, len(tasks))
        wait_until(lambda: not jailed_under(shop.node.pid), "the end of all processes")
        client = shop.node.process.client
        pending = client.call(approvals.list_)
        items = random.Random(1).sample(list(tasks), len(tasks))
        denied = items[::10]
        for item in items:
            (request,) = (info for info in pending if info["summary"].endswith(f" {item} of 7"))
            decision = "deny" if item in denied else "approve"
            client.call(
                approvals.answer, [request["id"]], hashes=[request["hash"]], decision=decision
            )
            if item in denied:
                assert type(failure(tasks[item])) is Rejected
            else:
                assert tasks[item].result(wait_s=WAIT_S) == "7"
        rows = shop.server.sql("SELECT item FROM orders").split()
        assert rows == [item for item in items if item not in denied]


def test_orders_that_share_a_process_are_separated_parked_and_answered_in_any_order():
    with running_shop(overlapping="") as shop:
        items = [f"po{number}" for number in range(6)]
        # Each is admitted to the process while the earlier ones wait there.
        pause = "__import__('akshi').task.wait(2_000)"
        tasks = [send(shop, f"{pause} or {order(shop, item)}", "overlapping") for item in items]
        wait_parked(shop, len(items), "overlapping")
        wait_until(lambda: not jailed_under(shop.node.pid), "the end of all processes")
        for number in (4, 1, 5, 0, 3, 2):
            answer(shop, items[number], "deny" if number % 3 == 0 else "approve")
        for number, task in enumerate(tasks):
            if number % 3 == 0:
                assert type(failure(task)) is Rejected
            else:
                assert task.result(wait_s=WAIT_S) == "7"
        assert [shop.orders(item) for item in items] == [0, 1, 1, 0, 1, 1]


def request_for_sql(node, task_id):
    def listed():
        return [
            request["id"]
            for request in node.must("approvals", "list", "--json").objects
            if (request["task_id"], request["function"]) == (task_id, "postgres.use")
        ]

    wait_until(listed, f"the request for the SQL of {task_id}")
    return listed()[0]


def test_restored_node_books_no_order_twice(tmp_path, monkeypatch):
    """The backup does not know which orders were answered after it."""
    (passphrase := tmp_path / "passphrase").write_text("correct horse")
    passphrase.chmod(0o600)
    with running_shop(clerk="", repeater="") as shop:
        node = shop.node
        shop.allow("repeater", "--retry")

        def with_passphrase(command, *options):
            with monkeypatch.context() as patch:
                patch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
                node.must(command, str(tmp_path / "backup"), *options)

        items = "booked", "denied", "waiting", "dropped"
        tasks = {item: send(shop, order(shop, item)) for item in items}
        tasks["retried"] = send(shop, order(shop, "retried"), "repeater")
        for item in tasks:
            request_for(shop, item)
        with_passphrase("backup")
        answer(shop, "booked")
        answer(shop, "denied", "deny")
        assert tasks["booked"].result(wait_s=WAIT_S) == "7"
        assert type(failure(tasks["denied"])) is Rejected
        node.process.kill()
        shutil.rmtree(node.home)
        with_passphrase("restore", "--keep-access")
        node.start(listen=node.address)

        def statement_of(item):
            return request_for_sql(node, tasks[item].id)

        def outcome_here(item):
            def outcome():
                return node.type("task", "get", tasks[item].id, "--json").objects[0].get("outcome")

            wait_until(outcome, f"the end of {item}")
            return outcome()

        assert not node.must("approvals", "list", "--json").objects
        node.must("task", "cancel", tasks["dropped"].id)
        node.must("task", "resume", "--all")
        answer(shop, "retried")
        assert tasks["retried"].result(wait_s=WAIT_S) == "7"
        assert type(failure(tasks["dropped"])) is OutcomeUnknown
        answer(shop, "denied", "deny")
        assert outcome_here("denied") == "unknown"
        # A decision does not answer for the statements after it.
        answer(shop, "booked")
        shown = node.must("approvals", "show", statement_of("booked")).out
        assert "wants to send SQL to" in shown
        assert "restored from a backup" in shown
        assert node.type("approvals", "always", statement_of("booked"), "--yes").code
        node.must("approvals", "deny", statement_of("booked"))
        assert outcome_here("booked") == "unknown"
        assert tasks["booked"].result(wait_s=WAIT_S) == "7"  # its sender keeps the first answer
        answer(shop, "waiting")
        node.must("approvals", "approve", statement_of("waiting"))
        assert tasks["waiting"].result(wait_s=WAIT_S) == "7"
        fresh = send(shop, order(shop, "fresh"))
        answer(shop, "fresh")
        assert fresh.result(wait_s=WAIT_S) == "7"
        assert [shop.orders(item) for item in (*tasks, "fresh")] == [1, 0, 1, 0, 1, 1]


def test_step_that_ends_beside_an_open_one_leaves_the_mark(shop):
    slow = f"[once({insert('slow')}), {shop.site.waiting('slow')}]"
    task = own(shop, f"together({slow!r}, {f'once({TEA})'!r})")
    shop.site.wait_reached("slow")

    def has_ended_a_step():
        records = shop.node.must("audit", "tail", "-n", "50", "--json").objects
        return (task.id, "step.end") in {(line["task_id"], line["function"]) for line in records}

    wait_until(has_ended_a_step, "the end of the other step")
    kill_node(shop)
    shop.site.open("slow")
    assert type(failure(task)) is OutcomeUnknown
    assert shop.orders("slow") == 1


def test_sql_outside_a_step_is_refused_once_the_task_has_one(shop):
    code = f"in_step('1'), tried(once, {insert('outside')})"
    assert "move it into akshi.step" in own(shop, code).result(wait_s=WAIT_S)
    assert shop.orders("outside") == 0


def test_decision_is_refused_after_sql_outside_a_step(shop):
    assert "outside a step" in failure(own(shop, f"once({TEA}), decide('late')")).task["why"]


def test_transaction_that_a_step_leaves_open_is_rolled_back(shop):
    code = f"[pool().sql('BEGIN'), pool().sql({insert('open')})]"
    failed = failure(own(shop, f"in_step({code!r})"))
    assert type(failed) is NotCompleted
    assert "commit or roll back" in failed.task["why"]
    shop.own("pool().sql('COMMIT')")
    assert shop.orders("open") == 0


def test_step_whose_connection_is_cut_is_unknown_even_if_it_catches_the_error(shop):
    code = f"tried(once, {insert('cut', 'wait')})"
    task = own(shop, f"in_step({code!r})")
    shop.server.sql(f"SELECT pg_terminate_backend({shop.wait_running('cut')})")
    assert type(failure(task)) is OutcomeUnknown


def test_rejection_after_a_cancelled_step_that_sent_sql_is_unknown(shop):
    code = f"[once({insert('cancelled')}), __import__('akshi').task.wait(600_000)]"
    task = own(shop, f"together({code!r}, timeout=5), decide('cancelled of tea')")
    answer(shop, "cancelled", "deny")
    assert type(failure(task)) is OutcomeUnknown


def test_ordinary_failure_names_the_steps_that_ran(shop):
    code = f"once({insert('named')})"
    failed = failure(send(shop, f"in_step({code!r}), throw('salary')"))
    assert type(failed) is NotCompleted
    assert "not undone: run" in failed.task["why"]
    assert "salary" not in failed.task["why"]


def test_order_that_is_cancelled_after_a_finished_step_names_it_and_has_no_doubt(shop):
    task = own(shop, order(shop, "withdrawn"))
    request_for(shop, "withdrawn")
    shop.node.must("task", "cancel", task.id)
    cancelled = failure(task)
    assert type(cancelled) is NotCompleted
    assert cancelled.task["why"].endswith("; steps that ran: run")


def test_order_that_is_cancelled_deletes_its_row_in_a_step_of_its_cleanup(shop):
    book = f"once({insert('undone')})"
    unbook = """once("DELETE FROM orders WHERE item = 'undone'")"""
    code = f"in_step({book!r})\ntry: decide('undone of 1')\nfinally: in_step({unbook!r})"
    task = own(shop, f"exec({code!r})")
    request_for(shop, "undone")
    assert shop.orders("undone") == 1
    shop.node.must("task", "cancel", task.id)
    assert type(failure(task)) is NotCompleted
    assert shop.orders("undone") == 0


def test_order_that_is_cancelled_inside_its_second_step_is_in_doubt(shop):
    read = f"once({TEA})"
    book = f"once({insert('halfway', 'wait')})"
    task = own(shop, f"in_step({read!r}), in_step({book!r})")
    backend = shop.wait_running("halfway")
    shop.node.must("task", "cancel", task.id)
    assert type(failure(task)) is OutcomeUnknown
    shop.server.sql(f"SELECT pg_terminate_backend({backend})")


@pytest.mark.parametrize("ending", ["reject", "throw", "str"])
def test_replay_that_ends_before_a_finished_step_is_in_doubt(shop, ending):
    item = f"skipped-{ending}"
    book = f"[in_step({f'once({insert(item)})'!r}), {shop.site.waiting(item)}]"
    # Like a deadline that passes during the outage, this only holds in the first run.
    is_in_time = f"process == {shop.own('process')!r}"
    task = own(shop, f"in_step('1'), {book} if {is_in_time} else {ending}('too late')")
    shop.site.wait_reached(item)
    kill_node(shop)
    shop.site.open(item)
    assert type(failure(task)) is OutcomeUnknown
    assert shop.orders(item) == 1


def test_crash_of_the_agent_after_a_step_that_sent_sql_is_in_doubt(shop):
    code = f"once({insert('crashed')})"
    failed = failure(own(shop, f"in_step({code!r}), os._exit(1)"))
    assert type(failed) is OutcomeUnknown
    assert "exit code 1" in failed.task["why"]
    assert shop.orders("crashed") == 1


@pytest.mark.parametrize("item", ["before_steps", "left_open"])
def test_later_step_leaves_the_mark_of_sql_that_has_no_outcome(shop, item):
    code = f"once({insert(item)})"
    if item == "left_open":  # `together` catches the step's fault
        body = f"[{code}, pool().sql('BEGIN')]"
        code = f"together({body!r})"
    task = own(shop, f"{code}, in_step('1'), {shop.site.waiting(item)}")
    shop.site.wait_reached(item)
    kill_node(shop)
    shop.site.open(item)
    failed = failure(task)
    assert type(failed) is OutcomeUnknown
    assert failed.task["result"]["metadata"]["code"] == "interrupted"
    assert shop.orders(item) == 1


def test_interrupted_step_does_not_repeat_its_post(shop):
    code = f"get(urllib.request.Request('{shop.site.url}/wait/posted', method='POST'))"
    task = own(shop, f"in_step({code!r}), reject('no answer')")
    shop.site.wait_reached("posted")
    kill_node(shop)
    shop.site.open("posted")
    assert type(failure(task)) is OutcomeUnknown
    assert shop.site.posts.count("/wait/posted") == 1


def test_replay_that_rejects_before_an_earlier_post_is_in_doubt(shop):
    post = f"get(urllib.request.Request('{shop.site.url}/placed', method='POST'))"
    is_in_time = f"process == {shop.own('process')!r}"
    task = own(shop, f"[{post}, {shop.site.waiting('placed')}] if {is_in_time} else reject('late')")
    shop.site.wait_reached("placed")
    kill_node(shop)
    shop.site.open("placed")
    assert type(failure(task)) is OutcomeUnknown


def test_replay_may_reject_instead_of_asking_for_its_decision_again(shop):
    is_in_time = f"process == {shop.own('process')!r}"
    task = own(shop, f"in_step('1'), decide('overdue of tea') if {is_in_time} else reject('late')")
    request = request_for(shop, "overdue")
    kill_node(shop)
    shop.node.type("approvals", "approve", request)  # the task may have run again already
    assert type(failure(task)) is Rejected
