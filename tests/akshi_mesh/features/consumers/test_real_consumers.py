"""Real nodes give an agent each entry once, across kills, retention and failures."""

import json
import re
import shlex
import sys
import threading
import time
from contextlib import closing, contextmanager
from http.server import HTTPServer

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.process.config_change import changing
from sync.storage.database import Database
from testnet.clock import ShiftedClock
from tests.brokers import needs_broker
from tests.forks import running_fleet
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.journal_erasing import new_secret, wait_purged
from tests.promises.world import wait_until
from tests.releases.nodes import python_of

pytestmark = pytest.mark.slow("extended")

FAULTS = world.ROOT / "tests" / "faults"
MONITOR = """import akshi

def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS readings (level)")
    if task.text == "report":
        assert task.entries == []
        return str([level for (level,) in akshi.database.query("SELECT * FROM readings").rows])
    for entry in task.entries:
        akshi.database.execute("INSERT INTO readings VALUES (?)", int(entry.text))
        akshi.journal.append("seen", entry.text)
    return "stored"
"""
LAST_ENTRIES = """import json
from dataclasses import asdict

def answer(task):
    return json.dumps([len(task.entries), list(map(asdict, task.entries[-4:]))])
"""
NATIVE = """import json
from akshi_agent import serve

serve(lambda task: json.dumps([len(task.entries), vars(task.entries[-1])]))
"""


def add_consumer(node, name, source=MONITOR, *options):
    """Add an agent that consumes the journal `NAME-in`."""
    path = node.home.parent / name / f"{name}.py"
    path.parent.mkdir()
    path.write_text(source)
    caps = (f"--cap={cap}" for cap in ("database", "journal", f"journal:{name}-in"))
    node.must("agents", "add", str(path), *caps, *options)
    return node.must("schedule", "add", name, "--on-journal", f"{name}-in", "--entries")


def append(node, name, *texts):
    call = node.process.client.call
    return call(journals.append_batch, f"{name}-in", list(map(str, texts)))["ids"]


def info(node, name):
    return node.process.client.call(schedules.list_, agent=name)[0]


def stored(node, name):
    return json.loads(node.ask(f"self/{name}", "report")["text"])


def caught_up(node, name):
    wait_until(lambda: info(node, name).backlog == 0, "an empty backlog")
    return stored(node, name)


def problem(node, name):
    wait_until(lambda: info(node, name).problem, "a stopped consumer")
    return info(node, name).problem


def result(node, name):
    wait_until(lambda: info(node, name).state == "TASK_STATE_COMPLETED", "the task")
    (task,) = node.must("task", "get", info(node, name).task, "--json").objects
    return json.loads(task["text"])


def entry_count(node, journal):
    return len(node.process.client.call(journals.read, journal)["entries"])


@pytest.fixture(scope="module")
def base():
    with world.directory() as directory:
        config = '[[journals]]\nname = "gauge-in"\nkeep = "7d"\nkeep_from = "timestamp"\n'
        node = world.node(directory, "base", config)
        with world.running(node):
            yield node


def start_without_the_agents_database(node):
    """The node cannot tell whether the task has committed, so it must not run it again."""
    (node.home / "unreadable").touch()
    node.start()
    assert "could not be read" in info(node, "monitor").problem
    (node.home / "unreadable").unlink()


@pytest.mark.job("processes")
def test_kill_at_each_step_neither_repeats_nor_loses_an_entry():
    # "before _end" is between the commits to the agent's database and to node.db.
    steps = ("after begin", "after page", "before commit", "before _end", "before finish")
    with world.directory() as directory:
        node = world.node(directory, "n")
        script = FAULTS / "dying_consumer_node.py"
        node.process.command = (sys.executable, str(script), str(node.home))
        with world.running(node):
            add_consumer(node, "monitor")
            for number, step in enumerate(steps):
                (node.home / "die").write_text(step)
                node.type("journal", "append", "monitor-in", str(number))
                wait_until(lambda: node.process.process.poll() is not None, f"a kill {step}")
                if step == "before _end":
                    start_without_the_agents_database(node)
                node.start()
                assert caught_up(node, "monitor") == list(range(number + 1)), step
                assert entry_count(node, "monitor") == number + 1, step
                assert not node.events("task.failed"), step
                if step == "before _end":
                    node.wait_event("task.end_found")


