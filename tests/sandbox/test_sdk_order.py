"""A replay in the mock host sees its results in the order of the first run."""

import asyncio
import itertools
import random
import time

import pytest

from tests.sandbox import racing_programs as programs
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture


@pytest.fixture
def akshi(guest):  # noqa: F811
    return guest[0]


@pytest.fixture
def testing(guest):  # noqa: F811
    return guest[1]


def runs_of(akshi, testing, program, kills=(), monkeypatch=None):
    """Return what each run of `program` saw. A run is killed at each host call in `kills`."""
    runs = []
    names = {}

    def answer(_task):
        nonlocal names
        names = {"akshi": akshi, "__name__": "program"}
        try:
            exec(program, names)
        finally:
            runs.append(names.get("seen_at_kill", list(names["seen"])))
        return "done"

    host = testing.host(approves=True)
    numbers = itertools.count()
    dispatch = host._dispatch

    def dispatch_or_kill(name, arguments):
        if next(numbers) in kills and not host._log.is_parked:
            # Unlike a killed process, the main thread goes on until its next call.
            names["seen_at_kill"] = list(names["seen"])
            host._log.is_parked = host._log.has_waited = True
        return dispatch(name, arguments)

    if kills:
        monkeypatch.setattr(host, "_dispatch", dispatch_or_kill)
    testing.ask(akshi.agent(answer))
    return runs


@pytest.mark.parametrize("name", programs.CASES)
def test_replay_takes_the_path_of_the_first_run(akshi, testing, name):
    first, replay = runs_of(akshi, testing, programs.case(name))
    assert first[0] == programs.CASES[name][1]
    assert replay == first


def check_generated(akshi, testing, monkeypatch, seed):
    program = programs.generated(seed)
    kills = random.Random(seed).sample(range(40), 3)
    runs = runs_of(akshi, testing, program, kills, monkeypatch)
    assert runs == [runs[-1][: len(run)] for run in runs]
    expected = programs.in_plain_python(program)
    assert programs.without_chance(runs[-1]) == programs.without_chance(expected)


@pytest.mark.parametrize("seed", range(12))
def test_generated_program_sees_the_same_after_each_kill(akshi, testing, monkeypatch, seed):
    check_generated(akshi, testing, monkeypatch, seed)


@pytest.mark.job("extended")
@pytest.mark.parametrize("seed", range(12, 150))
def test_many_generated_programs_see_the_same_after_each_kill(akshi, testing, monkeypatch, seed):
    check_generated(akshi, testing, monkeypatch, seed)


def test_step_that_returned_in_time_outlasts_a_timer_that_fires_early_in_a_replay(akshi, testing):
    # The second timeout begins after 0.6 s. A replay skips them, but must wait for the first.
    program = """
async def later():
    await akshi.step_async(quote_async, "slow", 0.6)
    await cancelled(quote_async, "b", 0.3, 0.6)
run(cancelled(quote_async, "a", 30, 0.75), later())
"""
    first, replay = runs_of(akshi, testing, programs.STEPS + program + programs.END)
    assert replay == first


def test_step_keeps_its_number_if_another_begins_after_a_sleep(akshi, testing):
    program = """
async def after(name, pause):
    await pause
    seen.append([name, await akshi.step_async(new_id, 0.3)])
run(after("a", akshi.step_async(quote_async, "a", 0.2)), after("b", asyncio.sleep(0.1)))
"""
    first, replay = runs_of(akshi, testing, programs.STEPS + program + programs.END)
    assert replay == first


def test_async_calls_outside_steps_keep_their_order(akshi, testing):
    def fetch(request):
        time.sleep(0.3 if "slow" in request else 0)
        return '{"status": 200, "headers": {}, "url": "", "body": ""}'

    async def get(name):
        await akshi.http.fetch_async(f"https://a.example/{name}")
        return name

    async def answer(_task):
        tasks = [asyncio.create_task(get(name)) for name in ("slow", "fast")]
        names = [await task for task in asyncio.as_completed(tasks)]
        await akshi.approval_async("book", data=names)
        return names[0]

    testing.host({"http-fetch.fetch": fetch}, approves=True)
    assert testing.ask(akshi.agent(answer)) == "fast"


def test_sequential_steps_and_plain_calls_record_no_order(akshi, testing):
    saved = []

    def answer(_task):
        exec(programs.STEPS + "thread_line('a', 0)", {"akshi": akshi, "__name__": "program"})
        akshi.approval("book")
        saved.append(host._steps.order)
        return "done"

    async def fan_out(_task):
        await asyncio.gather(*(akshi.database.query_async("SELECT 1") for _ in range(3)))
        saved.append(host._steps.order)
        return "done"

    host = testing.host(approves=True, database=True)
    testing.ask(akshi.agent(answer))
    testing.ask(akshi.agent(fan_out))
    assert saved == ["", ""]


def test_replay_does_without_a_recorded_call_that_never_comes(akshi, testing, monkeypatch):
    monkeypatch.setattr("akshi._order._STALL_S", 0.05)
    runs = []

    async def answer(_task):
        runs.append(1)
        if len(runs) == 1:
            await akshi.database.query_async("SELECT 1")
        await akshi.approval_async("book")
        return "done"

    testing.host(approves=True, database=True)
    assert testing.ask(akshi.agent(answer)) == "done"


def test_log_without_an_order_still_replays(akshi, testing):
    """Release 0.12 stored the outcomes of steps, but not their order."""
    results = []

    async def answer(_task):
        results.append(await asyncio.gather(*(akshi.step_async(draw, n) for n in range(3))))
        try:
            await akshi.approval_async("book")
        finally:
            host._steps.order = ""
        return "done"

    host = testing.host(approves=True)
    assert testing.ask(akshi.agent(answer)) == "done"
    assert results == [results[0]] * 2


def draw(_number):
    return random.random()
