"""The same agent behaves the same in both tiers, except as docs/reference/libraries.md says.

Only a test with `@difference` may expect anything that depends on the tier.
"""

import inspect
import json
import re
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.cli.answers import failure_of as cli_failure_of
from akshi_mesh.client import InvalidInput, NotCompleted, OutcomeUnknown, Rejected
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.agents.running.redaction import without_secrets
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.gateways.a2a.events import status_update, task_of
from sandbox.errors import FaultCode
from sync.tasks.messages import Failed
from tests.promises import world
from tests.promises.world import wait_until
from tests.sandbox import record_programs
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import out_of, running_tiers, wait_question

pytestmark = [pytest.mark.slow("extended"), needs_jail]

MANUAL = Path(__file__).parents[2] / "docs/reference/libraries.md"
DIFFERENCES = []
NO_SECRETS = SimpleNamespace(cleaned=str, cleaned_for_others=str)


@pytest.fixture(scope="module")
def tiers(tmp_path_factory):
    with running_tiers(tmp_path_factory.mktemp("tiers")) as running:
        yield running


@pytest.fixture(params=[1, 2])
def tier(tiers, request):
    return tiers[request.param]


def failure_of(task):
    with pytest.raises(NotCompleted) as failed:
        out_of(task)
    return failed.value.task


LOST_POST = "fault(http.fetch, SITE + '/a/drop', method='POST'); "


@pytest.mark.parametrize(
    ("code", "error", "words", "a2a_state"),
    [
        ("raise akshi.Rejected('sold out')", Rejected, "rejected: ", "REJECTED"),
        ("raise akshi.GiveUp('sold out')", NotCompleted, "failed: ", "FAILED"),
        (LOST_POST + "raise akshi.Rejected('sold out')", OutcomeUnknown, "unknown: ", "FAILED"),
    ],
)
def test_caller_tells_rejection_failure_and_doubt_apart(tier, code, error, words, a2a_state):
    with pytest.raises(NotCompleted) as ended:
        tier.run(code)
    task = ended.value.task
    assert type(ended.value) is error
    assert task["state"] == "TASK_STATE_FAILED"
    for message in (str(ended.value), str(cli_failure_of(task))):
        assert words in message
        assert "sold out" in message
        assert ("find out before" in message) == (error is OutcomeUnknown)
    assert cli_failure_of(task).exit_code == 5
    shown = task_of(task)
    assert shown["status"]["state"] == f"TASK_STATE_{a2a_state}"
    assert shown["metadata"].get("inDoubt", False) == (error is OutcomeUnknown)
    assert ("find out before" in str(shown["status"])) == (error is OutcomeUnknown)
    streamed = status_update({"id": task["id"], "task": task}, "c")["statusUpdate"]
    assert ("inDoubt" in streamed.get("metadata", ())) == (error is OutcomeUnknown)


def test_agent_sees_the_rejection_of_its_subtask(tier):
    code = """
    ended = a2a.wait([a2a.send("self/bareTIER", "raise akshi.Rejected('no')")], 60_000)
    out = ended.code, ended.why
    """
    assert tier.run(code) == ["rejected", "no"]


def test_decision_approves_no_other_call(tier):
    task = tier.send(
        """
        approval = akshi.approval("POST %s/a/after is approved" % SITE)
        out = len(approval.by), fault(http.fetch, SITE + "/a/after", method="POST")
        """,
        "strict",
    )
    tier.decide("approve")
    tier.decide("deny")
    assert out_of(task) == [1, "approval-denied"]
    assert "/a/after" not in tier.site.paths


def test_concurrent_decisions_get_their_own_answers(tier):
    code = """
    asked = [akshi.approval_async(name) for name in ("yes", "no")]
    out = [type(end).__name__ for end in await asyncio.gather(*asked, return_exceptions=True)]
    """
    task = tier.send(code, "async")
    wait_until(lambda: len(tier.pending_approvals()) == 2, "two decisions")
    for info in tier.pending_approvals():
        verb = "approve" if info["summary"].endswith("yes") else "deny"
        tier.node.must("approvals", verb, info["id"])
    assert out_of(task) == ["Approval", "NotApproved"]