def test_thirty_days_reach_a_base_that_keeps_seven_despite_a_malformed_entry(base):
    add_consumer(base, "gauge", MONITOR, "--labels")
    north = world.node(base.home.parent, "north")
    offset = base.home.parent / "offset"
    offset.write_text(str(-30 * 86_400))
    usual = north.process.command
    north.process.command = (sys.executable, str(FAULTS / "shifted_clock.py"), str(offset))
    with world.running(north):
        ids = []
        for day in range(30):
            offset.with_suffix(".new").write_text(str((day - 30) * 86_400 + 3_600))
            offset.with_suffix(".new").replace(offset)
            ids += append(north, "gauge", "n/a" if day == 5 else day)
        north.process.command = usual
        north.start()
        for node, other in ((base, north), (north, base)):
            node.trust(other, "journal:gauge-in")
        message = problem(base, "gauge")
    assert f"entry {ids[5]} by north in journal gauge-in (backlog 25)" in message
    assert "failed: ValueError" in message
    for command in (["status"], ["schedule", "list"]):
        assert ids[5] in str(base.type(*command))
    wait_until(lambda: entry_count(base, "gauge-in") == 25, "removal of the handled entries")
    command = re.search(r"schedule run \S+ --skip", message)[0]
    assert ids[5] in base.must(*command.split()).err
    assert caught_up(base, "gauge") == [day for day in range(30) if day != 5]
    wait_until(lambda: entry_count(base, "gauge-in") == 7, "removal of the old entries")


def test_task_that_ignores_its_entries_commits_nothing_until_its_code_is_fixed(base):
    add_consumer(base, "lazy", MONITOR.replace("in task.entries", "in [akshi.Message('7')]"))
    append(base, "lazy", 1)
    assert "without reading `task.entries`" in problem(base, "lazy")
    assert stored(base, "lazy") == []
    (base.home.parent / "lazy" / "lazy.py").write_text(MONITOR)
    cid = re.search(r"--cid (\w+)", base.type("agents", "reload", "lazy").err)[1]
    base.must("agents", "reload", "lazy", "--cid", cid)
    assert caught_up(base, "lazy") == [1]
    base.must("schedule", "remove", "lazy")
    append(base, "lazy", 2)
    base.must("schedule", "add", "lazy", "--on-journal", "lazy-in", "--entries", "--from-now")
    append(base, "lazy", 3)
    assert caught_up(base, "lazy") == [1, 3]


class Alarms(QuietHandler):
    def do_POST(self):
        self.send_response(204)
        self.end_headers()


def test_only_a_request_that_was_sent_ends_the_retries(base):
    with HTTPServer(("127.0.0.1", 0), Alarms, bind_and_activate=False) as server:
        server.server_bind()
        url = f"http://127.0.0.1:{server.server_port}"
        source = MONITOR.replace('"stored"', f'1 / akshi.http.fetch("{url}/", method="POST")')
        grant = f"--cap=http_fetch:private POST {url}"
        note = add_consumer(base, "alarm", source, "--labels", grant).err
        base.must(*shlex.split(re.search(r"agents labels alarm --allow .*", note)[0]))
        append(base, "alarm", 1)
        assert re.search("unavailable.*it keeps retrying", problem(base, "alarm"))
        server.server_activate()
        threading.Thread(target=server.handle_request, daemon=True).start()
        base.must("schedule", "run", "alarm")
        wait_until(lambda: "does not retry" in info(base, "alarm").problem, "the end of retries")


def test_consumer_that_waits_for_approval_says_so_until_a_rule_releases_it(base):
    source = MONITOR.replace('"stored"', 'akshi.journal.open("levels").append("", "1")')
    add_consumer(base, "asker", source, "--labels")
    base.must("agents", "allow", "asker", "journal:levels", "--write")
    base.must("journal", "share", "levels", "--devices")
    append(base, "asker", 1)
    wait_until(lambda: base.must("approvals", "list", "--json").objects, "an approval request")
    assert "waits for approval" in info(base, "asker").problem
    allow = ("agents", "labels", "asker", "--allow")
    base.must(*allow, "append levels")
    assert "approved 0" in base.must(*allow, "append levels2", "--release").err
    assert "approved 1" in base.must(*allow, "append levels", "--release").err
    wait_until(lambda: entry_count(base, "levels"), "the approved entry")
    base.must("schedule", "remove", "asker")


