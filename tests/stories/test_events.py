"""Events reach waiting tasks of both tiers on real nodes, and only from the right sender."""

import sqlite3
import sys
import textwrap
from contextlib import closing, contextmanager
from dataclasses import dataclass

import pytest

from akshi_mesh.client import connect
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.promises import world
from tests.promises.world import wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import out_of
from tests.stories.shop import GateSite

pytestmark = [pytest.mark.slow, needs_jail]
both_tiers = pytest.mark.parametrize("tier", [1, 2])

# The agent runs its message as Python, and returns the variable `out`.
SOURCE = """
import asyncio
import akshi
from akshi import database, notify, receive, receive_async

def fault(call, *arguments, **named):
    try:
        call(*arguments, **named)
    except akshi.Fault as refused:
        return refused.code

def drain(key, **named):
    found = []
    try:
        while True:
            found.append(receive(key, timeout=0, **named))
    except TimeoutError:
        return found

def answer(task):
    names = globals() | {"task": task}
    exec(task.data or task.text, names)
    return {"out": names.get("out")}
"""
AGENT = """
[[agents]]
name = "{name}"
source = "../puppet.py"
tier = {tier}
peers.allowed = ["self/claims*"]
"""
CLAIMS = """
capabilities = { a2a = true, database = true, journal = true }
limits = { memory_mb = 256, workers = 1 }
"""
VAULT = """
capabilities = {{ filesystem = true, http_fetch = true }}
filesystem.allowed = ["{at}/notes"]
endpoints.allowed = ["private {site}"]
labels.public = ["{site}"]
"""
QUOTA = 20
NODE = f"""
from akshi_mesh.program.main import main
from akshi_mesh.features.agents.running import events

events.PER_PARTY_MAX = {QUOTA}
raise SystemExit(main())
"""


@dataclass
class Firms:
    insurer: world.Node
    shop: world.Node
    rival: world.Node
    site: GateSite

    def send(self, code, agent="claims1", by=None):
        """Send `code` as the insurer's owner, or `by` another node or an API client."""
        client = (by or self.insurer).process.client if not hasattr(by, "send") else by
        node = "insurer" if isinstance(by, world.Node) else "self"
        return client.send(f"{node}/{agent}", textwrap.dedent(code))

    def run(self, code, agent="claims1", by=None):
        return out_of(self.send(code, agent, by))

    def waiting(self, code, agent="claims1", by=None):
        task = self.send(code, agent, by)
        wait_until(lambda: "it waits for an event from" in self.why(task), "the wait for an event")
        return task

    def why(self, task):
        why = self.insurer.type("why", task.id).out
        assert not task.info()["final"], why
        return why

    def rows(self, sql, *params):
        path = f"file:{self.insurer.home}/node.db?mode=ro"
        with closing(sqlite3.connect(path, uri=True)) as database:
            return database.execute(sql, params).fetchall()

    def stored(self, key):
        return len(self.rows("SELECT 1 FROM task_events WHERE key = ?", key))

    def admit(self, firm):
        self.insurer.trust(firm, "a2a:*", caps=("a2a", "database", "journal"))

    @contextmanager
    def api_client(self, name):
        add = ("client", "add", name, "--allow", "a2a:claims1", "--cap", "database", "--json")
        (added,) = self.insurer.must(*add).objects
        with connect(added["mcp_url"].removesuffix("/mcp"), token=added["token"]) as client:
            yield client


@pytest.fixture(scope="module")
def firms():
    with world.directory() as at, GateSite() as site:
        (at / "puppet.py").write_text(SOURCE)
        (at / "notes").mkdir()
        (at / "notes/rent.txt").write_text("940")
        config = "".join(AGENT.format(name=f"claims{tier}", tier=tier) + CLAIMS for tier in (1, 2))
        config += AGENT.format(name="front", tier=1) + "capabilities.a2a = true\n"
        config += AGENT.format(name="spare", tier=1) + AGENT.format(name="unused", tier=1)
        config += AGENT.format(name="vault", tier=1) + VAULT.format(at=at, site=site.url)
        nodes = world.node(at, "insurer", config), world.node(at, "shop"), world.node(at, "rival")
        firms = Firms(*nodes, site)
        firms.insurer.process.command = (sys.executable, "-I", "-c", NODE)
        with world.running(*nodes):
            for firm in (firms.shop, firms.rival):
                firms.admit(firm)
                firm.trust(firms.insurer)
            firms.insurer.wait_agents_ready()
            yield firms


@both_tiers
def test_waiting_task_gives_way_to_its_notifier_and_ignores_other_firms(firms, tier):
    agent = f"claims{tier}"
    code = """
    database.query("SELECT 1")
    out = receive(task.id, sender="shop/garage", timeout=3_600)
    """
    task = firms.waiting(code, agent)
    assert "it waits for an event from shop" in firms.why(task)
    for forger in (firms.rival, None):
        firms.run(f"database.query('SELECT 1'); notify('{task.id}', 'forged')", agent, forger)
    assert "it is parked, and waits for an event" in firms.why(task)
    notifier = firms.send(f"out = notify('{task.id}', {{'cost': 7}})", agent, firms.shop)
    assert (out_of(notifier), out_of(task)) == (None, {"cost": 7})
    for each, expected in ((task, ("shop", "ended")), (notifier, ("", "sent"))):
        timeline = firms.insurer.process.client.call(tasks.timeline, each.id)
        assert [(row["name"], row["status"]) for row in timeline if row["kind"] == "event"] == [
            expected
        ]


