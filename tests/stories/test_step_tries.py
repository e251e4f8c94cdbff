"""A step that meets an outage, or is repeatable, gets further tries in both tiers."""

import time
from contextlib import closing, contextmanager

import pytest

from akshi_mesh.client import NotCompleted, OutcomeUnknown, Rejected
from akshi_mesh.features.approvals import operations as approvals
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import WAIT_S, reserved_port, wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import _ASYNC, _PUPPET, Tier, out_of

pytestmark = [pytest.mark.slow, needs_jail]

AGENT = """
[[agents]]
name = "plain{tier}"
source = "../puppet.py"
tier = {tier}
labels = false
capabilities = {{ http_fetch = true, journal = true }}
endpoints.allowed = ["private http://127.0.0.1:{site}/a", "private http://127.0.0.1:{late}/a"]
journals.allowed = ["board{tier}", "counts{tier}"]
journals.writable = ["board{tier}", "counts{tier}"]
approval.http_fetch = false

[[journals]]
name = "board{tier}"

[[journals]]
name = "counts{tier}"
"""
ASKING = """
[[agents]]
name = "asking"
source = "../puppet.py"
capabilities.http_fetch = true
endpoints.allowed = ["private http://127.0.0.1:{site}/a", "private http://127.0.0.1:{late}/a"]
approval.http_fetch = true
"""
# `await` makes the text a coroutine, which the agent expects.
START = "await asyncio.sleep(0)\nimport urllib.request\n"


class Bank(QuietHandler):
    """Answers a path with `hang`, `drop` or `busy` badly the first time, or `always`."""

    def do_POST(self):
        self.server.paths.append(self.path)
        is_bad = "always" in self.path or self.server.paths.count(self.path) == 1
        if is_bad and "hang" in self.path:
            self.rfile.read()  # until the node is killed
        elif not (is_bad and "drop" in self.path):
            self.send_body(503 if is_bad and "busy" in self.path else 200, b"")


@contextmanager
def running_bank(port=0):
    bank = LoopbackServer(Bank, port)
    bank.paths = []
    with bank:
        yield bank


@pytest.fixture(scope="module")
def late_port():
    """A port that refuses connections, until a test runs a bank there."""
    with closing(reserved_port()) as reserved:
        yield reserved.getsockname()[1]


@pytest.fixture(scope="module")
def tiers(late_port):
    with world.directory() as at, running_bank() as bank:
        (at / "puppet.py").write_text(_PUPPET + _ASYNC)
        ports = {"site": bank.server_port, "late": late_port}
        agents = "".join(AGENT.format(tier=tier, **ports) for tier in (1, 2))
        node = world.node(at, "ann", agents + ASKING.format(**ports))
        with world.running(node):
            yield [Tier(number, node, bank, None) for number in (1, 2)]


@pytest.fixture
def send(tiers, late_port):
    """Send code to both tiers at once, so that their pauses overlap."""

    def send(code):
        late = f"'http://127.0.0.1:{late_port}'"
        return [tier.send(START + tier.filled(code).replace("LATE", late)) for tier in tiers]

    return send


def failure(task):
    with pytest.raises(NotCompleted) as failed:
        task.result(wait_s=WAIT_S)
    return failed.value


def approve(task, client, *, after_s=0):
    def pending():
        assert not task.info()["final"], task.info()["why"]
        return list(client.call(approvals.list_, state="pending"))

    wait_until(pending, "a request for approval")
    time.sleep(after_s)
    (request,) = pending()
    client.call(approvals.answer, [request["id"]], hashes=[request["hash"]], decision="approve")


def posts(tiers, name):
    return [tier.site.paths.count(f"/a/{name}{tier.number}") for tier in tiers]


def test_step_whose_connection_is_refused_waits_and_acts_once(tiers, send, late_port):
    tasks = send("""
    def book():
        journal.open("boardTIER").append("note", "booked late")
        return urllib.request.urlopen(LATE + "/a/lateTIER", data=b"").status
    out = akshi.step(book)
    """)

    def failed_tasks():
        records = tiers[0].node.must("audit", "tail", "-n", "100", "--json").objects
        return {line["task_id"] for line in records if line["function"] == "step.end"}

    wait_until(lambda: failed_tasks() >= {task.id for task in tasks}, "a failed try in each tier")
    with running_bank(late_port) as bank:
        assert list(map(out_of, tasks)) == [200, 200]
    assert sorted(bank.paths) == ["/a/late1", "/a/late2"]
    for tier in tiers:
        assert tier.node.must("journal", "read", tier.own("board")).out.count("booked late") == 1


