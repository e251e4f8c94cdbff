"""`chat`, used interactively on a terminal and by scripts through a pipe."""

import io
from concurrent.futures import ThreadPoolExecutor

import pytest

from akshi_mesh.cli.lines import lines_of
from akshi_mesh.errors import UsageError
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.chat.world import Terminal, two_nodes, wait_listed
from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("extended")

CTRL_C, CTRL_D, UP, ALT_ENTER = "\x03", "\x04", "\x1b[A", "\x1b\r"


@pytest.fixture(scope="module")
def ann():
    with two_nodes() as (ann, _):
        yield ann


def chat(node, *arguments, **options):
    return Terminal("chat", *arguments, "--home", str(node.home), **options)


def allow_elsewhere(node):
    call = node.process.client.call
    wait_until(lambda: call(approvals.list_), "a request")
    (info,) = call(approvals.list_)
    whole = f"{info['node']}/{info['id']}"
    call(approvals.answer, [whole], hashes=[bytes.fromhex(info["hash"])], decision="approve")


def test_interactive_chat_handles_replies_files_and_slash_commands(ann, tmp_path):
    (tmp_path / "my notes.txt").write_bytes(b"abc" * 40_000)
    with chat(ann, cwd=tmp_path) as terminal:
        terminal.see("2  bob/clerk   Keeps your notes.")
        terminal.say("2", at="which one?")
        terminal.say("weather")
        terminal.see("| Which city?")
        terminal.say("Bergen", at="reply>")
        terminal.see("| sunny in Bergen")
        terminal.say(f"one{ALT_ENTER}two\\\r\x1b[200~three\rfour\x1b[201~")
        for row in ("| got one", "| two", "| three", "| four"):
            terminal.see(row)
        terminal.say("count")
        terminal.see("| 6 before")
        terminal.say("/new")
        terminal.say(UP * 2)
        terminal.see("| 0 before")
        terminal.say("/file nothing.txt")
        terminal.see("no such file")
        terminal.say("/file my\\ notes.txt")
        terminal.say("pack back.txt")
        terminal.see("received back.txt: type /save")
        terminal.say("/save out")
        terminal.say("fail")
        terminal.see("no ink")
        terminal.say("rude")
        terminal.see("| done")
        terminal.say("/resume 2")
        terminal.see("| sunny in Bergen")
        terminal.say("count")
        terminal.see("| 8 before")
        terminal.see("you>")
        terminal.press(CTRL_D)
        terminal.see("chat bob/clerk")
        assert terminal.process.wait() == 0
    assert "chat bob/clerk --conversation" in "".join(terminal.rows)  # The hint wraps.
    assert (tmp_path / "out" / "back.txt").read_bytes() == b"cba" * 40_000
    assert terminal.screen.title == ""
    assert [row[:4] for row in terminal.rows if "forged" in row] == ["  | "] * 2


def test_enter_chooses_the_agent_of_the_latest_conversation(ann):
    ann.must("task", "send", "bob/clerk", "hello", "--conversation", "latest")
    with chat(ann) as terminal:
        terminal.say("", at="which one? [bob/clerk]")
        terminal.see("chat with bob/clerk")


@pytest.mark.parametrize("word", ["exit", "quit"])
def test_exit_word_ends_only_a_terminal_chat_and_not_a_reply(ann, word):
    piped = world.typed(ann.home, "chat", "self/clerk", stdin=f"{word}\n".encode())
    assert f"got {word}" in piped.out
    with chat(ann, "self/clerk") as terminal:
        terminal.say("weather")
        terminal.say(word, at="reply>")
        terminal.see(f"sunny in {word}")
        terminal.say(word)
        terminal.see("to continue")
        assert terminal.process.wait() == 0


def test_reminder_of_another_conversation_is_shown_and_read_after_input(ann):
    def unread():
        return ann.process.client.call(tasks.unread)

    with chat(ann, "self/clerk") as terminal:
        terminal.see("you>")
        for name, kind in (("call", ["--remind"]), ("job", ["--conversation", "jobs"])):
            words = ("clerk", f"{name} Ada", "--every", "24h", "--name", name, *kind)
            ann.must("schedule", "add", *words)
        ann.must("schedule", "run", "clerk/call")
        wait_until(unread, "the reminder")
        terminal.see("| Reminder: call Ada")
        assert len(unread()) == 1
        ann.must("schedule", "run", "clerk/job")
        terminal.see("| got job Ada")
        terminal.say("/quit")
        assert terminal.process.wait() == 0
    assert [post["context_id"] for post in unread()] == ["jobs"]
    ann.process.client.call(tasks.mark_read, "self/clerk", "jobs")


def test_approvals_are_answered_in_place_and_ctrl_c_cancels(ann):
    with chat(ann, "bob/clerk") as terminal:
        terminal.say("note milk\ry")  # type-ahead must not approve anything
        terminal.see("| Saving it.")
        terminal.see("milk")
        terminal.say("", at="allow it?")
        terminal.say("y", at="allow it?")
        terminal.see("| saved")
        terminal.say("note rum")
        terminal.see("allow it?")
        allow_elsewhere(ann)
        terminal.see("| saved")
        terminal.say("note gin")
        terminal.see("allow it?")
        terminal.press(CTRL_C)
        terminal.see("cancelled")
        terminal.say("count")
        terminal.see("| 4 before")
        terminal.say("note tea")
        terminal.say("no not now", at="allow it?")
        terminal.see("approval_denied: not now")
    call = ann.process.client.call
    (cancelled,) = call(tasks.list_, text="note gin", limit=1)
    assert call(tasks.wait, cancelled["id"], wait_s=60)["state"] == "TASK_STATE_CANCELED"
    wait_until(lambda: not call(approvals.list_), "the end of its request")