def test_python_agent_gets_each_field_of_all_pages(base):
    texts = ["", "a\nb\r\n", '\x00"\\', "é🌊"] * 100
    for _ in range(3):
        append(base, "exact", *texts)
    add_consumer(base, "exact", LAST_ENTRIES)
    count, entries = result(base, "exact")
    assert (count, [entry["text"] for entry in entries]) == (1_200, texts[-4:])
    (newest,) = base.process.client.call(journals.newest, "exact-in", limit=1)["entries"]
    for key in ("id", "tag", "author", "originator", "place"):
        assert entries[-1][key] == newest[key]


def test_native_agent_gets_all_pages(base):
    for _ in range(3):
        ids = append(base, "native", *range(400))
    add_consumer(base, "native", NATIVE, "--tier", "2")
    assert result(base, "native")[1]["place"].endswith(":1199")
    count, last = result(base, "native")
    assert (count, last["id"], last["text"], last["author"]) == (1_200, ids[-1], "399", base.did)


def test_paid_retries_are_written_even_if_there_are_none(base):
    add_consumer(base, "thrifty")
    base.must("schedule", "remove", "thrifty")
    options = ("--on-journal", "thrifty-in", "--entries", "--paid-retries", "0")
    base.must("schedule", "add", "thrifty", *options)
    assert "paid_retries = 0" in (base.home / "runtime.toml").read_text()
    base.must("schedule", "change", "thrifty", "--paid-retries", "7")
    assert "paid_retries = 7" in (base.home / "runtime.toml").read_text()


@pytest.mark.job("processes")
def test_add_refuses_a_missing_grant_and_a_second_consumer(base):
    add_consumer(base, "picky")
    for options, expected in {
        "--on-journal other --entries": "agents allow picky journal:other",
        "--on-journal picky-in --entries --name again": "already",
        "--on-journal picky-in": "TEXT",
        "--every 1h --entries": "needs --on-journal",
        "Go --on-journal picky-in --from-now": "only applies with --entries",
    }.items():
        refusal = base.type("schedule", "add", "picky", *options.split())
        assert refusal.code
        assert expected in refusal.err
    base.must("agents", "deny", "picky", "journal:picky-in")
    append(base, "picky", 1)
    assert "not-allowed" in problem(base, "picky")
    assert stored(base, "picky") == []
    base.must("agents", "remove", "picky", "--yes")
    base.must("schedule", "remove", "picky:picky-in")
    warnings = base.must("status", "--json").objects[0]["warnings"]
    # Once another test has shared a journal of `base`, a new unshared one looks mistyped.
    assert [text for text in warnings if "picky" in text and "is not shared" not in text] == []


def test_progress_survives_a_salvage_and_waits_after_a_restore(monkeypatch):
    with world.directory() as directory:
        node = world.node(directory, "n")
        passphrase = directory / "passphrase"
        passphrase.write_text("correct horse")
        passphrase.chmod(0o600)
        with world.running(node):
            add_consumer(node, "monitor")
            append(node, "monitor", 1)
            caught_up(node, "monitor")
        with (
            closing(Database.open(str(node.home / "node.db"), schemas=())) as database,
            database.transaction(),
        ):
            database.execute("DROP TABLE consumer_pending")
        assert "damaged file" in str(node.must("fsck", "--repair"))
        with monkeypatch.context() as patch:
            patch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
            node.must("backup", str(directory / "backup"))
            node.home.rename(directory / "old")
            notes = node.must("restore", str(directory / "backup"), "--keep-access").err
        assert "handled again" in " ".join(notes.split())
        with world.running(node):
            append(node, "monitor", 2)
            assert stored(node, "monitor") == [1]
            node.must("schedule", "run", "monitor")
            assert caught_up(node, "monitor") == [1, 2]
        (node.home / "node.db").write_bytes(b"all progress is lost" * 1_000)
        node.must("fsck", "--repair")
        with world.running(node):
            assert "handled again" in problem(node, "monitor")
        (node.home / "node.db").unlink()
        with world.running(node):
            assert "handled again" in problem(node, "monitor")


@needs_broker
def test_consumer_on_a_member_reads_from_the_keeper():
    members = {"one": ["keeper"], "ann": ["ci"]}
    with (
        world.directory() as directory,
        running_fleet(directory, members, registrar="one") as fleet,
    ):
        keeper, member = map(world.Node, (fleet.registrar, *fleet.nodes.values()))
        for node in (keeper, member):
            node.must("journal", "share", "monitor-in", "--with", "@keeper")
        keeper.must("trust", "add", "fleet", "--tag", "ci", "--allow", "journal:monitor-in")
        add_consumer(member, "monitor")
        append(keeper, "monitor", 1)
        wait_until(lambda: stored(member, "monitor") == [1], "the keeper's entry")


