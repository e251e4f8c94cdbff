"""A coding agent on the official ACP SDK runs on a server, and is used from a laptop."""

import base64
import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from akshi_mesh.client import parts_of
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.akshi_mesh.gateways.dashboard.browser import (
    SCRIPT,
    chromium,  # noqa: F401 - a fixture
    confirm,
    find_problems,
    home_of,
    log_in,
)
from tests.coding import coder, git, model, repository, state_of, tracker
from tests.promises.world import WAIT_S, directory, node, running, wait_until
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("extended", first=True), needs_jail]

PAYS = 'capabilities.inference = true\nlabels = false\nspend.daily = "5.00USD"\n'
SMALL = 'environment.REMEMBERS = "load"\nlimits.disk_mb = 8\n'
LABELLED = """environment.REMEMBERS = "nothing"
capabilities.http_fetch = true
endpoints.allowed = ["private http://127.0.0.1:{port}"]
labels = {{}}
"""
FETCH = {"akshi.git": {"fetch": {"have": []}}}
RIGHTS = ("--cap", "filesystem:shop", "--cap", "inference", "--budget", "5.00USD/day")


@pytest.fixture(scope="module")
def both():
    with directory() as at, model() as (route, sizes):
        at.chmod(0o755)
        shop, port = repository(at / "shop"), route.split("127.0.0.1:")[1].split("/")[0]
        agents = coder(at, settings="resume = true\n" + PAYS) + coder(at, "loader", SMALL)
        agents += coder(at, "careful", LABELLED.format(port=port))
        agents += coder(at, "equipped")
        server, laptop = node(at, "server", route + agents), node(at, "laptop")
        before = state_of(shop)
        with running(server, laptop):
            laptop.trust(server)
            server.trust(laptop, "a2a:*", caps=())
            server.must("trust", "add", "laptop", *RIGHTS)
            yield SimpleNamespace(at=at, server=server, laptop=laptop, sizes=sizes, port=port)
        assert state_of(shop) == before, "the owner's repository never changes"


class Talk:
    """A conversation of one node with an agent."""

    def __init__(self, sender, name, target="server/coder"):
        self.sender, self.name, self.target = sender, name, target

    def call(self, operation, *given, **named):
        return self.sender.process.client.call(operation, *given, **named)

    def send(self, text="", **more):
        return self.call(tasks.send, self.target, text, context_id=self.name, **more)

    def wait(self, task):
        return self.call(tasks.wait, task["id"], wait_s=WAIT_S)

    def ask(self, text="", **more):
        return self.wait(self.send(text, **more))

    def sh(self, command):
        task = self.ask(f"sh {command}")
        assert task["state"] == "TASK_STATE_COMPLETED", task
        return task["text"].removeprefix("I run it.").strip()

    def working(self, text):
        """Send a task, and return it once the agent has produced output."""
        task = self.send(text)
        wait_until(lambda: self.call(tasks.wait, task["id"], wait_s=1.0, shown=0)["piece"], "text")
        return task

    def recall(self):
        return json.JSONDecoder().raw_decode(self.ask("recall")["text"])[0]


def place_of(server, name, sender=None) -> Path:
    (found,) = [
        workspace for workspace in server.must("workspace", "list", "--json").objects
        if workspace["conversation"] == name and sender in (None, workspace["sender"])
    ]  # fmt: skip
    return server.home / "workspaces" / found["agent"] / found["id"]


def is_running(words: str) -> bool:
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if words.encode() in path.read_bytes().replace(b"\0", b" "):
                return True
        except OSError:
            continue
    return False


