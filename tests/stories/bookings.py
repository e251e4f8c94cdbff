"""A node whose agents book something at a site, in both tiers, and undo that when cancelled."""

import json
import sqlite3
from contextlib import closing, contextmanager
from dataclasses import dataclass

from akshi_mesh.client import connect
from tests.promises import world
from tests.promises.world import wait_until
from tests.stories.shop import GateSite

# A task's text is the name of a scenario, and a key for the requests that it makes.
_COMMON = """
import asyncio, contextlib, time, urllib.request
from concurrent.futures import ThreadPoolExecutor
import akshi

def post(key, what):
    akshi.http.fetch(f"SITE/{what}/{key}", method="POST", timeout_ms=300_000)

async def post_async(key, what):
    await akshi.http.fetch_async(f"SITE/{what}/{key}", method="POST", timeout_ms=300_000)

def library_post(key, what):
    urllib.request.urlopen(f"SITE/{what}/{key}", data=b"x").close()

def two_posts(key):
    post(key, "wait")
    library_post(key, "second")

@contextlib.contextmanager
def booked(key):
    post(key, "book")
    try:
        yield
    finally:
        akshi.step(library_post, key, "unbook")
"""
_PLAIN = """
def question(key):
    post(key, "book")
    try:
        akshi.task.ask("sure?")
        post(key, "pay")
    except akshi.Cancelled:
        post(key, "unbook")
        raise

def decision(key):
    with booked(key):
        akshi.approval(key)
        post(key, "pay")

def stubborn(key):
    with booked(key):
        for _ in range(5):
            try:
                post(key, "wait")
                akshi.step(post, key, "again")
            except BaseException:
                pass
    return "done"

def prompting(key):
    with booked(key):
        akshi.inference.prompt(key)

def napping(key):
    with booked(key):
        post(key, "ready")
        NAP(3000)

def in_step(key):
    with booked(key):
        akshi.step(two_posts, key)
        post(key, "pay")

def before_finally(key):
    try:
        post(key, "wait")
    finally:
        time.sleep(0.01)
        with ThreadPoolExecutor() as pool:
            pool.submit(post, key, "unbook").result()
    return "done"

def pooled(key):
    with booked(key), ThreadPoolExecutor(1) as pool:
        first = pool.submit(post, key, "wait")
        pool.submit(post, key, "pay")
        first.result()
        akshi.task.ask("sure?")

def subtask(key):
    akshi.a2a.request("self/shop", [key, "wait"])
    try:
        akshi.task.ask("sure?")
    finally:
        akshi.a2a.send("self/shop", [{"data": [key, "unbook"]}])

def slow_cleanup(key):
    post(key, "book")
    try:
        akshi.task.ask("sure?")
    finally:
        post(key, "first")
        akshi.approval(key)
        post(key, "unbook")

def failing(key):
    post(key, "book")
    try:
        akshi.task.ask("sure?")
    finally:
        akshi.task.ask("really?")

def broken(key):
    post(key, "book")
    try:
        akshi.approval(key)
        BUG
        post(key, "pay")
    except akshi.Cancelled:
        post(key, "unbook")
        raise

def broken_cleanup(key):
    post(key, "book")
    try:
        akshi.approval(key)
    finally:
        post(key, "first")
        akshi.http.fetch(f"SITE/unbook/{key}", method="POST", headers={"Cookie": "refused"})

def library(key):
    post(key, "book")
    try:
        akshi.task.ask("sure?")
    finally:
        with contextlib.suppress(OSError):
            library_post(key, "unbook")

def flood(key):
    post(key, "book")
    try:
        akshi.task.ask("sure?")
    finally:
        for _ in range(200):
            with contextlib.suppress(BaseException):
                post(key, "more")

def hostile(key):
    post(key, "book")
    try:
        akshi.task.ask("sure?")
    finally:
        post(key, "first")
        while True:
            with contextlib.suppress(BaseException):
                akshi.http.fetch(f"SITE/wait/{key}", timeout_ms=300_000)
            with contextlib.suppress(BaseException):
                post(key, "late")

def answer(task):
    name, key = task.text.split()
    return globals()[name](key) or "done"
"""
_ASYNC = """
async def hold(key, name, wait):
    await post_async(key, f"book-{name}")
    try:
        await wait()
        await post_async(key, "pay")
    except akshi.Cancelled:
        await asyncio.sleep(0.05)
        await asyncio.gather(post_async(key, f"unbook-{name}"))
        raise

async def calls(key):
    await asyncio.gather(
        hold(key, "a", lambda: akshi.task.ask_async("sure?")),
        hold(key, "b", lambda: akshi.approval_async(key)),
        hold(key, "c", lambda: akshi.sleep_async(3000)),
        hold(key, "d", lambda: akshi.a2a.request_async("self/shop", [key, "wait"])),
    )

async def sleeping(key):
    await hold(key, "a", lambda: akshi.sleep_async(3000))

async def grouped(key):
    async def idle():
        try:
            await asyncio.Event().wait()
        finally:
            await post_async(key, "unbook-b")

    background = asyncio.create_task(idle())
    async with asyncio.TaskGroup() as group:
        group.create_task(hold(key, "a", lambda: akshi.task.ask_async("sure?")))

async def answer(task):
    name, key = task.text.split()
    return await globals()[name](key) or "done"
"""
_SHOP = """
@akshi.typed
def answer(order: list[str]) -> str:
    post(*order)
    return "ok"
"""
_SETTINGS = """
tier = {tier}
labels = false
capabilities = {{ http_fetch = true, a2a = true, inference = true }}
peers.allowed = ["self/shop"]
endpoints.allowed = ["private {site}"]
approval.http_fetch = false
limits.wall_clock_s = 120
"""


