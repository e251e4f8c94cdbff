"""Generated programs take one path through kills of their node. Plain Python is the oracle.

Each program passes what it has seen to its later steps and decisions. So a replay that sees other
results, or another order, fails as nondeterministic.
"""

import random
import time

import pytest

from akshi_mesh.features.approvals import operations as approvals
from tests.promises.world import wait_until
from tests.sandbox import racing_programs as programs
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import out_of, running_tiers

pytestmark = [pytest.mark.slow("extended"), needs_jail]

PROGRAMS = 6  # in each tier, for each kill


@pytest.fixture(scope="module")
def tiers(tmp_path_factory):
    with running_tiers(tmp_path_factory.mktemp("tiers")) as running:
        yield running


def approve_all(tier):
    for request in tier.pending_approvals():
        hashes = [bytes.fromhex(request["hash"])]
        tier.client.call(approvals.answer, [request["id"]], hashes=hashes, decision="approve")


def kill_and_finish(tiers, tasks):
    node = tiers[1].node
    node.process.kill()
    node.start(listen=node.address)

    def have_ended():
        approve_all(tiers[1])
        return all(task.info()["final"] for task in tasks)

    wait_until(have_ended, "the end of each task")


def test_each_race_ends_as_it_did_before_a_kill(tiers):
    tasks = [tier.send(programs.case(name)) for name in programs.CASES for tier in tiers.values()]
    wait_until(lambda: len(tiers[1].pending_approvals()) == len(tasks), "each decision")
    kill_and_finish(tiers, tasks)
    assert all(map(out_of, tasks))


@pytest.mark.parametrize("seed", range(3))
def test_generated_programs_take_one_path_through_a_kill(tiers, seed):
    texts = [programs.generated(1_000 * seed + number, 0.04) for number in range(PROGRAMS)]
    sent = [(text, tier.send(text)) for text in texts for tier in tiers.values()]
    wait_until(tiers[1].pending_approvals, "a decision")
    approve_all(tiers[1])
    time.sleep(random.Random(seed).uniform(0, 2))  # the point of the kill
    kill_and_finish(tiers, [task for _, task in sent])
    for text, task in sent:
        expected = programs.in_plain_python(text)
        assert programs.without_chance(out_of(task)) == programs.without_chance(expected)