def test_decision_that_nobody_answers_is_a_rejection(tier):
    with pytest.raises(Rejected, match="expires_s"):
        tier.run("akshi.approval('PO-1', timeout=1)")


@pytest.mark.job("extended")  # it waits for 45 s
def test_decision_ends_in_time_for_its_task_to_be_rejected(tier):
    with pytest.raises(Rejected, match="expires_s"):
        tier.run("akshi.approval('PO-1')", expires_s=60)


def test_decision_needs_one_short_line_and_small_data(tier):
    code = """
    out = [fault(akshi.approval, text) for text in ("", "a" * 121, "a\\nb", "a\\u2028b")]
    out.append(fault(akshi.approval, "a", data="a" * 20_000))
    """
    assert tier.run(code) == ["invalid"] * 5


CALLS = {
    "task": ("out = akshi.task.get()['id'] == task.id, len(akshi.task.random(1))", [True, 1]),
    "clock": ("a = akshi.task.now(); akshi.task.wait(20); out = akshi.task.now() > a", True),
    "started call": (
        """
        number = akshi.task.start("http-fetch.fetch", '{"url": "%s/a"}' % SITE)
        early = fault(akshi.task.take, number)
        out = early, akshi.task.next(60_000) == number, "200" in akshi.task.take(number)
        """,
        ["invalid", True, True],
    ),
    "journal": (
        "journal.append('t', 'kettle'); out = journal.read()[0][-1].text",
        "kettle",
    ),
    "filesystem": (
        "out = filesystem.read_file('/notes/rent.txt').decode(), len(filesystem.list_files()[0])",
        ["rent 940", 1],
    ),
    "open file": ("out = len(filesystem.open('/notes/long.txt').read())", 1_500_000),
    "document": ("out = files.text('/notes/rent.txt').text.strip()", "rent 940"),
    "large bodies": (
        """
        bodies = "a", "é" * 400_000, "a b" * 700_000
        out = [http.fetch(SITE + "/a", method="POST", body=body).text == body for body in bodies]
        """,
        [True] * 3,
    ),
    "urllib": ("import urllib.request as r; out = r.urlopen(SITE + '/a', b'1').read()[0]", 49),
    "model": ("out = inference.prompt('hello').text", "hello"),
    "long prompt": (
        "out = inference.prompt([('system', 'word ' * 400_000), ('user', 'short')]).text",
        "short",
    ),
    "mcp": (
        "out = len(mcp.list_tools('tools')[0]), mcp.call_tool('tools', 'echo', {'text': 'a'}).text",
        [1, "a"],
    ),
    "spend": (
        "a = spend.balance(); pay(5); out = a['left_micros'] - spend.balance()['left_micros']",
        5,
    ),
    "typed subtask": ("out = a2a.request('self/typedTIER', {'count': 2})", {"count": 4}),
    "subtask's question": (
        """
        sent = a2a.send("self/bareTIER", "out = task.ask('who?').text")
        assert a2a.wait([sent], 60_000).question
        a2a.reply(sent, "me")
        out = a2a.wait([sent], 60_000).parts[0]["data"]
        """,
        {"out": "me"},
    ),
    "thread pool": (
        """
        from concurrent.futures import ThreadPoolExecutor
        out = [got.status for got in ThreadPoolExecutor(3).map(http.fetch, [SITE + "/a/meet"] * 3)]
        """,
        [200] * 3,
    ),
    "own event loop": ("out = asyncio.run(inference.prompt_async('hi')).text", "hi"),
    "large message": (f"out = ['{'a ' * 50_000}'] * 3", ["a " * 50_000] * 3),
}


@pytest.mark.parametrize("name", CALLS)
def test_call_has_the_same_result(tier, name):
    code, expected = CALLS[name]
    assert tier.run(code) == expected


