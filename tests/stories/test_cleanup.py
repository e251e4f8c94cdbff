"""A cancelled task undoes its booking before its sender hears of it, and sends nothing else."""

import pytest

from akshi_mesh.client import Denied
from akshi_mesh.features.task import operations as tasks
from tests.promises.world import wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.bookings import running_agency

pytestmark = [pytest.mark.slow, needs_jail]

CLEAN = ("canceled", "failed")
UNKNOWN = ("canceled", "unknown")
EXTENDED = pytest.mark.job("extended")
tiers = pytest.mark.parametrize("tier", [1, 2])


@pytest.fixture(scope="module")
def agency():
    with running_agency() as agency:
        yield agency


@tiers
def test_task_that_waits_for_a_reply_unbooks(agency, tier):
    booking = agency.send(f"plain{tier}", "question")
    booking.wait_question()
    booking.task.cancel()
    assert (booking.ending(), booking.posts) == (CLEAN, ["book", "unbook"])


@tiers
def test_task_that_waits_for_a_decision_leaves_its_with_block(agency, tier):
    booking = agency.send(f"plain{tier}", "decision")
    agency.request_for(booking)
    booking.task.cancel()
    assert (booking.ending(), booking.posts) == (CLEAN, ["book", "unbook"])
    assert booking.task.info()["why"].endswith("; steps that ran: library_post")
    assert booking.key not in agency.node.must("approvals", "list").out


@tiers
def test_task_that_waits_for_a_model_unbooks(agency, tier):
    agency.site.gates.pop("model/chat/completions", None)
    booking = agency.send(f"plain{tier}", "prompting")
    agency.site.wait_reached("model/chat/completions")
    booking.task.cancel()
    assert (booking.ending(), booking.posts) == (CLEAN, ["book", "unbook"])


@tiers
def test_sleeping_task_unbooks(agency, tier):
    booking = agency.send(f"plain{tier}", "napping")
    booking.wait_posts("ready")
    booking.task.cancel()
    assert (booking.ending(), booking.posts) == (CLEAN, ["book", "ready", "unbook"])


@tiers
@pytest.mark.parametrize(
    ("scenario", "ending", "posts"),
    [
        ("stubborn", CLEAN, ["book", "wait", "unbook"]),
        ("in_step", CLEAN, ["book", "wait", "second", "unbook"]),
        ("pooled", CLEAN, ["book", "wait", "unbook"]),
        ("before_finally", ("completed", "completed"), ["wait", "unbook"]),
        ("subtask", CLEAN, ["wait", "unbook"]),
    ],
)
def test_request_in_flight_finishes_and_only_the_cleanup_follows(
    agency, tier, scenario, ending, posts
):
    booking = agency.send(f"plain{tier}", scenario)
    booking.wait_posts("wait")
    agency.cancel(booking)
    booking.open_gate()
    assert (booking.ending(), booking.posts) == (ending, posts)


@tiers
def test_each_async_call_raises_in_its_own_coroutine(agency, tier):
    booking = agency.send(f"async{tier}", "calls")
    booking.wait_posts("wait", *(f"book-{name}" for name in "abcd"))
    booking.wait_question()
    agency.request_for(booking)
    agency.cancel(booking)
    booking.open_gate()
    assert booking.ending() == CLEAN
    assert sorted(booking.posts[5:]) == [f"unbook-{name}" for name in "abcd"]


@tiers
def test_sleeping_coroutine_unbooks(agency, tier):
    booking = agency.send(f"async{tier}", "sleeping")
    booking.wait_posts("book-a")
    booking.task.cancel()
    assert (booking.ending(), booking.posts) == (CLEAN, ["book-a", "unbook-a"])


@tiers
def test_coroutine_that_makes_no_call_is_cancelled_last(agency, tier):
    booking = agency.send(f"async{tier}", "grouped")
    booking.wait_question()
    booking.task.cancel()
    assert (booking.ending(), booking.posts) == (CLEAN, ["book-a", "unbook-a", "unbook-b"])


@tiers
def test_expired_task_unbooks(agency, tier):
    booking = agency.send(f"plain{tier}", "question", expires_s=4)
    assert (booking.ending(), booking.posts) == (("failed", "failed"), ["book", "unbook"])


@pytest.mark.parametrize(
    ("agent", "scenario", "ending", "posts"),
    [
        ("plain1", "failing", UNKNOWN, ["book"]),
        ("plain1", "library", CLEAN, ["book", "unbook"]),
        ("plain2", "library", UNKNOWN, ["book"]),
        ("plain1", "flood", UNKNOWN, ["book"] + 100 * ["more"]),
    ],
)
def test_outcome_is_unknown_unless_the_cleanup_is_whole(agency, agent, scenario, ending, posts):
    booking = agency.send(agent, scenario)
    booking.wait_question()
    booking.task.cancel()
    assert (booking.ending(), booking.posts) == (ending, posts)


