"""A bug pauses a task that a person has approved, and the owner resumes it with fixed code."""

import json
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

from akshi_mesh.client import NotCompleted, connect
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.task import operations as tasks
from sync.tasks.pauses import ERASED
from tests.promises.world import WAIT_S, wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import out_of, wait_question
from tests.stories.paused_desk import ERROR, running_desk

pytestmark = [pytest.mark.slow, needs_jail]

DECIDE = "akshi.approval('Pay?')\n"
# Each of these runs in version 1, and then, if it is paused, in version 2.
CLAIMS = {
    "fixed": (
        "if VERSION == 2: print('new line'); akshi.task.progress('new stage')\n"
        f"{DECIDE}post(task.id)\n"
        "akshi.task.random(VERSION + 1); print(VERSION); bug(); out = VERSION"
    ),
    "step": DECIDE + "out = akshi.step(check_and_post, task.id)",
    "refused": DECIDE
    + "out = post(task.id) if VERSION == 2 else akshi.http.fetch('http://a.test')",
    "crashed": DECIDE + "out = 7 if VERSION == 2 else os._exit(1)",
    "early": f"if VERSION == 1:\n {DECIDE} post(task.id); bug()",
    "given_up": DECIDE + "raise akshi.GiveUp('no cover')",
    "handled": DECIDE + "try: bug()\nfinally: post(task.id)",
    "forgotten": DECIDE + "bug()",
}


@pytest.fixture(scope="module")
def desk():
    with running_desk() as desk:
        yield desk


@pytest.fixture(scope="module", params=[1, pytest.param(2, marks=pytest.mark.job("extended"))])
def run(request, desk):
    """Run the claims, and keep what both owners saw before the fix."""
    tier = request.param
    sent = {name: desk.send(tier, code) for name, code in CLAIMS.items()}
    client = desk.insurer.process.client
    chat = client.call(tasks.send, f"self/claims{tier}", DECIDE + "bug()", is_attended=True)
    desk.approve(len(sent) + 1)
    sent["locked"] = desk.send(tier, DECIDE + "akshi.journal.read(); bug()")
    desk.approve(1)
    sent["undecided"] = desk.send(tier, "post(task.id); bug()")
    desk.wait_at_rest(*sent.values())
    before = {name: desk.here(task) for name, task in sent.items()}
    before["attended"] = client.call(tasks.wait, chat["id"], wait_s=WAIT_S)
    task_id = sent["fixed"].id
    commands = (("task", "get", task_id), ("task", "get", task_id, "--json"), ("why", task_id))
    shown = {
        node.name: [node.must(*command).out for command in commands]
        for node in (desk.insurer, desk.broker)
    }
    desk.insurer.must("task", "cancel", sent["forgotten"].id)
    desk.reload(tier, 2)
    resumed = desk.insurer.must("task", "resume", "--agent", f"claims{tier}").out
    return SimpleNamespace(tier=tier, before=before, shown=shown, resumed=resumed, **sent)


def failure(task):
    with pytest.raises(NotCompleted) as failed:
        task.result(wait_s=WAIT_S)
    return failed.value.task


def test_only_an_unexpected_error_after_a_decision_pauses(run):
    failed = {name for name, info in run.before.items() if info["final"]}
    assert failed == {"given_up", "handled", "undecided", "locked", "attended"}
    assert run.resumed == "resumed 5 tasks\n"


def test_fixed_code_may_log_more_and_change_what_follows_the_last_request(desk, run):
    assert out_of(run.fixed) == 2
    assert desk.posts(run.fixed.id) == 1
    assert "error" not in desk.here(run.fixed)


def test_task_that_crashed_is_resumed_too(run):
    assert out_of(run.crashed) == 7


def test_last_step_or_call_that_failed_without_acting_runs_again(desk, run):
    for task in (run.step, run.refused):
        assert out_of(task) == 200
        assert desk.posts(task.id) == 1


def test_code_that_returns_before_the_earlier_calls_pauses_again(desk, run):
    wait_until(lambda: "ended before" in desk.here(run.early).get("error", ""), "the next pause")
    desk.wait_at_rest(run.early)
    assert desk.here(run.early)["is_held"]
    desk.insurer.must("task", "cancel", run.early.id)
    assert failure(run.early)["state"] == "TASK_STATE_CANCELED"