def test_changes_are_committed_only_if_the_task_succeeds(tier):
    change = """
        database.execute("CREATE TABLE IF NOT EXISTS t (x)")
        database.execute_many("INSERT INTO t VALUES (?)", [[n] for n in range(700)])
        journal.open("boardTIER").append("t", "pinned")
        """
    assert failure_of(tier.send(change + "raise akshi.GiveUp('no')"))["why"] == "no"
    tier.run(change)
    pinned = "sum(entry.tag == 't' for entry in journal.open('boardTIER').read()[0])"
    read = f"database.query('SELECT count(*) FROM t').rows, {pinned}"
    assert tier.run(f"out = {read}") == [[[700]], 1]


def test_typed_agent_publishes_schemas_and_refuses_bad_input(tier):
    with pytest.raises(InvalidInput, match="count"):
        tier.client.request(f"self/{tier.own('typed')}", {"count": "many"})
    assert "count" in tier.node.must("agents", "show", tier.own("typed")).out


@pytest.mark.parametrize("value", ["float('nan')", "chr(0xD800)"])
def test_small_result_that_is_not_json_is_refused_by_the_node(tier, value):
    task = tier.send(f"out = {value}")
    assert tier.node.wait_event("task.failed", id=task.id)["code"] == "invalid-result"


def test_large_untyped_result_may_contain_nan(tier):
    code = """
        sent = a2a.send("self/bareTIER", "out = [float('nan')] * 20_000")
        out = str(a2a.wait([sent], 60_000).parts[0]["data"]["out"][-1])
    """
    assert tier.run(code) == "nan"


def test_attachment_is_returned_and_does_not_reach_the_next_task(tier, tmp_path):
    content = bytes(range(256)) * 4_000
    (tmp_path / "a.bin").write_bytes(content)
    code = "akshi.task.attach(files.part(files.read(task.files[0])[::-1], 'b.bin'))"
    (file,) = tier.send(code, files=[tmp_path / "a.bin"]).files()
    assert file.content == content[::-1]
    assert tier.send("pass").files() == []


def test_overlapping_tasks_keep_their_own_attachments(tier):
    code = "akshi.task.attach(files.part(b'%d', 'a')); await http.fetch_async(SITE + '/a/meet')"
    sent = [tier.send(code % number, "async") for number in range(3)]
    assert [[file.content for file in task.files()] for task in sent] == [[b"0"], [b"1"], [b"2"]]


def test_concurrent_large_uploads_do_not_mix(tier):
    code = """
        bodies = [bytes([number]) * 900_000 for number in range(3)]
        calls = (http.fetch_async(SITE + "/a/meet", method="POST", body=body) for body in bodies)
        out = [response.body for response in await asyncio.gather(*calls)] == bodies
    """
    assert tier.run(code, "async")


def test_conversation_has_history_progress_and_streamed_text(tier):
    code = "akshi.task.write('so far'); akshi.task.progress('half'); akshi.task.wait(600_000)"
    tier.run("'first'", context_id="talk")
    assert tier.run("out = task.history[0].text", context_id="talk") == "'first'"
    task = tier.send(code)
    with closing(tier.client.call(tasks.watch, task.id)) as steps:
        assert any("half" in str(step) for step in steps)
    assert tier.client.call(tasks.wait, task.id, shown=0, wait_s=1)["piece"] == "so far"
    task.cancel()
    assert failure_of(task)["state"] == "TASK_STATE_CANCELED"


@pytest.mark.parametrize("timeout_s", [0.0001, 0.2])
@pytest.mark.parametrize("asking", ["akshi.task.ask_async(", "asyncio.to_thread(task.ask, "])
def test_abandoned_question_is_withdrawn(tier, asking, timeout_s):
    code = f"""
        try:
            await asyncio.wait_for({asking}"first?"), {timeout_s})
        except TimeoutError:
            out = (await akshi.task.ask_async("second?")).text
    """
    task = tier.send(code, "async")
    wait_question(task, "second?")
    task.reply("yes")
    assert out_of(task) == "yes"