@both_tiers
def test_early_events_come_in_order_once_and_only_for_their_agent_key_and_sender(firms, tier):
    agent = f"claims{tier}"
    firms.run("for n in range(3): notify('early', n)", agent, firms.shop)
    assert firms.run("out = drain('early', sender='shop')", "front") == []
    assert firms.run("out = drain('early') + drain('earl', sender='shop')", agent) == []
    assert firms.run("out = drain('early')", agent, firms.rival) == []
    assert firms.run("out = drain('early', sender=task.sender)", agent, firms.shop) == [0, 1, 2]
    assert firms.run("out = drain('early')", agent, firms.shop) == []


def test_local_agent_that_forwards_a_task_does_not_lend_it_the_owners_name(firms):
    code = "akshi.a2a.request('self/claims1', 'notify(\"forwarded\", 1)')"
    firms.run(code, "front", firms.rival)
    code = "out = [drain('forwarded', sender=name) for name in ('self', 'self/front', 'rival')]"
    assert firms.run(code) == [[], [], [1]]


def test_one_event_ends_one_of_two_waits(firms):
    both = [firms.waiting("out = receive('shared')") for _ in range(2)]
    firms.run("notify('shared', 1)")
    wait_until(lambda: any(task.info()["final"] for task in both), "the first task")
    (other,) = (task for task in both if not task.info()["final"])
    wait_until(lambda: "parked, and waits for an event" in firms.why(other), "its next wait")
    firms.run("notify('shared', 2)")
    assert sorted(map(out_of, both)) == [1, 2]


@both_tiers
def test_timeouts_lose_no_event_and_leave_no_open_call(firms, tier):
    code = """
    async def main():
        for _ in range(3):
            try:
                await asyncio.wait_for(receive_async("late"), 0.05)
            except TimeoutError:
                pass
        notify("late", 1)
        both = asyncio.gather(receive_async("late"), receive_async("later"))
        await asyncio.sleep(0.05)
        notify("later", 2)
        return await both

    try:
        receive("late", timeout=0.1)
    except TimeoutError:
        out = asyncio.run(main())
    receive("last", sender="shop")
    """
    task = firms.send(code, f"claims{tier}")

    wait_until(lambda: "an event from shop" in firms.why(task), "the last wait")
    why = firms.why(task)
    assert why.count("it waits for an event") == 1, why
    firms.run("notify('last')", f"claims{tier}", firms.shop)
    assert out_of(task) == [1, 2]


@both_tiers
def test_receive_is_refused_after_a_write_or_for_an_unknown_sender(firms, tier):
    code = """
    senders = ("nobody", "self/client.nobody", "@gpu", "did:key:x", "a b")
    out = [fault(receive, "k", sender=sender) for sender in senders]
    notify("written")
    database.execute("CREATE TABLE claims (id)")
    out.append(fault(receive, "written"))
    """
    assert firms.run(code, f"claims{tier}") == [*["not-allowed"] * 2, *["invalid"] * 4]
    assert firms.run("out = drain('written')", f"claims{tier}") == [None]


@both_tiers
def test_cancellation_ends_the_wait_and_takes_no_event(firms, tier):
    agent = f"claims{tier}"
    code = """
    notify("booked", 1)
    try:
        try:
            receive("never")
        except akshi.Cancelled:
            notify("booked", 2)
        receive("booked")
    except akshi.Cancelled:
        notify("booked", 3)
    notify("booked", 4)
    """
    task = firms.waiting(code, agent)
    task.cancel()
    wait_until(lambda: task.info()["final"], "the cleanup")
    assert task.info()["state"] == "TASK_STATE_CANCELED", task.info()
    assert firms.run("out = drain('booked')", agent) == [1, 2, 3]


@both_tiers
def test_bug_after_an_event_pauses_the_task_but_a_timeout_fails_it(firms, tier):
    agent = f"claims{tier}"
    late = firms.send("receive('never', timeout=0.1)", agent)
    broken = firms.send("notify('bug', 0); out = 1 / receive('bug')", agent)
    wait_until(lambda: broken.info()["final"] or broken.info()["is_held"], "the pause")
    assert broken.info()["is_held"], broken.info()
    firms.insurer.must("task", "cancel", broken.id)
    wait_until(lambda: late.info()["final"] or late.info()["is_held"], "the failure")
    assert late.info()["state"] == "TASK_STATE_FAILED", late.info()