POSTER = """import akshi

def answer(task):
    for entry in task.entries:
        akshi.http.fetch("URL", method="POST", body=entry.text)
    return "sent"
"""


class Recorder(Alarms):
    def do_POST(self):
        self.server.bodies.append(self.read_body().decode())
        super().do_POST()


@contextmanager
def serving(handler):
    """Yield a server's URL, and the list in which it records requests."""
    with LoopbackServer(handler) as server:
        server.bodies = []
        yield server.url, server.bodies


@contextmanager
def posting_consumer(node, name, source=POSTER):
    """Add a consumer that needs approval to POST each entry, and yield the bodies that arrive."""
    with serving(Recorder) as (url, bodies):
        grant = f"--cap=http_fetch:private POST {url}"
        add_consumer(node, name, source.replace("URL", url), "--labels", grant)
        yield bodies


def wait_denied(node, name):
    wait_until(lambda: "request was denied" in info(node, name).problem, "a stop")


def request_for(node, text):
    def found():
        waiting = node.process.client.call(approvals.list_)
        return [request["id"] for request in waiting if text in request["request"]]

    wait_until(found, "an approval request")
    return found()[0]


@pytest.mark.job("processes")
def test_erasure_withdraws_and_purges_the_request_and_the_batch_runs_again(base):
    secret = new_secret()
    with posting_consumer(base, "poster") as bodies:
        entry_id, _ = append(base, "poster", secret, "kept")
        request = request_for(base, secret)
        base.must("journal", "erase", "poster-in", entry_id, "--yes")
        assert "withdrawn" in base.type("approvals", "approve", request, "--yes").err
        assert "erased" in base.must("approvals", "show", request).out
        request = request_for(base, "kept")
        (later,) = append(base, "poster", "later")
        base.process.client.erase("poster-in", later)  # outside the batch, so the request stays
        base.must("approvals", "approve", request, "--yes")
        wait_until(lambda: info(base, "poster").backlog == 0, "an empty backlog")
        assert bodies == ["kept"]
    assert "poster" not in repr(base.events("consumer.stopped"))
    wait_purged(base, secret)


def test_erasure_after_an_outside_change_stops_the_consumer(base):
    secret = new_secret()
    with posting_consumer(base, "halfway") as bodies:
        _, entry_id = append(base, "halfway", "first", secret)
        base.must("approvals", "approve", request_for(base, "first"), "--yes")
        request_for(base, secret)
        base.process.client.erase("halfway-in", entry_id)
        wait_until(lambda: "does not retry" in info(base, "halfway").problem, "a stop")
        assert "erased" in info(base, "halfway").problem
        assert bodies == ["first"]
    base.must("schedule", "remove", "halfway")
    wait_purged(base, secret)


@pytest.mark.job("processes")
def test_removing_the_journal_purges_a_denied_request_and_its_retry(base):
    secret = new_secret()
    with posting_consumer(base, "denied") as bodies:
        append(base, "denied", secret)
        base.must("approvals", "deny", request_for(base, secret))
        wait_denied(base, "denied")
        base.must("schedule", "run", "denied")
        request_for(base, secret)
        base.must("journal", "remove", "denied-in", "--yes")
        assert secret not in repr(base.process.client.call(approvals.list_))
        wait_purged(base, secret)
        assert (bodies, info(base, "denied").problem) == ([], "")


@pytest.mark.job("night")
def test_upgrade_withdraws_a_request_whose_entry_was_erased_under_0_9():
    secret = new_secret()
    with world.directory() as directory:
        node = world.node(directory, "n")
        usual = node.process.command
        node.process.command = (str(python_of("0007e003")), "-P", "-m", "akshi_mesh")
        with world.running(node), posting_consumer(node, "old"):
            entry_id, _ = append(node, "old", secret, "kept")
            request = request_for(node, secret)
            node.process.client.erase("old-in", entry_id)
            assert request_for(node, secret) == request
            node.process.command = usual
            node.start()
            request_for(node, "kept")
            assert secret not in node.must("approvals", "show", request).out


FLOODS = """import akshi

def answer(task):
    if floods := [entry.text for entry in task.entries if "flood" in entry.text]:
        akshi.http.fetch("URL", method="POST", body=" ".join(floods))
    return "sent"
"""


