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


# Each program waits in a way that the order does not cover. `slow` is late only in the first run.
IDENTICAL = """
import asyncio, concurrent.futures as futures, queue, time, uuid
ids = {}

def new_id():
    return uuid.uuid4().hex

def delay(name):
    return 0.2 if name == slow else 0

async def handle(name):
    await asyncio.sleep(delay(name))
    ids[name] = [await akshi.step_async(new_id)]
    ids[name].append(await akshi.step_async(new_id))

def handle_in_thread(name):
    time.sleep(delay(name))
    ids[name] = akshi.step(new_id)

async def gathered(function):
    await asyncio.gather(*map(function, "ab"))

async def in_executor(name):
    await asyncio.get_running_loop().run_in_executor(None, handle_in_thread, name)

def mapped(function):
    with futures.ThreadPoolExecutor() as pool:
        list(pool.map(function, "ab"))

items = [4, 3, 2, 1]
async def list_worker(name, start=lambda step: step):
    while items:
        item = items.pop()
        ids[item] = await start(akshi.step_async(new_id))
        await asyncio.sleep(delay(name) if item <= 2 else 0.4)

jobs = queue.Queue()
jobs.put("x"), jobs.put("y")
def queue_worker(name):
    time.sleep(delay(name))
    item = jobs.get()
    ids[item] = akshi.step(new_id)
"""
FAN_OUTS = [
    "asyncio.run(gathered(handle))",
    "asyncio.run(gathered(lambda name: asyncio.to_thread(handle_in_thread, name)))",
    "asyncio.run(gathered(in_executor))",
    "mapped(handle_in_thread)",
]
WORKERS = [
    "asyncio.run(gathered(list_worker))",
    "asyncio.run(gathered(lambda name: list_worker(name, asyncio.create_task)))",
    "mapped(queue_worker)",
]


def ids_of_each_run(akshi, testing, call, *, edit_order=str, added_lines=""):
    runs = []

    def answer(_task):
        names = {"akshi": akshi, "__name__": "program", "slow": "b" if runs else "a"}
        exec((added_lines if runs else "") + IDENTICAL + call, names)
        runs.append(names["ids"])
        try:
            akshi.approval("book")
        finally:
            host._steps.order = edit_order(host._steps.order)
        return "done"

    host = testing.host(approves=True)
    assert testing.ask(akshi.agent(answer)) == "done"
    return runs


@pytest.mark.parametrize("call", FAN_OUTS + WORKERS)
def test_identical_steps_stay_with_their_work_if_a_replay_begins_them_in_another_order(
    akshi, testing, call
):
    first, replay = ids_of_each_run(akshi, testing, call)
    assert replay == first


def without_pairs(order):
    return "".join(line for line in order.splitlines(keepends=True) if " p " not in line)


@pytest.mark.parametrize("change", [{"edit_order": without_pairs}, {"added_lines": "\n" * 100}])
def test_identical_steps_without_a_matching_pair_get_the_stored_results(akshi, testing, change):
    first, replay = ids_of_each_run(akshi, testing, "mapped(handle_in_thread)", **change)
    assert sorted(replay.values()) == sorted(first.values())