@pytest.mark.parametrize(
    "asking", ["wait_for(akshi.task.ask_async('?'), 0.1)", "to_thread(task.ask, '?', timeout=0.1)"]
)
def test_task_can_return_after_its_question_times_out(tier, asking):
    code = f"try: await asyncio.{asking}\nexcept TimeoutError: out = 1"
    task = tier.send(code, "async")
    wait_until(lambda: task.info()["final"], "result")
    assert out_of(task) == 1


def warning_after_cancel(tier, code, agent):
    warnings = []

    def try_once():  # on a busy machine, the grace period can end before the agent runs
        task = tier.send(code, agent)
        tier.node.wait_event("agent.said", task=task.id, said="debug")
        task.cancel()
        wait_until(lambda: task.info()["final"], "end of the task")
        lines = tier.client.call(agents.logs, tier.own(agent), task=task.id)
        warnings.extend(line.text for line in lines if line.kind == "warning")
        return warnings

    wait_until(try_once, "warning")
    return warnings[0]


def test_cancelled_task_learns_of_it_and_its_waits_end(tier):
    code = """
        akshi.task.log("debug", "waiting")
        try:
            akshi.task.wait(4_000)
        except akshi.Cancelled:
            akshi.task.log("warning", str(akshi.task.is_cancelled()))
    """
    assert warning_after_cancel(tier, code, "plain") == "True"


def test_cancelled_coroutine_runs_its_cleanup(tier):
    code = """
        akshi.task.log("debug", "sleeping")
        try:
            await asyncio.sleep(4)
            await akshi.task.ask_async("still here?")
        finally:
            akshi.task.log("warning", "cleaned up")
    """
    assert warning_after_cancel(tier, code, "async") == "cleaned up"


def test_traceback_has_the_agents_lines_and_no_host_paths(tier):
    task = tier.send("import json; json.loads('{')")
    why = failure_of(task)["why"]
    assert why.splitlines()[1].startswith('  File "plain.py"')
    assert "JSONDecodeError" in why
    assert str(tier.node.home.parent) not in why
    assert str(Path(json.__file__).parent) not in why
    tier.node.wait_event("agent.said", task=task.id, said="error")


def test_long_error_keeps_its_class_and_the_start_of_its_message(tier):
    why = failure_of(tier.send("raise ValueError('bad rows: ' + 'x' * 3000)"))["why"]
    assert why.startswith("Traceback")
    assert "\nValueError: bad rows: xxx" in why
    assert why.endswith("x…")


def test_long_error_in_a_group_is_named(tier):
    code = "raise ExceptionGroup('all', [KeyError('sku'), ValueError('x' * 3000)])"
    assert "KeyError: 'sku'" in failure_of(tier.send(code))["why"]


@pytest.mark.parametrize("padding", [0, 27, 54, 2_000])
def test_long_traceback_is_cut_between_frames_so_that_peers_get_no_source(tier, padding):
    """A source line is recognized by the frame above it, which a cut must not separate from it."""
    code = f"""
        import linecache
        file = __file__.replace("plain", "prices")
        calls = [f"f{{n + 1}}('private{"e" * padding}')" for n in range(40)]
        calls.append("{{'private': 1}}['sku']")
        lines = [f"def f{{n}}(_): return {{call}}\\n" for n, call in enumerate(calls)]
        linecache.cache[file] = (0, None, lines, file)
        exec(compile("".join(lines), file, "exec"))
        f0(0)
    """
    why = failure_of(tier.send(code))["why"]
    assert "private" in why
    for_peer = without_secrets(Failed("guest-error", why), NO_SECRETS, is_from_owner=False).why
    first, *frames, last = for_peer.splitlines()
    assert (first, last) == ("Traceback (most recent call last):", "KeyError: 'sku'")
    assert all(re.fullmatch(r'  File "prices.py", line \d+, in f\d+', frame) for frame in frames)
    assert frames[-1].endswith("in f40")