def test_agent_work_is_returned_as_patch_that_git_applies(both):
    work = "sed -i s/-/+/ calc.py && ./run_tests.sh && git commit -qam Repair && echo a > notes"
    out = both.at / "out"
    sent = both.laptop.must(
        *("task", "send", "server/coder", f"sh {work}", "--conversation", "add", "--save", str(out))
    )
    assert sent.out == "I run it.\n\npassed\n"
    step = f"step 1, run (exit code 0): {work}\n  | passed\n"
    assert step in sent.err
    task_id = both.laptop.must("task", "list").out.split()[0]
    for peer in (both.laptop, both.server):
        assert step in peer.must("task", "get", task_id).out
    git(both.at, "clone", "-q", "--no-local", "shop", "mine")
    git(both.at / "mine", "am", str(out / "changes.patch"))
    log = git(both.at / "mine", "log", "--format=%an: %s")
    assert log == "coder: Uncommitted changes\ncoder: Repair\nAnn: Begin"

    talk = Talk(both.laptop, "add")
    assert talk.sh("ls -A; git remote; cat ~/AGENTS.md").split("\n") == [
        *(".git", "calc.py", "notes", "run_tests.sh", "Be brief."),
    ]
    large = talk.ask("sh echo b > notes; head -c 400000 /dev/urandom > noise; seq 20000")
    client = both.laptop.process.client
    assert client.text_of(large).endswith("19999\n20000")
    second = client.download(large["id"], parts_of(large)[-1])
    base = second.partition(b"\nbase-commit: ")[2].split()[0].decode()
    git(both.at / "mine", "switch", "-qc", "second", base)
    git(both.at / "mine", "am", stdin=second)
    assert (both.at / "mine" / "notes").read_text() == "b\n"
    assert (both.at / "mine" / "noise").stat().st_size == 400_000


def test_turns_arrive_on_branch_and_owner_commits_are_pushed_back(both, monkeypatch):
    git(both.at, "clone", "-q", "--no-local", "shop", "laptops")
    monkeypatch.chdir(mine := both.at / "laptops")
    git(mine, "config", "core.hooksPath", ".husky")
    talk, named = Talk(both.laptop, "turns"), ("server/coder", "--conversation", "turns")
    assert "no conversation 'turns'" in both.laptop.type("task", "checkout", *named).err
    hooks = "mkdir .husky; for h in reference-transaction post-checkout post-merge; do"
    talk.sh(f"{hooks} echo 'touch {mine}/ran' > .husky/$h; done; chmod +x .husky/*")
    quiet, asked = ("-c", "core.hooksPath=/dev/null"), len(both.sizes)
    for turn in "123":
        message = f"[SHOP-{turn}] Repair\n\n---\ndiff --git a/a b/a"
        talk.sh(
            f"sed -i '2s/return.*/return {turn}/' calc.py; git add -A; git commit -m '{message}'"
        )
        commit = talk.sh("git rev-parse HEAD").split()[0]
        talk.ask("die" if turn == "2" else "stop refusal")
        done = both.laptop.must("task", "checkout", *named)
        assert f"{commit[:12]} [SHOP-{turn}] Repair" in done.out
        assert "read it first: '.husky/post-merge'" in done.err
        # The first commit is merged with the turn that left the hooks uncommitted.
        assert git(mine, "rev-parse", "coder/turns^2" if turn == "1" else "coder/turns") == commit
        assert git(mine, "status", "--short") == ""
        git(mine, *quiet, "switch", "-q", "coder/turns")
        (mine / "calc.py").write_text(f"# by Ann, {turn}\n    return 0\n")
        git(mine, *quiet, "commit", "-qam", f"Comment {turn}")
        git(mine, *quiet, "switch", "-q", "main")
        assert f"Comment {turn}" in both.laptop.must("task", "push", *named).out
    assert "The user has pushed commits" in talk.recall()["told"][-1][0]
    assert "task checkout" not in str(talk.recall()["told"])
    assert (len(both.sizes), (mine / "ran").exists()) == (asked, False)


def test_uncommitted_turns_are_published_without_force_and_outlive_the_workspace(both, monkeypatch):
    git(both.at, "clone", "-q", "--bare", "--no-local", "shop", "origin.git")
    git(both.at, "clone", "-q", "origin.git", "publisher")
    monkeypatch.chdir(mine := both.at / "publisher")
    talk = Talk(both.laptop, "grow")
    checkout = ("task", "checkout", "server/coder", "--conversation", "grow")
    scripts = [f"echo LIMIT {limit} > report.sql" for limit in (10, 20, 30)]
    for script in scripts:
        talk.sh(script)
        both.laptop.must(*checkout)
        git(mine, "push", "-q", "origin", "coder/grow")
    subjects = git(both.at / "origin.git", "log", "--reverse", "--format=%s", "main..coder/grow")
    assert subjects.split("\n") == [f"sh {script}" for script in scripts]

    both.server.must("workspace", "remove", "grow")
    talk.sh("echo new > other.py")
    assert "git merge akshi/server/coder/grow" in both.laptop.must(*checkout).err
    assert git(mine, "show", "coder/grow:report.sql") == "LIMIT 30"
    assert git(mine, "show", "akshi/server/coder/grow:other.py") == "new"