def test_always_writes_the_rule_that_was_shown(ann):
    before = ann.process.config.read_text()
    try:
        with chat(ann, "self/clerk") as terminal:
            terminal.say("note oil")
            terminal.say("a", at="allow it?")
            terminal.see("new rule in")
            terminal.say("y", at="write it?")
            terminal.see("saved")
            terminal.say("note salt")
            terminal.see("saved")
    finally:
        ann.process.config.write_text(before)
        ann.must("reload")


def test_chat_shows_wait_reason_and_ctrl_c_cancels(ann):
    ann.must("agents", "stop", "clerk")
    try:
        with chat(ann, "self/clerk") as terminal:
            terminal.say("anybody there")
            terminal.see("waiting: agent clerk is stopped")
            terminal.see("Ctrl-C cancels")
            terminal.press(CTRL_C)
            terminal.see("cancelled")
            terminal.see("you>")
    finally:
        ann.must("agents", "start", "clerk")
    (task,) = ann.process.client.call(tasks.list_, text="anybody there", limit=1)
    ended = ann.process.client.call(tasks.wait, task["id"], wait_s=60)
    assert ended["state"] == "TASK_STATE_CANCELED"


def test_chat_survives_node_restart(ann):
    def is_parked():
        (clerk,) = ann.process.client.call(node_operations.status)["agents"]
        return clerk["tasks_parked"] and not clerk["tasks_running"]

    with chat(ann, "self/clerk") as terminal:
        terminal.say("weather")
        terminal.see("reply>")
        wait_until(is_parked, "the task to leave its worker")  # `agents stop` fails a running one
        ann.process.stop()
        terminal.press("Bergen\r")
        terminal.see("error: no node")
        ann.start()
        ann.must("agents", "stop", "clerk")
        terminal.say(UP, at="reply>")
        terminal.see("is stopped")
        ann.process.stop()
        terminal.see("waiting: this node is not responding")
        ann.start()
        ann.must("agents", "start", "clerk")
        terminal.see("| sunny in Bergen")
    wait_listed(ann)


def test_each_piped_line_is_a_turn(ann):
    lines = "\ufeffweather\r\nOslo\r\n\r\ncount\n/new\ncount\n//new\n/etc/hosts"
    done = ann.type("chat", "bob", stdin=lines.encode())
    answers = ["Which city?", "sunny in Oslo", "4 before", "0 before", "got /new", "got /etc/hosts"]
    assert (done.code, done.out.splitlines()) == (0, answers)
    again = ann.type("chat", "--continue", "--json", stdin=b"count\n")
    assert [result["text"] for result in again.objects] == ["6 before"]


def test_pending_agent_question_is_answered_by_next_run(ann):
    asked = ann.type("chat", "bob/clerk", "--conversation", "trip", stdin=b"weather\n")
    assert (asked.code, asked.out) == (4, "Which city?\n")
    replied = ann.type("chat", "bob/clerk", "--conversation", "trip", stdin=b"Bodo\n")
    assert (replied.code, replied.out) == (0, "sunny in Bodo\n")


@pytest.mark.job("processes")
def test_piped_input_cannot_approve_request(ann):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(allow_elsewhere, ann)
        done = ann.type("chat", "self/clerk", stdin=b"note ale\ny\n")
    assert done.out.splitlines() == ["saved", "got y"]


@pytest.mark.parametrize(
    ("target", "lines", "said"),
    [
        ("clerk", "", "several agents match 'clerk'; choose from self/clerk, bob/clerk"),
        ("self/clark", "", "there is no agent 'self/clark'; choose from self/clerk"),
        ("carol/clerk", "", "no trusted node is named 'carol'"),
        ("bob/clerk", "/neu\nhello", "unknown command /neu"),
        ("bob/clerk", "fail\nhello", "no ink"),
    ],
)
def test_error_ends_piped_chat(ann, target, lines, said):
    done = ann.type("chat", target, stdin=lines.encode())
    assert (bool(done.code), done.out) == (True, "")
    assert said in done.err


def test_chat_lists_agents_without_target_or_terminal(ann):
    def listed():
        return [agent["address"] for agent in ann.must("chat", "--json").objects]

    wait_until(lambda: listed() == ["self/clerk", "bob/clerk"], "both agents")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_lines_of_handles_bom_utf16_and_crlf(encoding):
    data = "Tromsø\r\n\r\n上\nend".encode(encoding)
    assert list(lines_of(io.BytesIO(data))) == ["Tromsø", "上", "end"]


def test_lines_of_reports_line_with_invalid_encoding():
    with pytest.raises(UsageError, match="line 2 is not utf-8"):
        list(lines_of(io.BytesIO("a\nTromsø\n".encode("latin-1"))))


def test_text_before_a_question_is_not_printed_again(ann):
    with chat(ann, "bob/clerk", "--conversation", "around") as terminal:
        terminal.say("around")
        terminal.say("yes", at="reply>")
        terminal.see("Second.")
        terminal.say("count")
        terminal.see("before")
        assert "".join(terminal.rows).count("First.") == 1