def test_denial_and_skip_each_find_their_entry_without_asking_again(base):
    with posting_consumer(base, "floods", FLOODS) as bodies:
        base.must("schedule", "change", "floods", "--on-failure", "set-aside")
        ids = append(base, "floods", *"abc", "flood1", "d", "flood2", *"efgh", "flood3")
        base.must("approvals", "deny", request_for(base, "flood1"))
        wait_denied(base, "floods")
        assert f"stopped at entry {ids[3]}" in info(base, "floods").problem
        assert ids[3] in base.must("schedule", "run", "floods", "--skip").err
        request_for(base, "flood2 flood3")
        assert f"skipped entry {ids[5]}" in base.must("schedule", "run", "floods", "--skip").err
        base.must("approvals", "approve", request_for(base, "flood3"), "--yes")
        wait_until(lambda: info(base, "floods").backlog == 0, "an empty backlog")
        (alone,) = append(base, "floods", "flood4")
        request_for(base, "flood4")
        assert alone in base.must("schedule", "run", "floods", "--skip").err
        assert (bodies, info(base, "floods").set_aside) == (["flood3"], 0)


def configure(node, agent, **sections):
    with changing(node.home / "runtime.toml") as edit:
        for name, section in sections.items():
            edit.set((*edit.agent(agent), name), section)
    node.must("reload")


def test_consumer_keeps_to_its_rate_and_posts_each_entry_once(base):
    with serving(Recorder) as (url, bodies):
        grant = f"--cap=http_fetch:private POST {url}"
        add_consumer(base, "rated", POSTER.replace("URL", url), grant)
        configure(base, "rated", rates={"http_fetch": "20/min"}, approval={"http_fetch": False})
        append(base, "rated", *range(21))
        wait_until(lambda: not (now := info(base, "rated")).backlog or now.problem, "the end")
        assert bodies == list(map(str, range(21)))


def aside(node, name):
    return node.process.client.call(schedules.aside, name)


def test_bad_entries_are_set_aside_and_outlive_retention_until_they_are_settled(base):
    secret = new_secret()
    source = MONITOR.replace("(level)", "(level CHECK (level < 100))")
    add_consumer(base, "sorter", source)
    ids = append(base, "sorter", 1, "2.5", secret, 100, "junk", 3)
    assert ids[1] in problem(base, "sorter")
    base.must("schedule", "change", "sorter", "--on-failure", "set-aside", "--notify", "never")
    assert caught_up(base, "sorter") == [1, 3]
    hint = re.search(r"schedule aside sorter/1", str(base.type("status", "--json")))[0]
    assert "CHECK" in base.must(*hint.split()).out
    with changing(base.home / "runtime.toml") as edit:
        edit.append(("journals",), {"name": "sorter-in", "keep": "1s"})
    base.must("reload")
    wait_until(lambda: entry_count(base, "sorter-in") == 0, "retention")
    assert [entry.id for entry in aside(base, "sorter")] == ids[1:5]

    base.must("journal", "erase", "sorter-in", ids[2], "--yes")
    base.must("schedule", "drop", "sorter", "--entry", ids[4])
    assert "exactly one" in base.type("schedule", "drop", "sorter").err
    assert "no such entry" in base.type("schedule", "drop", "sorter", "--writer", "west").err
    retried = base.must("schedule", "retry", "sorter", "--writer", "self", "--json")
    assert retried.objects == [{"entries": 2}]
    wait_until(lambda: not any(entry.is_retrying for entry in aside(base, "sorter")), "the retry")
    (base.home.parent / "sorter" / "sorter.py").write_text(source.replace("int(", "float("))
    cid = re.search(r"--cid (\w+)", base.type("agents", "reload", "sorter").err)[1]
    base.must("agents", "reload", "sorter", "--cid", cid)
    wait_until(lambda: info(base, "sorter").set_aside == 1, "a retry with the new code")
    assert stored(base, "sorter") == [1, 3, 2.5]
    assert "discarded 1 " in base.must("journal", "remove", "sorter-in", "--yes").err
    assert aside(base, "sorter") == []
    assert "discarded the consumer's progress" in base.must("schedule", "remove", "sorter").err


class Statuses(QuietHandler):
    def do_GET(self):
        self.send_response(int(self.path[1:]))
        self.end_headers()