def test_assistant_runs_its_tools_together(tier, monkeypatch):
    def reply_to(messages):
        if messages[-1]["role"] == "tool":
            return {"content": " ".join(message["content"] for message in messages[-3:])}
        wanted = [{"name": "meet", "arguments": f'{{"n": {n}}}'} for n in range(3)]
        return {
            "tool_calls": [{"index": n, "id": f"c{n}", "function": wanted[n]} for n in range(3)]
        }

    monkeypatch.setattr(tier.model, "reply_to", reply_to)
    code = """
        def meet(n: int) -> int:
            "Wait for the others."
            return http.fetch(SITE + "/a/meet").status + n
        out = akshi.Assistant("Obey.", tools=[meet]).run(task)
    """
    assert tier.run(code).splitlines()[1::2] == ["200", "201", "202"]


def test_consumer_sets_a_bad_entry_aside_but_waits_out_an_outage(tier):
    agent = tier.own("plain")
    inbox = tier.own("inbox")
    must = tier.node.must

    def handled():
        return tier.run("out = database.query('SELECT x FROM handled').rows")

    tier.run("database.execute('CREATE TABLE handled (x)')")
    tier.site.is_down = True
    must("schedule", "add", agent, "--on-journal", inbox, "--entries", "--on-failure", "set-aside")
    store = "database.execute('INSERT INTO handled VALUES (%d)')"
    for text in ("1 / 0", store % 1):
        must("journal", "append", inbox, text)
    wait_until(lambda: handled() == [[1]], "good entry")
    fetch = "import urllib.request as r; r.urlopen(SITE + '/a/down'); "
    must("journal", "append", inbox, tier.filled(fetch) + store % 2)
    wait_until(lambda: "Error 503" in must("agents", "logs", agent).out, "outage")
    tier.site.is_down = False
    wait_until(lambda: tier.node.type("schedule", "run", agent) and len(handled()) > 1, "retry")
    assert handled() == [[1], [2]]
    assert len(must("schedule", "aside", agent, "--json").out.splitlines()) == 1


@pytest.mark.parametrize("program", record_programs.ALL)
def test_records_and_files_behave_as_in_the_mock_host(tier, program):
    for step in record_programs.steps(program):
        tier.run(step)


# Each has a fault code, an agent, and the arguments of `fault`.
REFUSALS = [
    ("capability-denied", "bare", "inference.prompt, 'hi'"),
    ("capability-denied", "bare", "inference.embed, ['hi']"),
    ("capability-denied", "bare", "journal.append, 't', 'x'"),
    ("capability-denied", "bare", "database.query, 'SELECT 1'"),
    ("capability-denied", "bare", "http.fetch, SITE + '/a'"),
    ("capability-denied", "bare", "a2a.send, 'self/typed1', 'hi'"),
    ("capability-denied", "bare", "mcp.list_tools, 'tools'"),
    ("capability-denied", "bare", "filesystem.read_file, '/notes/rent.txt'"),
    ("capability-denied", "bare", "pay, 1"),
    ("not-allowed", "plain", "http.fetch, SITE + '/other'"),
    ("not-allowed", "plain", "a2a.send, 'self/strict1', 'hi'"),
    ("not-allowed", "plain", "mcp.call_tool, 'tools', 'other', {}"),
    ("not-allowed", "plain", "filesystem.read_file, '/other/a'"),
    ("not-allowed", "plain", "journal.open('inboxTIER').append, 't', 'x'"),
    ("not-allowed", "bare", "akshi.records('ordersTIER').get, '1'"),
    ("not-allowed", "plain", "akshi.records('inboxTIER').update, '1', {'a': 1}"),
    ("not-allowed", "plain", "akshi.records('inboxTIER').update, '1', {'a': akshi.File(b'')}"),
    ("not-allowed", "plain", "http.fetch, inference.prompt(akshi._READER + '/part').text"),
    ("invalid", "plain", "database.query, 'SELEKT'"),
    ("invalid", "plain", "database.query, 'SELECT ?', float('nan')"),
    ("invalid", "plain", "journal.append, 't', 'x' * (2 << 20)"),
    ("invalid", "plain", "akshi.task.log, 'loud', 'x'"),
    ("invalid", "plain", "akshi.task.start, 'task.now'"),
    ("budget-exceeded", "plain", "pay, 2_000_000"),
    ("rate-limited", "strict", "lambda: (journal.read(), journal.read())"),
    ("approval-timeout", "strict", "filesystem.read_file, '/notes/rent.txt'"),
    ("unknown", "plain", "http.fetch, SITE + '/a/drop', method='POST'"),
]