def test_step_that_has_acted_is_not_repeated_and_only_it_is_said_to_have_run(tiers, send):
    tasks = send("""
    def pay():
        http.fetch(SITE + "/a/actedTIER", method="POST")
        http.fetch(LATE + "/a/mail", method="POST")
    def book():
        raise akshi.GiveUp(fault(http.fetch, LATE + "/a/book", method="POST"))
    assert fault(akshi.step, pay) == "unavailable"
    akshi.step(book)
    """)
    for task in tasks:
        assert failure(task).task["why"].endswith("were not undone: pay")
    assert posts(tiers, "acted") == [1, 1]


@pytest.mark.parametrize("way", ["process", "thread"])
def test_step_is_not_repeated_after_a_post_that_does_not_name_it(tiers, late_port, way):
    code = f"""
    import multiprocessing, threading
    is_open, is_due, has_failed = (threading.Event() for _ in range(3))
    def post():
        urllib.request.urlopen(SITE + "/a/{way}-ofTIER", data=b"")
    sender = threading.Thread(target=lambda: is_due.wait() and post())
    if "{way}" == "thread":
        sender.start()
    def pay():
        if is_due.is_set():
            raise akshi.GiveUp("repeated")
        is_open.wait()
        is_due.set()
        helper = sender
        if "{way}" == "process":
            (helper := multiprocessing.Process(target=post)).start()
        helper.join()
        has_failed.set()
        http.fetch("http://127.0.0.1:{late_port}/a/mail")
    def beside():
        is_open.set()
        has_failed.wait()
    await asyncio.gather(akshi.step_async(beside), akshi.step_async(pay))
    """
    task = tiers[1].send(START + tiers[1].filled(code))
    assert failure(task).task["why"].startswith("unavailable")
    assert posts(tiers, f"{way}-of") == [0, 1]


def test_repeatable_step_survives_a_kill_during_its_post_and_leaves_no_doubt(tiers, send):
    tasks = send("""
    @akshi.repeatable(within=3_600)
    def pay(key):
        headers = {"Idempotency-Key": key}
        return http.fetch(SITE + "/a/hangTIER", method="POST", headers=headers).status
    raise akshi.Rejected(f"paid with {akshi.step(pay, task.id)}")
    """)
    wait_until(lambda: posts(tiers, "hang") == [1, 1], "both requests")
    node = tiers[0].node
    node.process.kill()
    node.start(listen=node.address)
    for task in tasks:
        rejected = failure(tiers[0].client.task(task.id))
        assert (type(rejected), rejected.task["why"]) == (Rejected, "paid with 200")
    assert posts(tiers, "hang") == [2, 2]


def test_doubtful_try_is_unknown_once_the_time_for_repeats_has_ended(tiers, send):
    tasks = send("""
    @akshi.repeatable(within=2.9)
    def pay():
        http.fetch(SITE + "/a/drop-firstTIER", method="POST")
        raise ValueError("a later try fails in another way")
    raise akshi.Rejected(fault(akshi.step, pay))
    """)
    for task in tasks:
        unknown = failure(task)
        assert type(unknown) is OutcomeUnknown
        assert unknown.task["why"].startswith("unknown")


def test_success_does_not_clear_the_doubt_of_another_step(tiers, send):
    tasks = send("""
    async def post(name):
        await http.fetch_async(SITE + "/a/" + name, method="POST")
    @akshi.repeatable(within=60)
    async def pay():
        await post("drop-ownTIER")
    steps = akshi.step_async(pay), akshi.step_async(post, "drop-otherTIER")
    await asyncio.gather(*steps, return_exceptions=True)
    raise akshi.Rejected("no")
    """)
    assert [type(failure(task)) for task in tasks] == [OutcomeUnknown] * 2
    assert posts(tiers, "drop-own") + posts(tiers, "drop-other") == [2, 2, 1, 1]


@pytest.mark.parametrize("way", ["coroutines", "threads"])
def test_failed_tries_leave_nothing_behind_when_steps_overlap(tiers, send, way):
    tasks = send(f"""
    from concurrent.futures import ThreadPoolExecutor
    @akshi.repeatable(within=60)
    def pay(name):
        journal.append("{way}", name)
        akshi.records("countsTIER").update("{way}" + name, {{"count": akshi.Add(1)}})
        akshi.task.attach({{"text": "receipt " + name}})
        urllib.request.urlopen(SITE + "/a/{way}TIER" + name, data=b"")
    names = ["busy", "fine", "drop"]
    if "{way}" == "threads":
        list(ThreadPoolExecutor().map(lambda name: akshi.step(pay, name), names))
    else:
        await asyncio.gather(*(akshi.step_async(pay, name) for name in names))
    entries = sorted(entry.text for entry in journal.read()[0] if entry.tag == "{way}")
    counts = akshi.records("countsTIER")
    out = entries, [counts.get("{way}" + name).value["count"] for name in names]
    """)
    for task in tasks:
        assert out_of(task) == [["busy", "drop", "fine"], [1, 1, 1]]
        assert str(task.info()["result"]).count("receipt") == 3