@EXTENDED
@tiers
def test_hanging_request_is_cut_off_and_the_cleanup_still_runs(agency, tier):
    booking = agency.send(f"plain{tier}", "stubborn")
    booking.wait_posts("wait")
    booking.task.cancel()
    assert (booking.ending(), booking.posts) == (UNKNOWN, ["book", "wait", "unbook"])


def test_cleanup_survives_a_crash_before_and_during_it(agency):
    bookings = [agency.send(f"plain{tier}", "slow_cleanup") for tier in (1, 2)]
    bookings += [agency.send(f"async{tier}", "grouped") for tier in (1, 2)]
    for booking in bookings:
        booking.wait_question()
    agency.crash()
    for booking in bookings:
        booking.task = agency.node.process.client.task(booking.task.id)
        booking.task.cancel()
    for booking in bookings[2:]:
        assert (booking.ending(), booking.posts) == (CLEAN, ["book-a", "unbook-a", "unbook-b"])
    requests = [agency.request_for(booking) for booking in bookings[:2]]
    agency.crash()
    agency.node.must("approvals", "approve", *requests)
    for booking in bookings[:2]:
        booking.task = agency.node.process.client.task(booking.task.id)
        assert (booking.ending(), booking.posts) == (CLEAN, ["book", "first", "unbook"])


@pytest.fixture
def app(agency):
    with agency.new_client("firm") as client:  # the owner's own cancellation ends a paused task
        yield client


@EXTENDED
def test_paused_task_cleans_up_when_it_is_resumed_and_a_failed_cleanup_pauses(agency, app):
    node = agency.node
    broken = [agency.send(f"plain{tier}", "broken", app) for tier in (1, 2)]
    failing = [agency.send(f"plain{tier}", "broken_cleanup", app) for tier in (1, 2)]
    node.must("approvals", "approve", *map(agency.request_for, broken))
    for booking in failing:
        agency.request_for(booking)
    for booking in broken:
        agency.wait_paused(booking)
    for booking in (*broken, *failing):
        agency.cancel(booking)
        agency.wait_paused(booking)
    for tier in (1, 2):
        source = node.home.parent / f"plain{tier}.py"
        fixed = source.read_text().replace("Cookie", "Accept")
        source.write_text(fixed.replace("BUG", "pass"))
        node.must("agents", "reload", f"plain{tier}", "--approve")
    assert [booking.posts for booking in broken] == 2 * [["book"]]
    node.must("task", "resume", "--all")
    for booking in broken:
        assert (booking.ending(), booking.posts) == (CLEAN, ["book", "unbook"])
    for booking in failing:
        assert (booking.ending(), booking.posts) == (CLEAN, ["book", "first", "unbook"])


def in_hostile_cleanup(agency, tier):
    booking = agency.send(f"plain{tier}", "hostile")
    booking.wait_question()
    booking.task.cancel()
    agency.site.wait_reached(booking.key)
    return booking


@tiers
def test_cancel_now_ends_a_hostile_cleanup(agency, tier):
    booking = in_hostile_cleanup(agency, tier)
    agency.node.must("task", "cancel", "--now", booking.task.id)
    assert (booking.ending(), booking.posts) == (UNKNOWN, ["book", "first"])


@tiers
def test_agents_stop_ends_a_hostile_cleanup(agency, tier):
    booking = in_hostile_cleanup(agency, tier)
    agency.node.must("agents", "stop", f"plain{tier}")
    agency.site.open(booking.key)  # if the agent were alive, it would now go on
    agency.node.must("task", "cancel", "--now", booking.task.id)
    agency.node.must("agents", "start", f"plain{tier}")
    assert (booking.ending(), booking.posts) == (UNKNOWN, ["book", "first"])


def test_stop_ends_a_hostile_cleanup_and_its_owner_can_then_cancel_it(agency):
    bookings = [in_hostile_cleanup(agency, tier) for tier in (1, 2)]
    agency.node.must("stop")
    agency.node.process.stop()
    agency.node.start(listen=agency.node.address)
    for booking in bookings:
        booking.task = agency.node.process.client.task(booking.task.id)
        assert not booking.is_final
        agency.node.must("task", "cancel", booking.task.id)
        assert (booking.ending(), booking.posts) == (UNKNOWN, ["book", "first"])


@tiers
def test_forgetting_a_conversation_runs_no_cleanup(agency, tier):
    booking = agency.send(f"plain{tier}", "question", context_id=f"trip{tier}")
    booking.wait_question()
    agency.node.must(
        "task", "remove", f"self/plain{tier}", "--conversation", f"trip{tier}", "--yes"
    )
    wait_until(lambda: booking.is_final, "the end")
    assert booking.posts == ["book"]


@tiers
def test_removal_of_a_token_runs_no_cleanup_and_a_client_cannot_skip_one(agency, tier):
    node = agency.node
    with agency.new_client("app") as app:
        booking = agency.send(f"plain{tier}", "question", app)
        booking.wait_question()
        with pytest.raises(Denied):
            app.call(tasks.cancel, booking.task.id, now=True)
    booking.task = node.process.client.task(booking.task.id)
    node.must("client", "remove", "app")
    assert (booking.ending(), booking.posts) == (UNKNOWN, ["book"])