@pytest.mark.parametrize(("code", "agent", "arguments"), REFUSALS)
def test_gate_refuses(tier, code, agent, arguments):
    assert tier.run(f"out = fault({arguments})", agent) == code


def test_every_fault_code_is_covered():
    with_own_tests = {"approval-denied", "cancelled", "unavailable"}
    assert {code for code, *_ in REFUSALS} | with_own_tests == set(FaultCode)


@pytest.mark.parametrize(("decision", "code"), [("approve", None), ("deny", "approval-denied")])
def test_request_is_sent_only_if_approved(tier, decision, code):
    task = tier.send("out = fault(http.fetch, SITE + '/a/' + task.id[:8])", "strict")
    tier.decide(decision)
    assert out_of(task) == code
    assert (f"/a/{task.id[:8]}" in tier.site.paths) == (code is None)


def test_file_that_changes_while_it_is_open_is_unavailable(tier):
    path = tier.node.home.parent / "notes/changing.txt"
    path.write_text("a" * 300_000)
    code = "file = filesystem.open('/notes/changing.txt'); akshi.task.log('info', 'opened')\n"
    task = tier.send(code + "http.fetch(SITE + '/a/meet'); out = fault(file.read)")
    tier.wait_logged("opened")
    path.write_text("b" * 300_001)
    tier.run("await asyncio.gather(*map(http.fetch_async, [SITE + '/a/meet'] * 2))", "async")
    assert out_of(task) == "unavailable"


def test_scope_limits_the_task(tier):
    code = "out = fault(journal.read), fault(http.fetch, SITE + '/a')"
    sent = tier.client.call(
        tasks.send, f"self/{tier.own('plain')}", tier.filled(code), scope=["journal"]
    )
    assert out_of(tier.client.task(sent["id"])) == [None, "not-allowed"]


def test_kill_switch_stops_payments(tier):
    tier.node.must("spend", "kill")
    try:
        assert tier.run("out = fault(pay, 1)") == "not-allowed"
    finally:
        tier.node.must("spend", "resume")


def test_calls_beyond_the_limit_are_refused(tier):
    code = "for _ in range(1_001): akshi.task.now()"
    assert "budget-exceeded: this task reached the fixed" in failure_of(tier.send(code))["why"]


def test_request_is_not_sent_if_it_cannot_be_audited(tier):
    assert tier.run("out = fault(http.fetch, SITE + '/a/unaudited')") == "unavailable"
    assert "/a/unaudited" not in tier.site.paths


def test_running_task_loses_what_its_remote_sender_loses(tier, tmp_path_factory):
    code = """
        print("granted", fault(journal.read))
        while not (out := fault(journal.read)):
            akshi.task.wait(200)
    """
    bob = world.node(tmp_path_factory.mktemp("peer"), tier.own("bob"))
    with world.running(bob):
        tier.node.trust(bob, f"a2a:{tier.own('plain')}", caps=("journal",))
        bob.trust(tier.node)
        task = bob.process.client.send(f"ann/{tier.own('plain')}", tier.filled(code))
        assert tier.wait_logged("granted")["text"] == "granted None"
        tier.node.must("trust", "remove", bob.name, "--cap", "journal")
        assert out_of(task) == "not-allowed"


def difference(subject, *expected):
    """Turn a function that observes a tier into the test of a row in the manual's table."""
    assert expected[0] != expected[1]
    DIFFERENCES.append(subject)

    def decorate(observe):
        def test(tier):
            assert observe(tier) == expected[tier.number - 1]

        return test

    return decorate


