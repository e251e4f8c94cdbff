"""Orders pass through kills, restarts of PostgreSQL and reloads, and the rows match the outcomes.

`AKSHI_ORDERS` sets their number, and `AKSHI_SEED` the order and the moments of the troubles.
"""

import os
import random
import signal
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from akshi_mesh.client import NotCompleted, OutcomeUnknown, Rejected
from akshi_mesh.features.approvals import operations as approvals
from tests.postgres import needs_postgres, running_postgres
from tests.promises import world
from tests.promises.world import wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.shop import CAP, DatabaseShop, jailed_under

pytestmark = [pytest.mark.slow("extended"), needs_jail, needs_postgres]

ORDERS = int(os.environ.get("AKSHI_ORDERS", "300"))
SEED = int(os.environ.get("AKSHI_SEED", "1"))
WAVE = 15  # orders that meet one trouble together
AGENT = Path(__file__).with_name("troubled_agent.py")
DRIVERS = {"psycopg": "psycopg[binary]", "asyncpg": "asyncpg"}


@pytest.fixture
def shop():
    with world.directory() as at, running_postgres() as server:
        node = world.node(at, "shop")
        peer = world.node(at, "peer")
        with world.running(node, peer):
            shop = DatabaseShop(node, peer, server, site=None)
            for driver, requirement in DRIVERS.items():
                (at / driver).mkdir()
                (at / driver / "agent.py").write_text(
                    f"{AGENT.read_text()}answer = with_{driver}\n"
                )
                (at / driver / "requirements.txt").write_text(requirement)
                options = ("--tier", "2", "--url-env", "DATABASE_URL")
                node.must("agents", "add", str(at / driver), *options)
                shop.allow(driver)
            node.trust(peer, "a2a:*", caps=(CAP,))
            peer.trust(node)
            node.wait_agents_ready()
            yield shop


def restart(node):
    address = node.address
    node.process.kill()
    node.start(listen=address)


def kill_shop(shop):
    restart(shop.node)


def kill_sender(shop):
    restart(shop.peer)


def kill_agents(shop):
    for pid in jailed_under(shop.node.pid):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def restart_postgres(shop):
    shop.server.stop()
    decide(shop)
    time.sleep(2)  # the length of the outage
    shop.server.start()


def reload_agents(shop):
    for driver in DRIVERS:
        with (shop.node.home.parent / driver / "agent.py").open("a") as source:
            source.write("# the next version\n")
        shop.node.must("agents", "reload", driver, "--approve")


TROUBLES = (kill_shop, kill_sender, kill_agents, restart_postgres, reload_agents)


def decide(shop):
    client = shop.node.process.client
    for request in client.call(approvals.list_, state="pending"):
        decision = "deny" if "denied" in request["summary"] else "approve"
        client.call(approvals.answer, [request["id"]], hashes=[request["hash"]], decision=decision)


def outcomes_of(shop, ids):
    """Answer the decisions until all tasks have ended, and return their outcomes by order."""
    tasks = {order: shop.peer.process.client.task(task_id) for order, task_id in ids.items()}

    def have_ended():
        decide(shop)
        time.sleep(0.2)  # polling would take the agents' processor
        return all(task.info()["final"] for task in tasks.values())

    wait_until(have_ended, "the end of the orders")
    outcomes = {}
    for order, task in tasks.items():
        try:
            assert task.result() == f"{order} of 7"
            outcomes[order] = "completed"
        except Rejected:
            outcomes[order] = "rejected"
        except OutcomeUnknown:
            assert was_cut_off(shop, task.id), (order, task.info())
            outcomes[order] = "unknown"
        except NotCompleted as failed:
            pytest.fail(f"{order}: {failed.task}")
    return outcomes


def was_cut_off(shop, task_id):
    """Return whether the task had used the database, and its last step never ended."""
    records = shop.node.must("audit", "tail", "-n", "2000", "--json").objects
    own = [(line["function"], line["event"]) for line in records if line["task_id"] == task_id]
    steps = [
        record for record in own if record in (("step.begin", "allowed"), ("step.end", "done"))
    ]
    return ("postgres.use", "allowed") in own and steps[-1][0] == "step.begin"


def wait_for_moment(shop, chance):
    """Wait for a random time, and then usually until an order is about to commit its row."""
    time.sleep(chance.uniform(0, 0.5))
    deadline_s = time.monotonic() + chance.choice([0, 10, 10])
    while time.monotonic() < deadline_s and not shop.has_backend("wait_event = 'PgSleep'"):
        time.sleep(0.05)


@pytest.mark.timeout(3_600)
def test_every_order_has_the_rows_that_its_outcome_says(shop):
    chance = random.Random(SEED)
    outcomes = {}
    troubles = []
    for first in range(0, ORDERS, WAVE):
        troubles = troubles or chance.sample(TROUBLES, len(TROUBLES))
        ids = {}
        for number in range(first, first + WAVE):
            decision = chance.choices(["", "-asks", "-asks-denied"], [7, 2, 1])[0]
            order = f"po{number}{decision}{chance.choice(['', '', '-keyed'])}"
            target = f"shop/{list(DRIVERS)[number % 2]}"
            ids[order] = shop.peer.process.client.send(target, order).id
        wait_for_moment(shop, chance)
        troubles.pop()(shop)
        outcomes |= outcomes_of(shop, ids)
    rows = Counter(shop.server.sql("SELECT item FROM orders").split())
    print(Counter(outcomes.values()), f"{rows.total()} rows")
    assert set(rows) <= set(outcomes)
    for order, outcome in outcomes.items():
        expected = "rejected" if "denied" in order else "completed"
        assert outcome == expected or (outcome == "unknown" and "keyed" not in order), order
        possible_rows = (0,) if "denied" in order else (0, 1) if outcome == "unknown" else (1,)
        assert rows[order] in possible_rows, order