def test_private_label_follows_an_event_also_through_a_replay(firms):
    read = "akshi.filesystem.read_file('/notes/rent.txt').decode()"
    firms.run(f"notify('clean'); notify('rent', {read})", "vault")
    # A URL that the owner has typed would need no approval.
    fetch = f"out = akshi.http.fetch('{firms.site.url}/' + task.id).status"
    assert firms.run(f"receive('clean'); {fetch}", "vault") == 200
    task = firms.waiting(f"receive('rent'); receive('go'); {fetch}", "vault")
    firms.run("notify('go')", "vault")

    def pending():
        return list(firms.insurer.process.client.call(approvals.list_, state="pending"))

    wait_until(lambda: task.info()["final"] or pending(), "the request")
    (request,) = pending()
    assert "notes" in firms.insurer.must("approvals", "show", request["id"]).out
    task.cancel()


def test_api_client_matches_by_its_token(firms):
    with firms.api_client("ed") as ed, firms.api_client("flo") as flo:
        firms.run("for n in range(3): notify('of ed', n)", by=ed)
        assert firms.run("out = drain('of ed')", by=flo) == firms.run("out = drain('of ed')") == []
        assert firms.run("out = receive('of ed')", by=ed) == 0
        assert firms.run("out = receive('of ed', sender='self/client.ed')") == 1
    task = firms.waiting("receive('for ed', sender='self/client.ed')")
    with firms.api_client("ed") as new_ed:
        assert firms.stored("of ed") == 0
        firms.run("notify('for ed')", by=new_ed)
    assert "parked, and waits for an event" in firms.why(task)
    firms.insurer.must("client", "remove", "ed")
    assert firms.stored("for ed") == 0
    task.cancel()


def test_firm_uses_up_only_its_own_quota_and_its_removal_deletes_its_events(firms):
    code = f"out = [fault(notify, 'flood') for _ in range({QUOTA + 1})]"
    assert firms.run(code, "front", firms.rival) == [*[None] * QUOTA, "rate-limited"]
    firms.run("notify('flood')", "front", firms.shop)
    firms.run("notify('flood')", "claims1", firms.rival)
    firms.insurer.must("trust", "remove", "rival")
    assert firms.stored("flood") == 1
    firms.admit(firms.rival)


def test_erasing_a_task_deletes_its_events_and_those_of_its_subtasks(firms):
    code = "notify('erased', 'zqx1'); akshi.a2a.request('self/claims1', 'notify(\"erased\")')"
    erased, kept = (firms.send(code, "front", firms.shop) for _ in range(2))
    assert (out_of(erased), out_of(kept), firms.stored("erased")) == (None, None, 4)
    firms.shop.must("task", "remove", erased.id, "--yes")
    wait_until(lambda: firms.stored("erased") == 2, "the erasure")
    first_ids = firms.rows("SELECT first_task_id FROM task_events WHERE key = 'erased'")
    assert set(first_ids) == {(bytes.fromhex(kept.id),)}


def test_erasing_a_task_ends_the_cleanup_of_its_subtask_and_erases_that_too(firms):
    child = (
        "notify('cut')\ntry: task.ask('zqx2?')\nexcept akshi.Cancelled: akshi.sleep(3_600); raise"
    )
    code = f"""
    out = akshi.a2a.send('self/claims1', {child!r})
    akshi.a2a.wait([out], 60_000)
    akshi.a2a.cancel(out)
    """
    parent = firms.send(code, "front", firms.shop)
    subtask = bytes.fromhex(out_of(parent))
    row = "SELECT finished_ms IS NOT NULL, title = '' FROM tasks_received WHERE id = ?"
    assert firms.rows(row, subtask) == [(0, 0)]
    firms.shop.must("task", "remove", parent.id, "--yes")
    wait_until(lambda: firms.rows(row, subtask) == [(1, 1)], "the erasure of the subtask")


def test_waits_and_events_survive_a_kill_but_not_a_removal_meanwhile(firms):
    code = "out = [receive('first'), receive('second')]"
    waiting = {}
    for agent in ("claims1", "claims2"):
        firms.run("notify('first', 1); notify('first', 'again')", agent, firms.shop)
        waiting[agent] = firms.waiting(code, agent, firms.shop)
    for agent in ("spare", "unused"):
        firms.run("notify('removed')", agent)
    firms.run("notify('removed')", by=firms.rival)
    with firms.api_client("gus") as gus:
        firms.run("notify('removed')", by=gus)
    firms.insurer.must("agents", "remove", "spare", "--yes")
    assert firms.stored("removed") == 3
    address = firms.insurer.address
    firms.insurer.process.kill()
    firms.insurer.must("agents", "remove", "unused", "--yes")
    assert firms.stored("removed") == 2  # an agent that is added next must not inherit it
    firms.insurer.must("trust", "remove", "rival")
    firms.insurer.must("client", "remove", "gus")
    firms.insurer.start(listen=address)
    assert firms.stored("removed") == 0
    firms.admit(firms.rival)
    for agent, task in waiting.items():
        firms.run("notify('second', 2)", agent, firms.shop)
        assert out_of(task) == [1, 2]
    assert firms.stored("first") == 2