@dataclass
class Booking:
    """One task, and what the site has got from it."""

    site: GateSite
    key: str
    task: object

    @property
    def posts(self):
        paths = [path.split("/") for path in self.site.posts]
        return [path[1] for path in paths if path[2] == self.key]

    def wait_posts(self, *names):
        wait_until(lambda: set(names) <= set(self.posts) or self.is_final, f"posts {names}")
        assert not self.is_final, self.task.info()

    @property
    def is_final(self):
        return self.task.info()["final"]

    def wait_question(self):
        wait_until(lambda: self.task.info()["question"] or self.is_final, "question")
        assert not self.is_final, self.task.info()

    def open_gate(self):
        self.site.wait_reached(self.key)
        self.site.open(self.key)

    def ending(self):
        """Wait for the end, and return the task's state and outcome."""
        wait_until(lambda: self.is_final, f"end of {self.key}")
        info = self.task.info()
        print(info["why"], self.posts)  # for a failed assertion
        return info["state"].removeprefix("TASK_STATE_").lower(), info["outcome"]


@dataclass
class Agency:
    node: world.Node
    site: GateSite
    count: int = 0

    def new_client(self, name):
        terms = ("--allow", "a2a:*", "--cap", "http_fetch", "--json")
        (app,) = self.node.must("client", "add", name, *terms).objects
        return connect(app["mcp_url"].removesuffix("/mcp"), token=app["token"])

    def send(self, agent, scenario, client=None, **options):
        self.count += 1
        key = f"k{self.count}"
        task = (client or self.node.process.client).send(
            f"self/{agent}", f"{scenario} {key}", **options
        )
        return Booking(self.site, key, task)

    def cancel(self, booking):
        """Cancel a task, and wait until its agent's node knows of that."""
        booking.task.cancel()
        sql = "SELECT cancel FROM tasks_received WHERE id = unhex(?)"
        with closing(sqlite3.connect(f"file:{self.node.home}/node.db?mode=ro", uri=True)) as db:
            wait_until(lambda: db.execute(sql, (booking.task.id,)).fetchone()[0], "cancellation")

    def request_for(self, booking):
        def pending():
            requests = self.node.must("approvals", "list", "--json").objects
            return [one["id"] for one in requests if json.dumps(booking.key) in one["request"]]

        wait_until(pending, f"decision on {booking.key}")
        return pending()[0]

    def wait_paused(self, booking):
        def is_paused():
            return booking.task.id in self.node.must("task", "list", "--paused", "--json").out

        wait_until(lambda: booking.is_final or is_paused(), "pause")
        assert not booking.is_final, booking.task.info()

    def crash(self):
        self.node.process.kill()
        self.node.start(listen=self.node.address)


_ROUTE = """
[[router.routes]]
name = "local"
provider = "openai"
model = "slow"
base_url = "{site}/wait/model"
"""


def agents_in(at, site):
    """Write the agents' files into the folder `at`, and return their configuration."""
    config = _ROUTE.format(site=site.url)
    sources = {"plain": _PLAIN, "async": _ASYNC}
    agents = [(f"{name}{tier}", tier, sources[name]) for name in sources for tier in (1, 2)]
    for name, tier, source in [*agents, ("shop", 1, _SHOP)]:
        # In tier 2, `time.sleep` makes no host call.
        filled = source.replace("NAP", "time.sleep" if tier == 1 else "akshi.sleep")
        (at / f"{name}.py").write_text((_COMMON + filled).replace("SITE", site.url))
        settings = _SETTINGS.format(tier=tier, site=site.url)
        config += world.agent(name, at / f"{name}.py", settings=settings)
    return config


@contextmanager
def running_site():
    with GateSite() as site:
        yield site


@contextmanager
def running_agency():
    with world.directory() as at, running_site() as site:
        node = world.node(at, "agency", agents_in(at, site))
        with world.running(node):
            node.wait_agents_ready()
            yield Agency(node, site)
