"""The insurer's workflow works with a sender and a shop of release 0.12."""

import pytest

from tests.promises.world import wait_until
from tests.releases.nodes import python_of
from tests.stories.claims import DAY_S, PAYMENT, running_firms

pytestmark = pytest.mark.slow("releases_extended")


@pytest.fixture(scope="module")
def firms():
    with running_firms(partners=python_of("d35eab6d8")) as firms:
        yield firms


def in_repair(firms):
    job = firms.claim("C-1", expires_s=30 * DAY_S)  # that release would give it one day
    task = firms.play(job, until=lambda _: firms.is_in_repair(job))
    assert not task["final"], task
    return job


def test_claim_is_paid_after_the_shop_reports_the_repair(firms):
    job = in_repair(firms)
    firms.shift(20 * DAY_S)
    firms.report_repair(job)
    assert firms.ended(job)["state"] == "TASK_STATE_COMPLETED"
    assert firms.sent(job) == ["quote", "quote", "book", "pay"]
    assert (firms.bank.payments[job], firms.is_booked(job)) == (PAYMENT, True)


def test_sender_hears_of_its_cancellation_after_the_shop_is_unbooked(firms):
    job = in_repair(firms)
    with firms.shopa.killed():
        firms.broker.post("task_cancel", task_id=job)
        wait_until(lambda: "unbook" in firms.sent(job), "cleanup")
        assert not firms.broker.task(job)["final"]
    task = firms.ended(job)
    assert (task["state"], task["outcome"]) == ("TASK_STATE_CANCELED", "failed"), task
    assert not firms.is_booked(job)


def test_sender_is_told_of_a_payment_in_doubt(firms):
    job = in_repair(firms)
    firms.bank.mood = "dropping"
    try:
        firms.play(job, until=lambda _: job in firms.bank.posts)
        firms.broker.post("task_cancel", task_id=job)
        assert firms.ended(job)["outcome"] == "unknown"
    finally:
        firms.bank.mood = "well"
