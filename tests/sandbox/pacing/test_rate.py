"""Rate limits, and throttling of tasks that exceed their share of the event loop."""

import contextvars
import time
from collections import Counter
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from identity.trust import Capability
from sandbox.errors import MalformedInput
from sandbox.pacing import rate
from sandbox.pacing.rate import (
    IDLE_POLLS_MAX,
    TURN_MS,
    LoopShare,
    Rate,
    TokenBucket,
    _meter,
    budgets,
    settle,
)
from tests.sandbox.pacing.loop_time import LoopTime


@pytest.mark.parametrize("text", ["1/s", "60/min", "999999999/h", "5/d"])
def test_rate_parse_and_str_are_inverse(text: str) -> None:
    assert str(Rate.parse(text)) == text


@pytest.mark.parametrize(
    "text",
    ["", "0/s", "-1/s", "1", "1/", "/s", "1/m", "1/sec", "1 /s", "01/s", "1.5/s", "1/s\n", "١/s"],
)
def test_rate_parse_refuses_invalid_text(text: str) -> None:
    with pytest.raises(MalformedInput):
        Rate.parse(text)


def test_exhausted_rate_limit_refills_over_time() -> None:
    rate = Rate.parse("2/min")
    held = budgets({Capability.MCP: rate}, now_s=0.0)
    assert set(held) == {Capability.MCP}
    budget = held[Capability.MCP]
    assert [budget.take(0.0) for _ in range(3)] == [True, True, False]
    assert not budget.take(29.9)
    assert budget.take(30.0)
    assert not budget.take(59.9)


def test_unused_tokens_do_not_accumulate() -> None:
    budget = budgets({Capability.MCP: Rate.parse("2/s")}, now_s=0.0)[Capability.MCP]
    assert [budget.take(86_400.0) for _ in range(3)] == [True, True, False]


def test_clock_set_back_adds_no_tokens() -> None:
    budget = budgets({Capability.MCP: Rate.parse("1/s")}, now_s=100.0)[Capability.MCP]
    assert budget.take(100.0)
    assert not budget.take(0.0)
    assert not budget.take(100.0)


def test_clock_set_back_removes_no_tokens() -> None:
    budget = budgets({Capability.MCP: Rate.parse("1/s")}, now_s=100.0)[Capability.MCP]
    assert budget.take(0.0)


async def test_overdrawn_share_waits(
    autojump_clock: trio.testing.MockClock,
) -> None:
    loop = LoopTime()
    share = LoopShare(share=0.25, burst_ms=50, clock_s=loop)
    for _ in range(100):
        with share:
            loop.used_s += 0.01
        await share.settle()
    # One second of work, of which 50 ms are free. The wait always includes one more millisecond.
    assert trio.current_time() == pytest.approx(4 * (1.0 - 0.05) + 4 * 0.001)


async def test_share_below_its_limit_never_waits(
    autojump_clock: trio.testing.MockClock,
) -> None:
    loop = LoopTime()
    share = LoopShare(share=0.25, burst_ms=50, clock_s=loop)
    for _ in range(100):
        with share:
            loop.used_s += 0.001
        await share.settle()
        await trio.sleep(0.01)
    assert trio.current_time() == pytest.approx(100 * 0.01)


async def test_share_yields_to_other_tasks_after_each_time_slice() -> None:
    loop = LoopTime()
    share = LoopShare(clock_s=loop)
    turns_of_others = 0

    async def other() -> None:
        nonlocal turns_of_others
        while True:
            await trio.lowlevel.checkpoint()
            turns_of_others += 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(other)
        for _ in range(10):  # half a time slice each
            with share:
                loop.used_s += TURN_MS / 1_999
            await share.settle()
        nursery.cancel_scope.cancel()
    assert turns_of_others >= 3  # out of 5: the first and last slice may not count