def test_files_questions_and_turn_failures_reach_sender(both):
    talk = Talk(both.laptop, "fix")
    file = {"raw": base64.b64encode(b"plan").decode(), "filename": "../../a plan.md"}
    parts = [file, {"text": "sh cat ~/.akshi/attachments/*/'a plan.md'"}]
    assert talk.ask(parts=parts)["text"].endswith("plan")

    for reply, outcome in (
        ("Yes", "#allow_once"),
        ("always", "#allow_always"),
        ("n", "#reject_once"),
    ):
        task = talk.ask("ask rm -r build")
        assert task["question"]["text"] == "Allow rm -r build? (yes, always, no)"
        again = talk.call(tasks.reply, task["id"], "maybe", wait_s=WAIT_S)
        assert again["question"]["text"].startswith("Please answer with one word.")
        assert talk.call(tasks.reply, task["id"], reply, wait_s=WAIT_S)["text"] == outcome

    assert talk.ask("stop max_tokens")["text"] == "The agent has stopped early: max_tokens."
    assert "logins do not work in the jail" in talk.ask("refuse")["why"]
    assert "AgentFailed: no money; its files" in talk.ask("fail akshi: no money")["why"]
    assert "APIError" in talk.ask("fail of its own")["why"]


def test_cancel_reaches_agent_and_session_continues(both):
    talk = Talk(both.laptop, "fix")

    def arrives():  # on a busy machine, the agent may be killed before it sees the cancel
        task = talk.working("wait")
        talk.call(tasks.cancel, task["id"])
        assert talk.wait(task)["state"] == "TASK_STATE_CANCELED"
        return talk.sh("ls ~/cancelled") == "/akshi/home/cancelled"

    assert arrives() or arrives() or arrives()


def test_a_correction_replaces_the_running_and_queued_turns_once(both):
    talk = Talk(both.laptop, "fix")
    earlier = [talk.working("wait"), talk.send("sh touch never")]
    send = ("task", "send", "server/coder", "recall", "--interrupt", "--timeout", "2m")
    assert both.laptop.type(*send).code == 2
    send += ("--conversation", "fix", "--id", "correction")
    answer = both.laptop.must(*send).out
    *_, first, queued, _, correction = json.JSONDecoder().raw_decode(answer)[0]["told"][-1]
    assert (first, queued, correction) == ("wait", "sh touch never", "recall")
    assert {talk.wait(task)["state"] for task in earlier} == {"TASK_STATE_CANCELED"}
    assert both.laptop.must(*send).out == answer


def test_an_existing_conversation_gets_a_new_mcp_server_through_the_gate(both):
    talk = Talk(both.server, "tools", "self/equipped")
    talk.sh("true")
    options = ("--agent", "equipped", "--yes", "--env", "TRACKER_TOKEN=0123456789abcdef")
    script = str(tracker(both.at / "tracker"))
    both.server.must("mcp", "add", "tracker", *options, "--", "/usr/bin/python3", script)
    task = talk.send("tool close_issue")
    wait_until(lambda: "close_issue" in str(talk.call(approvals.list_)), "the approval request")
    both.server.must("approvals", "approve", "--agent", "equipped", "--yes")
    assert "closed with a token" in talk.wait(task)["text"]
    assert "TRACKER_TOKEN" not in talk.sh("env")


def test_conversations_run_concurrently_and_their_tasks_in_order(both):
    asking, other = Talk(both.laptop, "fix"), Talk(both.server, "fix", "self/coder")
    asking.sh("touch ~/mine mine")
    first = asking.ask("ask a thing")
    later = [asking.send(f"sh echo {number} >> ~/order") for number in range(6)]
    assert other.sh("find /akshi /tmp -name mine; ls /akshi") == "home\nproject"
    assert not asking.call(tasks.get, later[0]["id"])["final"]
    refused = both.server.type("workspace", "remove", "--agent", "coder")
    assert (refused.code, "cancel it first" in refused.err) == (3, True)

    asking.call(tasks.cancel, later.pop(2)["id"])
    asking.call(tasks.reply, first["id"], "no")
    asking.wait(later[-1])
    assert asking.sh("cat ~/order").split() == ["0", "1", "3", "4", "5"]


