"""Python's standard timeouts work in an agent, even across parking, restarts and replays."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.task import operations as tasks
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until

pytestmark = pytest.mark.slow("processes")

SOURCE = """
import asyncio, concurrent.futures as futures, threading, time, akshi
from asyncio import to_thread, wait_for

def get(path): return akshi.http.fetch(URL + path).text
async def limited(waiting, seconds=0.3):
    try: return await wait_for(waiting, seconds)
    except TimeoutError: return "timeout"
def caught(function, *arguments, **named):
    try: return function(*arguments, **named)
    except TimeoutError as late: return "timeout" + " with the way" * ("wait_for" in str(late))

def ask(task): return caught(task.ask, "Send it?", timeout=0.3)
def ask_async(task): return asyncio.run(limited(task.ask_async("Send it?")))
def ask_in_thread(task): return asyncio.run(limited(to_thread(task.ask, "Send it?")))
def fetch_in_thread(task): return asyncio.run(limited(to_thread(get, "/never")))
def sleep_in_thread(task): return asyncio.run(limited(to_thread(time.sleep, 3600)))

async def block(task):
    try:
        async with asyncio.timeout(0.3): await to_thread(get, "/never")
    except TimeoutError: return "timeout"

async def quick_and_slow(task):
    both = limited(to_thread(get, "/quick"), 2), limited(to_thread(get, "/never"), 2.5)
    return " ".join(await asyncio.gather(*both))

async def some_in_time(task):
    jobs = [asyncio.create_task(to_thread(get, path)) for path in ("/quick", "/never")]
    done, _ = await asyncio.wait(jobs, timeout=2)
    return " ".join(one.result() for one in done)

async def answer_before_timer(task):
    other = asyncio.create_task(limited(akshi.http.fetch_async(URL + "/quick"), 1))
    await asyncio.sleep(0.001)
    time.sleep(2)
    return (await other).text

def future(task):
    return caught(futures.ThreadPoolExecutor().submit(get, "/never").result, 0.3)

def future_of_question(task):
    with futures.ThreadPoolExecutor() as pool:
        return caught(pool.submit(task.ask, "Send it?").result, 0.3)

def some_futures(task):
    pool = futures.ThreadPoolExecutor()
    done, _ = futures.wait([pool.submit(get, path) for path in ("/quick", "/never")], timeout=2)
    return " ".join(one.result() for one in done)

def polled(task):
    job = futures.ThreadPoolExecutor().submit(lambda: (get("/once"), time.sleep(1))[0])
    results = [caught(job.result, 0.1)]
    while results[-1] == "timeout": results.append(caught(job.result, 0.1))
    return f"{results[0]} {results[-1]}"

def changes_a_list(task):
    seen = []
    job = futures.ThreadPoolExecutor().submit(lambda: (seen.append(1), time.sleep(1)))
    return f"{caught(job.result, 0.1)} {seen}"

def event(task):
    began = time.monotonic()
    return f"{threading.Event().wait(0.3)} {time.monotonic() - began >= 0.3}"

def computes(task):
    end, rounds = time.perf_counter() + 0.1, 0
    while time.perf_counter() < end: rounds += bool(sum(range(20_000)))
    return str(rounds < 1_000)

def thread(task):
    try: threading.Thread(target=print).start()
    except RuntimeError as refusal: return str("ThreadPoolExecutor" in str(refusal))

async def clocks(task):
    all = time.monotonic, time.perf_counter, asyncio.get_running_loop().time, time.time
    began = [one() for one in all]
    said = task.ask("Go on?", timeout=3600).text
    *steady, wall = [one() - before for one, before in zip(all, began)]
    return f"{said} {min(steady) > wall / 2}"

async def two_questions(task):
    replies = await asyncio.gather(*(limited(task.ask_async(one), 3600) for one in "ab"))
    return " ".join(one.text for one in replies)

def wrong_timeout(task):
    from wit_world.imports.task import ask
    try: akshi._host.runtime.call(ask, '{"parts": [{"text": "?"}], "timeout_ms": -1}')
    except akshi.Fault as fault: return fault.code

def large_file(task):
    path = task.ask("Which?").text
    with akshi.filesystem.open(path, "rb") as file:
        while file.read(1 << 17): pass
    return task.ask("Go on?").text

def goes_on(task):
    return f"{caught(task.ask, 'Send it?', timeout=4)} {time.sleep(3600)}"

def answer(task):
    found = globals()[task.text](task)
    return asyncio.run(found) if asyncio.iscoroutine(found) else found