def test_differences_are_exactly_those_in_the_manual():
    section = MANUAL.read_text().split("## Differences from tier 1")[1].split("\n## ")[0]
    rows = [line.split("|")[1].strip() for line in section.splitlines() if line.startswith("|")]
    assert rows[2:] == DIFFERENCES
    others = Path(__file__).read_text().replace(inspect.getsource(difference), "")
    assert ".".join(("tier", "number")) not in others


@difference("Globals", [], [1])
def test_globals(tier):
    tier.run("await asyncio.sleep(0); kept[:] = [1]", "async")
    return tier.run("await asyncio.sleep(0); out = kept", "async")


@difference("Labels", None, "approval-denied")
def test_labels(tier):
    leak = "out = fault(http.fetch, SITE + '/a/' + task.id[:8])"
    read = "http.fetch(SITE + '/a'); filesystem.read_file('/notes/rent.txt'); "
    first = tier.send(read + leak, "labeled")
    tier.decide("approve")
    assert out_of(first) is None
    second = tier.send(leak, "labeled")
    wait_until(lambda: second.info()["final"] or tier.pending_approvals(), "outcome")
    if tier.pending_approvals():
        tier.decide("deny")
    return out_of(second)


@difference("Import", None, "invalid")
def test_import(tier):
    return tier.run("out = at_import", "bare")


@difference("Child processes", None, "invalid")
def test_child_processes(tier):
    code = """
        import os
        if hasattr(os, "fork"):
            import multiprocessing
            with multiprocessing.Pool(1) as pool:
                out = pool.apply(fault, [akshi.task.now])
    """
    return tier.run(code)


@difference("Threads", "late never", "late cancelled")
def test_threads(tier):
    code = """
        def linger():
            fault(akshi.task.wait, 600_000)
            print("late", fault(akshi.task.now))
        try:
            threading.Thread(target=linger).start()
        except RuntimeError:
            print("late never")
    """
    tier.run(code)
    return tier.wait_logged("late ")["text"]


@difference("Files", None, 1)
def test_files(tier):
    return tier.run("try: out = open('/tmp/a', 'w').write('a')\nexcept OSError: pass")


@difference("Fuel", True, False)
def test_fuel(tier):
    task = tier.send("sum(range(20_000_000))", "bare")
    wait_until(lambda: task.info()["final"], "outcome")
    return "fuel" in task.info()["why"]


@difference("Parking", True, False)
def test_parking(tier):
    task = tier.send("akshi.task.log('info', 'tired'); akshi.task.wait(600_000)", "bare")
    tier.node.wait_event("agent.said", task=task.id)
    tier.run("pass", "bare")  # runs once the first task waits
    is_parked = "parked" in tier.node.must("why", task.id).out
    task.cancel()
    failure_of(task)
    return is_parked


@pytest.mark.job("night")
@difference("Replay", [True, True], [True, False])
def test_replay(tier):
    task = tier.send("out = akshi.task.now() / 1000, time.time(); task.ask('go?')")
    wait_question(task, "go?")
    process = tier.node.process
    process.kill()
    killed_s = time.time()
    process.launch(listen=process.address)
    process.wait_ready()
    tier.node.wait_agents_ready()
    task = tier.client.task(task.id)
    task.reply("go")
    return [read_s < killed_s for read_s in out_of(task)]


@difference("Pydantic", None, {"count": 4})
def test_pydantic(tier):
    try:
        return tier.client.request(f"self/{tier.own('model')}", {"count": "2", "unknown": 1})
    except InvalidInput:
        return None


@difference("HTTP libraries", [None, None], [403, 403])
def test_http_libraries(tier):
    code = """
        from urllib.request import urlopen
        out = []
        for url in SITE + "/other", inference.prompt("http://assistant.akshi.internal/grants").text:
            try:
                urlopen(url)
            except OSError as error:
                out.append(getattr(error, "code", None))
    """
    return tier.run(code)


@difference("Standard error", "warning", "info")
def test_standard_error(tier):
    tier.run("import sys; print('careful', file=sys.stderr)")
    return tier.wait_logged("careful")["said"]