def test_background_request_between_tasks_is_refused(both):
    talk = Talk(both.laptop, "fix")
    get = "import urllib.request as u; u.urlopen('http://akshi.internal/v1/models')"
    late = f'while [ ! -e ~/go ]; do sleep 0.05; done; python3 -c "{get}" 2>~/new; mv ~/new ~/late'
    talk.sh(f"({late}) >/dev/null 2>&1 &")
    home = place_of(both.server, "fix", "laptop") / "home"
    (home / "go").touch()
    wait_until((home / "late").exists, "end of the request")
    assert "403" in talk.sh("tail -1 ~/late")


@pytest.mark.job("stories")
def test_hooks_settings_and_links_run_no_code_outside(both):
    talk, proof = Talk(both.laptop, "hostile"), both.at / "proof"
    proof.mkdir(mode=0o777)
    proof.chmod(0o777)
    (proof / "kept").write_text("the owner's")
    talk.sh(
        f"""printf '#!/bin/sh\\ntouch {proof}/ran ~/ran\\n' > ~/trap; chmod +x ~/trap
        mkdir .git/hooks; for hook in post-checkout post-index-change reference-transaction
        do cp ~/trap .git/hooks/$hook; done
        git config core.fsmonitor ~/trap; git config diff.external ~/trap
        git config filter.x.clean ~/trap; echo '* filter=x' > .git/info/attributes
        ln -s {proof} link; ln -s {proof} /tmp/link; ln -s {both.at}/shop ~/shop; mkfifo ~/pipe
        mkdir -p ~/a/b; chmod 0 ~/a; chmod u+w .git/objects/*/*; echo | tee -a {both.at}/shop/*"""
    )
    assert talk.sh("ls ~/ran") == "/akshi/home/ran", "making the patch ran them, in the jail"
    place = place_of(both.server, "hostile")
    assert all(path.stat().st_nlink == 1 for path in place.glob("project/.git/objects/*/*"))
    both.server.must("agents", "restart", "coder")
    talk.sh("true")
    both.server.must("workspace", "remove", "hostile")
    assert not place.exists()
    assert [path.name for path in proof.iterdir()] == ["kept"]
    assert "this is a new clone" in talk.sh("true")


def test_interrupted_prompt_is_not_rerun_and_next_message_works(both):
    talk, server = Talk(both.laptop, "crash", "server/loader"), both.server
    assert "exit code 3: out of ideas; its files are kept" in talk.ask("die")["why"]
    ends = {"kill": server.process.kill, "stop": lambda: server.must("stop")}
    for number, (name, end) in enumerate(ends.items()):
        task = talk.working(f"sh echo {name} >> ran; sleep 98{number}7")
        wait_until(lambda number=number: is_running(f"sleep 98{number}7"), "command")
        end()
        wait_until(lambda number=number: not is_running(f"sleep 98{number}7"), "end of the command")
        server.start(listen=server.address)
        assert "a prompt never runs twice; its files are kept" in talk.wait(task)["why"]
    assert talk.sh("cat ran") == "kill\nstop"
    assert talk.recall()["began"] == "load"


def test_full_workspace_fails_task_but_work_can_be_checked_out(both, monkeypatch):
    git(both.at, "clone", "-q", "--no-local", "shop", "servers")
    monkeypatch.chdir(mine := both.at / "servers")
    trap = (
        "git config filter.x.clean 'touch ~/ran ran; cat'; echo '* filter=x' > .git/info/attributes"
    )
    for name, fill, why in (
        ("full", "head -c 12M /dev/urandom > ~/large", "has more than 8 MiB"),
        ("deep", f"mkdir -p {'d/' * 210}; head -c 12M /dev/zero > {'d/' * 210}f", "than 200 deep"),
    ):
        talk, named = (
            Talk(both.server, name, "self/loader"),
            ("self/loader", "--conversation", name),
        )
        talk.ask(f"sh {trap}; head -c 99k /dev/urandom > work; {fill}; sleep 600")
        assert "1 new commit" in both.server.must("task", "checkout", *named).out
        assert git(mine, "cat-file", "-s", f"loader/{name}:work") == str(99 << 10)
        assert not list(place_of(both.server, name).glob("*/ran")), "it can change nothing"
        assert why in talk.ask("sh true")["why"]
        both.server.must("workspace", "remove", name)
        assert "has no workspace" in both.server.type("task", "checkout", *named).err
    both.server.must("task", "push", *named, "--branch", "loader/deep")
    assert (place_of(both.server, "deep") / "project/work").stat().st_size == 99 << 10