def test_owner_reads_the_error_and_the_sender_never_gets_it(desk, run):
    assert all(ERROR in text for text in run.shown["insurer"])
    assert not any(ERROR in text or "KeyError" in text for text in run.shown["broker"])
    assert "waits for a person" in run.shown["broker"][0]
    assert ERROR not in json.dumps(failure(run.forgotten))
    assert ERROR not in run.before["fixed"]["why"], "API clients and messengers get this field"


def test_owner_gets_one_post_without_the_error(desk, run):
    agent = f"claims{run.tier}"
    texts = [
        str(post) for post in desk.insurer.process.client.call(tasks.unread) if agent in str(post)
    ]
    assert len(texts) in (1, 2), "a busy machine can take more than a minute"
    program = f"akshi-node --home {desk.insurer.home} -c {desk.insurer.home}/runtime.toml"
    assert f"{program} task resume --agent {agent}" in texts[0]
    assert ERROR not in str(texts)


def test_error_is_deleted_with_its_task(desk, run):
    failure(run.forgotten)
    with closing(sqlite3.connect(f"file:{desk.insurer.home}/node.db?mode=ro", uri=True)) as stored:
        query = "SELECT * FROM task_pauses WHERE task_id = ?"
        assert not stored.execute(query, [bytes.fromhex(run.forgotten.id)]).fetchall()


def test_api_client_never_gets_the_error_of_its_task(desk):
    desk.reload(1, 1)
    owner = desk.insurer.process.client
    added = owner.call(clients.add, "app", allow=["a2a:self/claims1"])
    with connect(added.client.urls[0].partition("/a2a")[0], token=added.token) as app:
        task = app.send("self/claims1", DECIDE + "bug()")
        desk.approve(1)
        wait_until(lambda: task.info()["is_held"], "the pause")
        assert ERROR in desk.here(task)["error"]
        assert ERROR not in json.dumps(task.info())
        task.cancel()
        assert ERROR not in json.dumps(failure(task))


def test_task_of_a_draft_fails_instead_of_pausing(desk):
    owner = desk.insurer.process.client
    draft_id = owner.call(agents.load_draft, "claims1", owner.call(agents.build, "claims1").found)
    sent = owner.call(tasks.send, "self/claims1", DECIDE + "raise KeyError", message_id=draft_id)
    task = owner.task(sent["id"])
    desk.approve(1)
    desk.wait_at_rest(task)
    assert task.info()["state"] == "TASK_STATE_FAILED"


def test_erasing_a_journal_entry_erases_the_errors_that_may_quote_it(desk):
    out_of(desk.send(1, "akshi.journal.append('note', 'zqx-entry')"))
    task = desk.send(1, DECIDE + "raise KeyError('zqx-entry')")
    desk.approve(1)
    desk.wait_at_rest(task)
    assert "zqx-entry" in desk.here(task)["error"]
    (entry,) = desk.insurer.must("journal", "read", "claims1", "--json").objects
    desk.insurer.must("journal", "erase", "claims1", entry["id"], "--yes")
    assert (desk.here(task)["is_held"], desk.here(task)["error"]) == (True, ERASED)
    desk.insurer.must("task", "cancel", task.id)


@pytest.mark.job("extended")
@pytest.mark.timeout(900)
@pytest.mark.parametrize("tier", [1, 2])
def test_twenty_claims_finish_with_one_command_and_repeat_nothing(tier):
    code = f"""
    reply = task.ask("Repair?").text
    {DECIDE.strip()}
    post(task.id if VERSION != 3 else "another")
    bug()
    out = reply
    """
    with running_desk() as desk:
        claims = [desk.send(tier, code) for _ in range(20)]
        for number, claim in enumerate(claims):
            wait_question(claim, "Repair?")
            claim.reply(f"yes {number}")
        desk.approve(len(claims))
        desk.wait_at_rest(*claims)
        desk.kill_insurer()
        desk.reload(tier, 3)
        desk.insurer.must("task", "resume", claims[0].id)
        wait_until(lambda: "another call" in desk.here(claims[0]).get("error", ""), "the mismatch")
        desk.wait_at_rest(*claims)
        desk.reload(tier, 2)
        assert desk.insurer.must("task", "resume", "--all").out == "resumed 20 tasks\n"
        # A repeated question or decision would get no answer.
        assert [out_of(claim) for claim in claims] == [f"yes {number}" for number in range(20)]
        assert sorted(desk.site.posts) == sorted(f"/{claim.id}" for claim in claims)
        records = desk.insurer.must("audit", "tail", "-n", "1000", "--json").objects
        assert sum(record["event"] == "asked" for record in records) == len(claims)