def test_entry_is_not_set_aside_after_a_429_or_5xx(base):
    with serving(Statuses) as (url, _):
        source = MONITOR.replace("int(entry.text)", f'1 / akshi.http.fetch("{url}/" + entry.text)')
        add_consumer(base, "getter", source, f"--cap=http_fetch:private GET {url}")
        base.must("schedule", "change", "getter", "--on-failure", "set-aside", "--batch", "1")
        for entry_id in append(base, "getter", 404, 429, 503)[1:]:
            assert "waits for an outage" in problem(base, "getter")
            assert entry_id in base.must("schedule", "run", "getter", "--skip").err
        assert [entry.text for entry in aside(base, "getter")] == ["404"]


class Model(QuietHandler):
    def do_POST(self):
        self.server.bodies.append(self.read_body())
        event = {
            "choices": [{"delta": {"content": "ok"}, "finish_reason": "stop"}],
            "usage": {"prompt_tokens": 1, "completion_tokens": 10},
        }
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"data: {json.dumps(event)}\n\ndata: [DONE]\n\n".encode())


PAID_ROUTE = """[router]
default_route = "paid"
[[router.routes]]
name = "paid"
provider = "openai"
base_url = "URL/v1"
model = "model-7b"
price_in = "0.00USD"
price_out = "1000.00USD"
"""


def test_budget_goes_into_entries_that_commit_and_the_rest_waits_for_the_next_day():
    prompt = "task.entries:\n        akshi.inference.prompt(entry.text, max_tokens=10)"
    with serving(Model) as (url, prompts), world.directory() as directory:
        node = world.node(directory, "n", PAID_ROUTE.replace("URL", url))
        clock = ShiftedClock(node.process)
        clock.shift(86_400 + 3_600 - time.time() % 86_400)  # far from midnight
        with world.running(node):
            add_consumer(node, "payer", MONITOR.replace("task.entries:", prompt), "--cap=inference")
            configure(node, "payer", spend={"daily": "0.30USD"}, approval={"inference": False})
            append(node, "payer", *range(40))
            assert "waits for its budget (backlog 10)" in problem(node, "payer")
            clock.shift(86_400)
            append(node, "payer", 40)
            assert caught_up(node, "payer") == list(range(41))
            assert len(prompts) == 41


@pytest.mark.job("night")
def test_batch_that_0_9_started_continues():
    with world.directory() as directory:
        node = world.node(directory, "n")
        usual = node.process.command
        node.process.command = (str(python_of("0007e003")), "-P", "-m", "akshi_mesh")
        with world.running(node), posting_consumer(node, "old") as bodies:
            first, _ = append(node, "old", "first", "second")
            request_for(node, "first")
            node.process.command = usual
            node.start()
            assert first in node.must("schedule", "run", "old", "--skip").err
            node.must("approvals", "approve", request_for(node, "second"), "--yes")
            wait_until(lambda: info(node, "old").backlog == 0, "an empty backlog")
            assert bodies == ["second"]


MIRROR = """import akshi

def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS copies (place, level)")
    for entry in task.entries:
        akshi.database.execute("INSERT INTO copies VALUES (?, ?)", entry.place, int(entry.text))
    for place in task.erasures:
        [[level]] = akshi.database.query("SELECT level FROM copies WHERE place = ?", place).rows
        assert level != 2
        akshi.database.execute("DELETE FROM copies WHERE place = ?", place)
    return str([level for (level,) in akshi.database.query("SELECT level FROM copies").rows])
"""


def test_consumer_with_erasures_gets_each_place_once_and_stops_at_a_failure(base):
    add_consumer(base, "mirror", MIRROR)
    ids = append(base, "mirror", 1, 2, 3, 4, 5)
    assert caught_up(base, "mirror") == [1, 2, 3, 4, 5]
    base.process.client.erase("mirror-in", ids[0])
    assert caught_up(base, "mirror") == [1, 2, 3, 4, 5]
    base.must("schedule", "change", "mirror", "--erasures", "--on-failure", "set-aside")
    assert caught_up(base, "mirror") == [2, 3, 4, 5]
    base.process.client.erase("mirror-in", *ids[1:4])
    assert "task.erasures" in problem(base, "mirror")
    base.must("schedule", "run", "mirror", "--skip")
    assert caught_up(base, "mirror") == [2, 5]
    items = list(base.process.client.follow("mirror-in", erasures=True, wait=False))
    assert [item["is_erased"] for item in items] == [True] * 4 + [False]
    shown = base.must("journal", "follow", "mirror-in", "--erasures", "--no-wait").out
    assert shown.split()[:2] == ["erased", items[0]["place"]]
    base.must("schedule", "remove", "mirror")
