"""Calls of one Python task overlap. The host's clock is exact: each slow call takes one second."""

import shutil
import sysconfig
from pathlib import Path

import pytest

from tests.akshi_mesh.features.agents.http_client_agent import HTTPX
from tests.sandbox.runtimes.python_world import Host

pytestmark = pytest.mark.slow("processes")

AGENT = """\
import asyncio, queue, threading, time, urllib.request, akshi
from concurrent.futures import ThreadPoolExecutor, as_completed

URL = "http://example.org/"
ask = lambda _=0: akshi.inference.prompt("?").text
get = lambda _=0: urllib.request.urlopen(URL).read().decode()

async def gathered(one, count=10):
    return "".join(await asyncio.gather(*(one() for _ in range(count))))

async def ask_async():
    return (await akshi.inference.prompt_async("?")).text

async def thrice():
    return await ask_async() and await ask_async() and await ask_async()

async def with_httpx():
    import httpx
    async with httpx.AsyncClient() as client:
        async def one():
            return (await client.get(URL)).text
        for _ in range(6):
            ask()  # longer than the client's timeout, which has not begun yet
        return await gathered(one)

async def timed_out():
    try:
        return await asyncio.wait_for(ask_async(), 0.25)
    except TimeoutError:
        return "late"

async def polled():
    asked = asyncio.ensure_future(ask_async())
    while not asked.done():
        await asyncio.sleep(0.25)
    return asked.result()

def pooled(job, workers=10, count=10):
    with ThreadPoolExecutor(workers) as pool:
        return "".join(pool.map(job, range(count)))

def guarded(guard):
    def job(_):
        with guard:
            return ask()
    return pooled(job, count=4)

def completed():
    pool = ThreadPoolExecutor()
    return "".join(one.result() for one in as_completed([pool.submit(get) for _ in range(10)]))

def chained():
    pool = ThreadPoolExecutor()
    first = pool.submit(ask)
    return pool.submit(lambda: first.result() * 2).result()

def queued():
    results = queue.Queue()
    ThreadPoolExecutor().submit(lambda: results.put(ask()))
    return results.get()

def forgotten():
    ThreadPoolExecutor().submit(ask)
    return ""

def look() -> str:
    return get()

CASES = {
    "prompt_async": lambda: gathered(ask_async),
    "hundred": lambda: gathered(ask_async, 100),
    "thrice": lambda: gathered(thrice),
    "httpx": with_httpx,
    "to_thread": lambda: gathered(lambda: asyncio.to_thread(get)),
    "wait_for": timed_out,
    "polled": polled,
    "pool": lambda: pooled(ask),
    "small pool": lambda: pooled(ask, workers=2),
    "sleep": lambda: pooled(lambda _: time.sleep(1) or "x"),
    "as_completed": completed,
    "lock": lambda: guarded(threading.Lock()),
    "reentrant lock": lambda: guarded(threading.RLock()),
    "semaphore": lambda: guarded(threading.Semaphore(2)),
    "chained": chained,
    "queue": queued,
    "forgotten": forgotten,
    "assistant": lambda: akshi.Assistant("", tools=[look]).run("?"),
}

async def answer(task):
    answered = CASES[task.text]()
    return await answered if asyncio.iscoroutine(answered) else answered
"""
# The answer, and the seconds that it takes.
EXPECTED = {
    "prompt_async": ("x" * 10, 1),
    "hundred": ("x" * 100, 2),
    "thrice": ("x" * 10, 3),
    "httpx": ("x" * 10, 7),
    "to_thread": ("x" * 10, 1),
    "wait_for": ("late", 0),
    "polled": ("x", 1),
    "pool": ("x" * 10, 1),
    "small pool": ("x" * 10, 5),
    "sleep": ("x" * 10, 1),
    "as_completed": ("x" * 10, 1),
    "lock": ("x" * 4, 4),
    "reentrant lock": ("x" * 4, 4),
    "semaphore": ("x" * 4, 2),
    "chained": ("xx", 1),
    "queue": ("x", 1),
    "forgotten": ("", 1),
    "assistant": ("x", 4),  # the message times, a prompt, all tool calls at once, and a prompt
}


async def test_calls_overlap_where_threads_and_coroutines_would(python):
    for name in HTTPX:
        path = Path(sysconfig.get_path("purelib")) / name
        if path.exists():
            (shutil.copytree if path.is_dir() else shutil.copy)(path, python.folder / name)
    worker = await python.worker(AGENT)
    found = {}
    for case in EXPECTED:
        host = Host()
        text = await python.run(worker, case, host)
        found[case] = text, round((host.now_ms - Host.now_ms) / 1_000)
    worker.close()
    assert found == EXPECTED


@pytest.mark.parametrize("wait", ["lock.acquire(timeout=5)", "queue.SimpleQueue().get(timeout=5)"])
async def test_timed_wait_that_no_thread_can_end_sleeps_until_its_timeout(python, wait):
    source = f"""import contextlib, queue, threading
def answer(task):
    lock = threading.Lock()
    lock.acquire()
    with contextlib.suppress(queue.Empty):
        assert not {wait}
    return "timed out"
"""
    worker = await python.worker(source)
    host = Host()
    assert await python.run(worker, "", host) == "timed out"
    assert host.now_ms - Host().now_ms == 5_000
    worker.close()