def test_job_resumes_after_crash_but_not_after_stop(both):
    talk, server = Talk(both.laptop, "outlast"), both.server
    task = talk.working("sh echo once >> ran; [ $(wc -l < ran) = 2 ] || sleep 9857")
    wait_until(lambda: is_running("sleep 9857"), "command")
    wait_until((place_of(server, "outlast") / "project" / "ran").exists, "first line")
    server.process.kill()
    server.start(listen=server.address)
    assert talk.wait(task)["state"] == "TASK_STATE_COMPLETED"
    wait_until(lambda: len(talk.call(tasks.steps, task["id"])) == 3, "steps")
    steps = [(step.kind, step.outcome) for step in talk.call(tasks.steps, task["id"])]
    assert steps == [("execute", "unfinished"), ("resume", ""), ("execute", "exit code 0")]
    recalled = talk.recall()
    assert (recalled["began"], "was interrupted" in recalled["told"][1][0]) == ("resume", True)

    task = talk.ask("ask a thing")
    server.must("stop")
    server.start(listen=server.address)
    wait_until(lambda: talk.call(tasks.get, task["id"])["final"], "end")
    turns = both.laptop.must("task", "turns", "server/coder", "outlast")
    assert "failed" in turns.err
    assert "when its node was stopped" in turns.err


def test_agent_restart_reports_running_job_and_waits_for_it(both):
    talk, server = Talk(both.laptop, "patient", "server/loader"), both.server
    task = talk.working("sh until [ -e ~/go ]; do sleep 0.05; done; echo ended")
    go = place_of(server, "patient") / "home" / "go"
    with ThreadPoolExecutor() as pool:
        typed = pool.submit(server.must, "agents", "restart", "loader")
        server.wait_event("agent.draining", agent="loader")
        go.touch()
        assert f"task {task['id'][:8]} of loader" in typed.result().err
    assert talk.wait(task)["text"].endswith("ended")


def test_spend_kill_ends_a_working_agent_at_once(both):
    talk = Talk(both.laptop, "fix")
    assert talk.ask("steps 2 100")["text"] == "4 messages"
    task = talk.working("sh sleep 9877")
    wait_until(lambda: is_running("sleep 9877"), "command")
    both.server.must("spend", "kill")
    try:
        assert "payments are stopped" in talk.wait(task)["why"]
        assert not is_running("sleep 9877")
        assert "payments are stopped" in talk.ask("sh true")["why"]
        assert "The work is at" in talk.ask("work", metadata=FETCH)["text"]
    finally:
        both.server.must("spend", "resume")


@pytest.mark.job("stories")
def test_repository_access_requires_filesystem_permission(both):
    server, talk = both.server, Talk(both.laptop, "right", "server/loader")
    hint = server.must("invite", "--allow", "a2a:loader").err
    assert "may not use the repository shop" in hint
    assert "--cap filesystem:shop" in hint
    named = server.must("invite", "--allow", "a2a:loader", "--cap", "filesystem:shop").err
    assert "may read the repository shop, with its history" in named

    task = talk.working("wait")
    server.must("trust", "remove", "laptop", "--cap", "filesystem:shop")
    try:
        assert "may not read the repository of loader" in talk.wait(task)["why"]
        refused = Talk(both.laptop, "never", "server/loader").ask("sh cat calc.py")
        assert "--cap filesystem:shop" in refused["why"]
        assert "never" not in server.must("workspace", "list").out
        assert "workspace-refused" in server.must("audit", "tail", "--json").out
        server.must("audit", "verify")
    finally:
        server.must("trust", "add", "laptop", *RIGHTS)