async def test_share_is_charged_for_blocking_time(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Preemption or a slow disk also delays other tasks."""
    share = LoopShare(share=0.25, burst_ms=1, clock_s=time.perf_counter)
    with share:
        time.sleep(0.02)
    await share.settle()
    assert trio.current_time() >= 4 * (0.02 - 0.001)


async def test_share_is_charged_for_work_that_raises(
    autojump_clock: trio.testing.MockClock,
) -> None:
    loop = LoopTime()
    share = LoopShare(share=0.5, burst_ms=1, clock_s=loop)
    try:
        with share:
            loop.used_s += 0.1
            raise ValueError
    except ValueError:
        await share.settle()
    assert trio.current_time() == pytest.approx(0.1 / 0.5)


async def test_share_is_charged_for_child_tasks(
    autojump_clock: trio.testing.MockClock,
) -> None:
    loop = LoopTime()
    share = LoopShare(share=0.25, burst_ms=50, clock_s=loop)

    async def work() -> None:
        loop.used_s += 0.1

    async with trio.open_nursery() as nursery:
        with share.charged():
            loop.used_s += 0.1
            nursery.start_soon(work)
        nursery.start_soon(work)  # not ours
        await settle()  # this task is no longer charged
        assert trio.current_time() == 0
    await share.settle()
    assert trio.current_time() == pytest.approx(4 * (0.2 - 0.05) + 4 * 0.001)


async def test_steps_are_measured_only_while_a_task_is_charged() -> None:
    """This includes a task that outlives the `charged` block."""
    share, done = LoopShare(), trio.Event()
    async with trio.open_nursery() as nursery:
        with share.charged():
            nursery.start_soon(done.wait)
        await trio.testing.wait_all_tasks_blocked()
        trio.lowlevel.remove_instrument(_meter())  # raises if it is not installed
        trio.lowlevel.add_instrument(_meter())  # type: ignore[arg-type]
        done.set()
    with pytest.raises(KeyError):
        trio.lowlevel.remove_instrument(_meter())


async def test_settle_waits_for_the_innermost_share_only(
    autojump_clock: trio.testing.MockClock,
) -> None:
    loop = LoopTime()
    outer, inner = LoopShare(clock_s=loop), LoopShare(share=0.5, burst_ms=50, clock_s=loop)
    with outer.charged():
        with inner.charged():
            loop.used_s += 0.1
            await settle()
            assert trio.current_time() == pytest.approx(2 * (0.1 - 0.05) + 2 * 0.001)
        before = trio.current_time()
        await settle()  # what was done inside is not charged twice
        assert trio.current_time() == before


async def test_tasks_sharing_a_share_stay_within_it_together(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """They also do not all resume at once, however many are waiting."""
    loop, at = LoopTime(), Counter[float]()
    share = LoopShare(share=0.25, burst_ms=50, clock_s=loop)

    async def use(ours: LoopShare) -> None:
        for _ in range(10):
            with ours:
                loop.used_s += 0.01
            at[trio.current_time()] += 1
            await ours.settle()

    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(use, share.sharing_budget(takes_idle_time=bool))
    assert trio.current_time() == pytest.approx(4 * (1.0 - 0.05), rel=0.02)
    assert max(uses for when, uses in at.items() if when > 0) == 1


async def test_idle_polling_does_not_scale_with_waiting_tasks(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks = Counter[float]()

    def busy() -> SimpleNamespace:
        looks[trio.current_time()] += 1
        return SimpleNamespace(tasks_runnable=1)

    monkeypatch.setattr(trio.lowlevel, "current_statistics", busy)
    share = LoopShare(share=1, burst_ms=1, takes_idle_time=lambda: True)
    share.charge(100)
    async with trio.open_nursery() as nursery:
        for _ in range(256):
            nursery.start_soon(share.settle)
    assert looks.total() < 100 * IDLE_POLLS_MAX + 4 * 256  # and a few each, at start and end


async def test_share_pauses_once_per_stretch_for_the_accumulated_debt(autojump_clock):
    share, pauses = LoopShare(share=0.25, burst_ms=1, stretch_ms=2), []
    for _ in range(8):
        share.charge(0.5)
        began_s = trio.current_time()
        await share.settle()
        pauses.append(round(1_000 * (trio.current_time() - began_s)))
    assert pauses == [0, 0, 0, 8, 0, 0, 0, 8]


def test_available_token_needs_no_wait():
    assert TokenBucket(burst=1.5, per_s=1, now_s=0).wait_s(0) == 0


def recording_share(loop):
    """Return a share on the clock `loop`, and the list of the milliseconds charged to it."""
    charged = []

    class RecordingShare(LoopShare):
        def charge(self, used_ms):
            charged.append(used_ms)

    return RecordingShare(clock_s=loop), charged


async def test_nested_blocks_charge_each_share_for_its_own_time():
    loop = LoopTime()
    (outer, outer_ms), (inner, inner_ms) = recording_share(loop), recording_share(loop)
    loop.used_s = 100
    with outer.charged():
        loop.used_s += 1
        with inner.charged():
            loop.used_s += 2
            await settle()
            loop.used_s += 4
    assert (sum(outer_ms), sum(inner_ms)) == (1_000, 6_000)


async def test_share_yields_only_after_a_whole_turn():
    share = LoopShare()
    share.charge(TURN_MS / 2)
    with trio.testing.assert_no_checkpoints():
        await share.settle()
    share.charge(TURN_MS / 2)
    with trio.testing.assert_checkpoints():
        await share.settle()


@pytest.mark.parametrize("takes_idle_time", [False, True])
async def test_overdrawn_share_yields_before_its_turn_is_over(autojump_clock, takes_idle_time):
    share = LoopShare(burst_ms=0, takes_idle_time=lambda: takes_idle_time)
    with trio.testing.assert_checkpoints():
        await share.settle()


async def test_timed_block_is_charged_from_its_start():
    loop = LoopTime()
    share, charged_ms = recording_share(loop)
    loop.used_s = 100
    with share:
        loop.used_s += 1
    assert charged_ms == [1_000]


async def test_each_step_of_a_charged_block_and_its_child_is_charged_once():
    loop = LoopTime()
    share, charged_ms = recording_share(loop)

    async def work():
        loop.used_s += 2

    with share.charged():
        loop.used_s += 1
        async with trio.open_nursery() as nursery:
            nursery.start_soon(work)
    assert sum(charged_ms) == 3_000


async def test_share_that_takes_over_from_itself_keeps_its_timer_running():
    share, charged_ms = recording_share(LoopTime())
    with share.charged():
        share.take_over()
        assert charged_ms == []


async def test_uncharged_task_does_not_keep_the_meter_installed(nursery):
    share = LoopShare()
    uncharged = contextvars.copy_context()
    with share.charged():
        uncharged.run(nursery.start_soon, trio.sleep_forever)
    with pytest.raises(KeyError):
        trio.lowlevel.remove_instrument(_meter())


async def test_share_within_its_budget_does_not_look_for_idle_time(monkeypatch):
    monkeypatch.setattr(trio.lowlevel, "current_statistics", Mock(side_effect=AssertionError))
    share = LoopShare(takes_idle_time=lambda: True)
    share.charge(TURN_MS)
    await share.settle()


@pytest.fixture
def busy_polls(monkeypatch):
    """Make the loop look busy, poll once a second, and return the times of the polls."""
    times = []

    def busy():
        times.append(trio.current_time())
        return SimpleNamespace(tasks_runnable=1)

    monkeypatch.setattr(trio.lowlevel, "current_statistics", busy)
    monkeypatch.setattr(rate, "IDLE_POLL_S", 1)
    return times


async def test_share_polls_a_busy_loop_until_its_debt_is_paid(autojump_clock, busy_polls):
    share = LoopShare(share=1, burst_ms=1, takes_idle_time=lambda: True)
    share.charge(4_000)
    await share.settle()
    assert busy_polls == [0, 1, 2, 3, 4]


async def test_poll_interval_grows_with_the_tasks_that_are_waiting(autojump_clock, busy_polls):
    share = LoopShare(share=1, burst_ms=1, takes_idle_time=lambda: True)
    tasks = IDLE_POLLS_MAX + 1
    for _ in range(2):  # the tasks of the first round no longer count in the second
        began_s = trio.current_time()
        busy_polls.clear()
        share.charge(1_000)
        async with trio.open_nursery() as nursery:
            for _ in range(tasks):
                nursery.start_soon(share.settle)
        intervals = [at_s - began_s for at_s in busy_polls[tasks:]]
        assert intervals == [1] * IDLE_POLLS_MAX + [tasks / IDLE_POLLS_MAX]


def test_bucket_reports_its_tokens_after_refilling():
    bucket = rate.TokenBucket(burst=4, per_s=1, now_s=0)
    bucket.charge(3)
    assert [bucket.left(now_s) for now_s in (0, 2, 9)] == [1, 3, 4]
