"""Programs whose path depends on the order of their results, as source text for any host.

Each program adds what it sees to the list `seen`, and passes that list to `akshi.approval` or to a
step. So a replay that sees anything else also fails as nondeterministic.
"""

import random
import textwrap

STEPS = """
import asyncio, concurrent.futures as futures, time, uuid
seen = []

def quote(name, seconds):
    time.sleep(seconds)
    return name

async def quote_async(name, seconds):
    await asyncio.sleep(seconds)
    return name

def new_id(seconds=0):
    time.sleep(seconds)
    return uuid.uuid4().hex[:8]

def size_of(entries):
    return len(entries)

async def line(name, seconds, hops=0):
    seen.append(["quote", await akshi.step_async(quote_async, name, seconds)])
    for _ in range(hops):
        await asyncio.sleep(0)
    seen.append(["id of " + name, await akshi.step_async(new_id)])

def thread_line(name, seconds):
    seen.append(["quote", akshi.step(quote, name, seconds)])
    seen.append(["id of " + name, akshi.step(new_id)])

async def gathered(lines):
    await asyncio.gather(*(line(*given) for given in lines))

async def first_of_tasks(quotes):
    tasks = [asyncio.create_task(akshi.step_async(quote_async, *given)) for given in quotes]
    for task in asyncio.as_completed(tasks):
        seen.append(["quote", await task])

async def decided_beside(name, seconds):
    async def decide():
        await akshi.approval_async(name)
        seen.append(["approved", name])
    await asyncio.gather(line(name, seconds), decide())

async def cancelled(function, name, seconds, timeout):
    try:
        async with asyncio.timeout(timeout):
            seen.append(["timed " + name, await akshi.step_async(function, name, seconds)])
    except TimeoutError:
        seen.append(["timed " + name, "list price"])

async def outwaited(name, seconds, timeout):
    task = asyncio.create_task(akshi.step_async(quote_async, name, seconds))
    done, _ = await asyncio.wait([task], timeout=timeout)
    await task
    seen.append(["timed " + name, name if done else "list price"])

def mapped(lines):
    with futures.ThreadPoolExecutor() as pool:
        list(pool.map(thread_line, *zip(*lines)))

def first_of_threads(quotes):
    with futures.ThreadPoolExecutor() as pool:
        jobs = [pool.submit(akshi.step, quote, *given) for given in quotes]
        for job in futures.as_completed(jobs):
            seen.append(["quote", job.result()])

def thread_outwaited(name, seconds, timeout):
    with futures.ThreadPoolExecutor() as pool:
        try:
            price = pool.submit(akshi.step, quote, name, seconds).result(timeout)
        except TimeoutError:
            price = "list price"
    seen.append(["timed " + name, price])

def in_worker(function, *arguments):
    with futures.ThreadPoolExecutor() as pool:
        pool.submit(function, *arguments).result()

def run(*coroutines):
    async def together():
        await asyncio.gather(*coroutines)
    asyncio.run(together())
"""
# Each program, and the start of what it sees. The slow step always begins first.
CASES = {
    "gather": ("run(gathered([('a', 0.4), ('b', 0)]))", ["quote", "b"]),
    "tasks": ("run(first_of_tasks([('a', 0.4), ('b', 0)]))", ["quote", "b"]),
    "threads": ("first_of_threads([('a', 0.4), ('b', 0)])", ["quote", "b"]),
    "timeout": ("run(cancelled(quote_async, 'a', 30, 0.1))", ["timed a", "list price"]),
    "thread timeout": ("run(cancelled(quote, 'a', 0.5, 0.1))", ["timed a", "list price"]),
    "wait": ("run(outwaited('a', 0.5, 0.1))", ["timed a", "list price"]),
    "future": ("thread_outwaited('a', 0.5, 0.1)", ["timed a", "list price"]),
    "worker": ("in_worker(thread_outwaited, 'a', 0.5, 0.1)", ["timed a", "list price"]),
}
END = "\nakshi.approval('book', data=seen)\nout = seen\n"


def case(name):
    return STEPS + CASES[name][0] + END


def generated(seed, unit_s=0.01):
    """Return a random program, whose steps take up to four times `unit_s`."""
    chance = random.Random(seed)
    names = (f"n{number}" for number in range(1_000))

    def one():
        return next(names), round(chance.uniform(0, 4 * unit_s), 4)

    def some():
        return [one() for _ in range(chance.randint(2, 4))]

    def timed():
        # A step that is close to its limit could end either way after a kill, in any host.
        return chance.choice([(*one(), 30), (next(names), 15 * unit_s, unit_s)])

    coroutines = [
        lambda: f"gathered({[(*given, chance.randint(0, 9)) for given in some()]})",
        lambda: f"first_of_tasks({some()})",
        lambda: f"decided_beside{one()}",
        lambda: f"cancelled(quote_async, *{timed()})",
        lambda: f"outwaited{timed()}",
    ]
    blocks = [
        *[lambda: f"run({', '.join(make() for make in chance.choices(coroutines, k=2))})"] * 3,
        lambda: f"mapped({some()})",
        lambda: f"first_of_threads({some()})",
        lambda: f"thread_outwaited{timed()}",
    ]
    body = "".join(
        f"{make()}\nakshi.step(size_of, list(seen))\n"
        for make in chance.choices(blocks, k=chance.randint(1, 3))
    )
    return STEPS + body + END


_WITHOUT_HOST = textwrap.dedent("""
    import inspect
    class akshi:
        def step(function, *arguments):
            return function(*arguments)
        async def step_async(function, *arguments):
            value = function(*arguments)
            return await value if inspect.iscoroutine(value) else value
        def approval(summary, data=None):
            pass
        async def approval_async(summary):
            pass
""")


def in_plain_python(program):
    """Return what `program` sees if a step is a plain call."""
    names = {}
    exec(_WITHOUT_HOST + program, names)
    return names["out"]


def without_chance(seen):
    """Return what no order and no random ID can change about a run."""
    ids = [value for what, value in seen if what.startswith("id of")]
    assert len(set(ids)) == len(ids), "two lines got the result of one step"
    return sorted((what, value if what in ("quote", "approved") else "") for what, value in seen)