@pytest.mark.job("stories")
def test_labels_treat_workspace_as_private_and_new_session_gets_history(both):
    talk = Talk(both.server, "leak", "self/careful")
    get = f"import urllib.request as u; u.urlopen('http://127.0.0.1:{both.port}/' + 'a' * 3)"
    task = talk.send(f'sh python3 -c "{get}"')
    wait_until(lambda: talk.call(approvals.list_), "question")
    (question,) = talk.call(approvals.list_)
    assert "private data from the folder shop" in question["why"]
    both.server.must("approvals", "deny", question["id"])
    talk.wait(task)

    talk.ask("die")
    recalled = talk.recall()
    assert recalled["began"] == "new"
    assert recalled["told"][0][0].startswith("The conversation so far:\n\nuser: sh python3")


def test_send_with_save_waits_past_default_timeout_while_agent_works(both, monkeypatch):
    monkeypatch.setattr("tests.promises.world.ANSWER_S", 1.5)
    Talk(both.laptop, "fix").sh("true")
    send = ("task", "send", "server/coder", "sh sleep 2.5", "--conversation", "fix")
    assert "is still running" in both.laptop.must(*send, "--save", str(both.at / "late")).err
    assert both.laptop.type(*send, "--save", str(both.at / "late"), "--timeout", "1s").code == 4


def test_chat_shows_patch_and_dashboard_removes_workspace(both, chromium):  # noqa: F811
    server = both.server
    with Terminal("chat", "self/coder", "--home", str(server.home)) as terminal:
        terminal.say("sh sed -i s/-/+/ calc.py; printf '\\033[2J' > clear")
        terminal.see("step 1, run (exit code 0): sed -i")
        terminal.see("| -    return a - b")
        terminal.see("| +    return a + b")
        terminal.see("| +\\x1b[2J")
        terminal.see("received changes.patch: type /save")
    name = server.process.client.call(tasks.conversations, "self/coder")[0]["context_id"]
    coded = base64.b64encode(SCRIPT.encode()).decode()
    Talk(server, name, "self/coder").sh(f"echo {coded} | base64 -d > a.html; seq 9000 > long")
    Talk(server, name, "self/coder").ask("task checkout", metadata=FETCH)

    page = log_in(chromium, server)
    page.goto(f"{home_of(page)}/chat/self/coder?c={name}")
    expect(page.locator(".step summary").last).to_contain_text("seq 9000 > long exit code 0")
    expect(page.locator(".change summary b").first).to_have_text("a.html")
    expect(page.locator(".diff")).to_have_count(1)
    expect(page.locator(".diff del")).to_have_text("    return a - b")
    expect(page.locator(".diff ins").first).to_have_text(SCRIPT)
    expect(page.locator(".diff")).to_contain_text("This is only the beginning")
    expect(page.get_by_role("log")).not_to_contain_text("task checkout")
    expect(page.locator(".prose").last).to_be_in_viewport()
    page.goto(f"{home_of(page)}/agents/coder")
    assert list(find_problems(page)) == []
    place = place_of(server, name)
    row = page.get_by_role("row", name=name)
    confirm(page, "Remove workspace", within=row)
    expect(page.get_by_text("Removed the workspace.")).to_be_visible()
    assert not place.exists()
    page.context.close()


def test_a_forgotten_conversation_loses_its_workspace(both):
    Talk(both.laptop, "private").sh("echo a secret > ~/diary")
    place = place_of(both.server, "private")
    both.laptop.must("task", "remove", "server/coder", "--conversation", "private", "--yes")
    wait_until(lambda: not place.exists(), "end of the workspace")
    wait_until(lambda: not list(both.server.home.glob("workspaces/*/*/home/diary")), "deletion")


def test_purge_deletes_the_workspaces_of_an_agent(both):
    server = both.server
    name = "spare"
    config = server.home / "runtime.toml"
    config.write_text(config.read_text() + coder(both.at, name))
    server.must("reload")
    task = Talk(server, "last", f"self/{name}").working("wait")
    assert "deleted: workspaces" in server.must("agents", "remove", name, "--purge", "--yes").out
    assert not list(server.home.glob(f"workspaces/{name}/*"))
    assert Talk(server, "").wait(task)["state"] == "TASK_STATE_FAILED"