"""
CASES = {
    **dict.fromkeys(("ask", "ask_async", "ask_in_thread", "future_of_question"), "timeout"),
    **dict.fromkeys(("fetch_in_thread", "sleep_in_thread", "block", "future"), "timeout"),
    **dict.fromkeys(("some_in_time", "some_futures", "answer_before_timer"), "/quick"),
    "quick_and_slow": "/quick timeout",
    "polled": "timeout /once",
    "changes_a_list": "timeout with the way [1]",
    "event": "False True",
    "computes": "True",
    "thread": "True",
    "wrong_timeout": "invalid",
}
ASKED = []


@pytest.fixture(scope="module")
def url():
    is_over = threading.Event()

    class Handler(QuietHandler):
        def do_GET(self):
            ASKED.append(self.path)
            if self.path == "/never":
                is_over.wait()
                return
            self.send_response(200)
            self.end_headers()
            self.wfile.write(self.path.encode())

    with LoopbackServer(Handler) as server:
        yield server.url
        is_over.set()


@pytest.fixture(scope="module")
def shelf(tmp_path_factory):
    return tmp_path_factory.mktemp("shelf", numbered=False)


@pytest.fixture(scope="module")
def node(url, shelf):
    with world.directory() as directory:
        source = directory / "source" / "clerk.py"
        source.parent.mkdir()
        source.write_text(f"URL = {url!r}{SOURCE}")
        config = (
            world.agent("clerk", source, capabilities=["http_fetch", "filesystem"])
            + f'[agents.filesystem]\nallowed = ["{shelf}"]\n'
            + f'[agents.endpoints]\nallowed = ["private GET {url}"]\n'
            + "[agents.approval]\nhttp_fetch = false\nfilesystem = false\n"
        )
        # With `workers`, a task that asks a question is parked immediately, regardless of its call
        # count.
        config += config.replace('"clerk"', '"single"') + "[agents.limits]\nworkers = 1\n"
        with world.running(node := world.node(directory, "host", config)):
            node.wait_agents_ready()
            yield node


def call(node, *arguments, **named):
    return node.process.client.call(*arguments, **named)


def sent(node, case, agent="clerk"):
    return call(node, tasks.send, f"self/{agent}", case)["id"]


def result(node, task_id):
    wait_until(lambda: call(node, tasks.get, task_id)["final"], "its end")
    task = call(node, tasks.get, task_id)
    return task["text"] or task["why"]


def wait_question(node, task_id, agent="clerk"):
    wait_until(lambda: "INPUT" in call(node, tasks.get, task_id)["state"].upper(), "a question")
    wait_until(lambda: call(node, agents.show, agent)["tasks_parked"], "a parked task")


def test_python_timeouts_fire_and_replay_identically(node):
    ids = {case: sent(node, case) for case in CASES}
    assert {case: result(node, task_id) for case, task_id in ids.items()} == CASES
    assert ASKED.count("/once") == 1
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda case: node.must("task", "replay", ids[case]), ("polled", "block")))


def test_agent_clocks_include_wait_across_restart(node):
    task_id = sent(node, "clocks")
    wait_question(node, task_id)
    node.process.terminate()
    node.process.stop()
    node.start()
    call(node, tasks.reply, task_id, "yes", wait_s=WAIT_S)
    assert result(node, task_id) == "yes True"


def test_questions_from_coroutines_are_asked_sequentially(node):
    task_id = sent(node, "two_questions")
    for reply in ("one", "two"):
        wait_question(node, task_id)
        call(node, tasks.reply, task_id, reply, wait_s=WAIT_S)
    assert result(node, task_id) == "one two"


def test_expired_question_of_parked_task_rejects_reply(node):
    task_id = sent(node, "goes_on")
    wait_question(node, task_id)
    wait_until(lambda: "WORKING" in call(node, tasks.get, task_id)["state"].upper(), "the limit")
    with pytest.raises(Exception, match="not waiting for a reply"):
        call(node, tasks.reply, task_id, "yes")
    call(node, tasks.cancel, task_id)


@pytest.mark.parametrize(
    ("mib", "said"),
    [(8, "^yes$"), (12, "'/shelf/a.log' has changed since the last attempt; .* first 8 MiB")],
)
def test_parked_task_replays_changed_file_or_fails_naming_it(node, shelf, mib, said):
    (shelf / "a.log").write_bytes(b"x" * (mib << 20))
    task_id = sent(node, "large_file", "single")
    wait_question(node, task_id, "single")
    call(node, tasks.reply, task_id, "/shelf/a.log", wait_s=WAIT_S)
    wait_question(node, task_id, "single")
    (shelf / "a.log").write_bytes(b"y")
    call(node, tasks.reply, task_id, "yes", wait_s=WAIT_S)
    assert re.search(said, result(node, task_id))