def test_refusal_is_not_repeated_even_if_a_library_hides_it(tiers, send):
    tasks = send("""
    @akshi.repeatable(within=3_600)
    def pay():
        http.fetch(SITE + "/a/refusedTIER", method="POST")
        urllib.request.urlopen(SITE + "/forbidden", data=b"")
    akshi.step(pay)
    """)
    assert [type(failure(task)) for task in tasks] == [NotCompleted] * 2
    assert posts(tiers, "refused") == [1, 1]


def test_timeline_does_not_show_a_step_that_timed_out_as_done(send):
    tasks = send("""
    async def quote():
        await asyncio.sleep(600)
    try:
        await asyncio.wait_for(akshi.step_async(quote), 1)
    except TimeoutError:
        out = "list price"
    """)
    for task in tasks:
        assert out_of(task) == "list price"
        steps = [entry for entry in task.timeline() if entry["kind"] == "step"]
        assert [(step["name"], step["status"]) for step in steps] == [("quote", "unfinished")]


def test_request_of_a_try_that_has_become_late_is_not_sent(tiers, send):
    tasks = send("""
    tried = []
    def post(name):
        http.fetch(SITE + "/a/delayedTIER", method="POST")
    async def post_async(name):
        await http.fetch_async(SITE + "/a/delayedTIER", method="POST")
    @akshi.repeatable(within=5)
    async def pay(name):
        tried.append(name)
        if tried.count(name) == 1:
            raise ValueError
        await asyncio.sleep(4.5)
        await (post_async(name) if name == "started" else asyncio.to_thread(post, name))
    async def beside():
        await asyncio.sleep(6)
        await http.fetch_async(SITE + "/a/besideTIER", method="POST")
    steps = [akshi.step_async(pay, name) for name in ("started", "thread")]
    *errors, _ = await asyncio.gather(*steps, beside(), return_exceptions=True)
    out = ["time for repeats" in str(error) for error in errors]
    """)
    assert list(map(out_of, tasks)) == [[True, True]] * 2
    assert (posts(tiers, "delayed"), posts(tiers, "beside")) == ([0, 0], [1, 1])


@pytest.mark.job("extended")
def test_repeat_that_is_approved_too_late_is_not_sent(tiers):
    code = """
    @akshi.repeatable(within=6)
    def pay():
        http.fetch(SITE + "/a/drop-approvedTIER", method="POST")
    akshi.step(pay)
    """
    tier = tiers[0]
    client = tier.node.process.client
    task = client.send("self/asking", START + tier.filled(code))
    approve(task, client)
    approve(task, client, after_s=6)
    unknown = failure(task)
    assert type(unknown) is OutcomeUnknown
    assert "time for repeats" in unknown.task["why"]
    assert posts(tiers, "drop-approved") == [1, 0]


@pytest.mark.parametrize(("method", "kind"), [("POST", OutcomeUnknown), ("GET", NotCompleted)])
def test_cancellation_between_two_tries_is_unknown_after_a_change(send, method, kind):
    tasks = send(f"""
    @akshi.repeatable(within=3_600)
    def pay():
        http.fetch(SITE + "/a/always-busyTIER", method="{method}")
        raise ValueError("the bank's gateway has failed")
    http.fetch(SITE + "/a/bookTIER", method="POST")
    akshi.step(pay)
    """)
    for task in tasks:
        wait_until(lambda task=task: "failed" in str(task.timeline()), "a failed try")
        task.cancel()
    for task in tasks:
        ended = failure(task)
        assert (type(ended), ended.task["state"]) == (kind, "TASK_STATE_CANCELED")


def test_approved_request_that_met_an_outage_is_asked_again_after_a_resume(tiers, late_port):
    node = tiers[0].node
    client = node.process.client
    post = f"http.fetch('http://127.0.0.1:{late_port}/a/resumed', method='POST')"
    task = client.send("self/asking", f"{START}akshi.approval('Pay?')\nout = {post}.status")
    for _ in ("the decision", "the request"):
        approve(task, client)
    wait_until(lambda: task.info()["is_held"], "the pause")
    with running_bank(late_port) as bank:
        node.must("task", "resume", task.id)
        approve(task, client)
        assert out_of(task) == 200
    assert bank.paths == ["/a/resumed"]
