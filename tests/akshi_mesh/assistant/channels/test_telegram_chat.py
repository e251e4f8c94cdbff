"""A real node behind the fake of Telegram's API."""

import sys
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
import telegram

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.channels import operations
from akshi_mesh.features.dashboard import operations as dashboard
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.program import wiring
from sync.storage.database import Database
from tests.akshi_mesh.assistant.channels.fake_telegram import (
    TOKEN,
    ApiError,
    TelegramPhone,
    fake_telegram,
)
from tests.akshi_mesh.assistant.channels.world import CLERK, CONFIG, pair, start_pairing
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.promises import world
from tests.promises.world import wait_until
from tests.stories.own_devices import browser

pytestmark = pytest.mark.slow
SECRET = TOKEN.partition(":")[2]


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        node = world.node(directory, "ann", CONFIG)
        (node.home / "clerk.py").write_text(CLERK)
        with world.running(node):
            yield node


@pytest.fixture
def server(node):
    with fake_telegram() as server:
        yield server
        node.type("channels", "remove", "telegram")
        # Denying or canceling would make the node refuse the next test's requests for a while.
        for request in call(node, approvals.list_):
            shown = [bytes.fromhex(request["hash"])]
            call(node, approvals.answer, [request["id"]], hashes=shown, decision="approve")
        wait_until(lambda: not call(node, tasks.list_, state="open", limit=1), "the last answer")
        assert server.violations == []


@pytest.fixture
def phone(node, server):
    phone = TelegramPhone(server)
    # Message IDs are part of a task's identity, and every test has a new server.
    server.message_ids = iter(range(time.monotonic_ns() // 10**6, 2**53))
    pair(node, phone)
    return phone


def call(node, operation, *args, **kwargs):
    return node.process.client.call(operation, *args, **kwargs)


def count_tasks(node):
    return len(call(node, tasks.list_, limit=1_000))


def channel(node):
    (info,) = call(node, operations.list_)
    return info


def test_message_gets_styled_answer_in_owners_conversation(node, phone):
    phone.send("**hello** [docs](https://example.org/a)")
    answer = phone.see("got hello")
    assert answer["text"] == "💬 got hello docs (https://example.org/a)"
    assert answer["entities"] == [{"type": "bold", "offset": 7, "length": 5}]
    (latest, *_) = call(node, tasks.conversations, "self/clerk")
    assert latest["title"].startswith("**hello**")


def test_chat_shows_typing_while_the_agent_works(phone):
    phone.send("linger")
    phone.server.wait(lambda: "sendChatAction" in dict(phone.server.calls))
    phone.send("/stop")
    phone.see("Stopped.")


def test_new_starts_conversation_and_reply_continues_the_old_one(phone):
    phone.send("first")
    first = phone.see("got first")
    phone.send("/new")
    phone.send("count")
    phone.see("0 before")
    phone.send("count", reply_to=first)
    phone.see("2 before")


def test_message_after_idle_hours_starts_conversation_and_says_so(phone):
    phone.send("first")
    phone.see("got first")
    phone.send("count", age_s=-7 * 3_600)
    phone.see("New conversation after 6 idle hours")
    phone.see("0 before")


def test_question_is_answered_by_next_message_and_stop_cancels(phone):
    phone.send("weather")
    phone.see("Which city?")
    phone.send("Oslo")
    phone.see("sunny in Oslo")
    phone.send("weather")
    phone.see("Which city?")
    phone.send("/stop")
    phone.see("Stopped.")


def test_long_answer_is_split_and_very_long_answer_is_a_file(phone):
    phone.send("repeat 300")
    halves = [phone.see("A long")["text"] for _ in range(3)]
    assert all(half.endswith(("sentence.", "A")) for half in halves)
    assert "".join(halves).count("long") == 300
    phone.send("repeat 4000")
    assert phone.see(file="answer.md")["data"] == b"A **long** sentence. " * 4_000


def test_files_and_photos_travel_both_ways_and_album_is_one_task(phone):
    data = bytes(range(256)) * 400
    phone.send_file("copy", "a.bin", data, media_group_id="7")
    phone.send_file(None, "b.bin", b"end", media_group_id="7")
    phone.see("'copy' with a.bin b.bin")
    assert phone.see(file="_copy")["data"] == data + b"end"
    phone.server.files["large"] = b"\xff\xd8\xff photo"
    sizes = [telegram.PhotoSize(name, name, 9, 9) for name in ("small", "large")]
    phone.send(caption="copy view.jpg", photo=sizes)
    sent = phone.see(file="view.jpg")
    assert (sent["kind"], sent["data"]) == ("document", phone.server.files["large"])


def test_voice_oversized_file_and_failed_task_each_get_a_reply(phone):
    phone.send(voice=telegram.Voice("v", "v", 3))
    phone.see("Voice messages cannot be passed")
    phone.send_file("read", "film.mp4", b"", size=21_000_000)
    phone.see("film.mp4 is larger than 20 MB")
    phone.send("fail")
    assert phone.see("no ink")["text"].startswith("⚙️ The task")


def test_only_owners_button_approves_and_only_its_own_request(node, phone):
    phone.send("note one")
    first = phone.see("Approval needed")
    assert "│ text: one" in first["text"]
    assert call(node, approvals.list_)[0]["is_public"]
    before = count_tasks(node)
    stranger = TelegramPhone(phone.server, 666)
    stranger.approve(first)
    stranger.send("yes", reply_to=first)
    phone.send("yes", chat=telegram.Chat(-100, "group"), reply_to=first)
    phone.press(first, data="yes " + "0" * 32)
    phone.see("no longer open")
    phone.send("yes")
    phone.see("reply to its message")
    assert count_tasks(node) == before
    assert [request["votes"] for request in call(node, approvals.list_)] == [[]]
    phone.approve(first)
    phone.see("💬 saved")
    phone.send("note one")
    second = phone.see("Approval needed")
    phone.approve(first)
    phone.see("no longer open")
    phone.press(second, "Deny")
    phone.see("not saved")
    assert stranger.received == []
    assert {sent["chat"] for sent in phone.server.sent} == {phone.user.id}


def test_forwarded_yes_or_command_is_only_an_attachment(node, phone):
    phone.send("note two")
    request = phone.see("Approval needed")
    phone.forward("yes", reply_to=request)
    phone.forward("/stop")
    phone.send("/help")
    phone.see("/new: start")
    assert [request["votes"] for request in call(node, approvals.list_)] == [[]]
    phone.approve(request)
    phone.see("'' with forwarded.txt")


def test_request_that_does_not_fit_has_no_buttons(node, phone):
    call(node, tasks.send, "self/clerk", "note " + "long " * 1_000)
    request = phone.see("too long to show here")
    assert not request["buttons"]


def test_untrusted_chat_cannot_approve_and_its_text_is_labeled(node, server):
    phone = TelegramPhone(server, 4_201)
    pair(node, phone, is_trusted=False)
    phone.send("note private")
    request = phone.see("not trusted with approvals")
    phone.send("yes", reply_to=request)
    phone.send("/help")
    phone.see("/new: start")
    (pending,) = call(node, approvals.list_)
    assert not request["buttons"]
    assert (pending["votes"], pending["is_public"]) == ([], False)


def test_pairing_code_works_once_and_only_after_confirmation(node, server):
    owner, second, guesser = (TelegramPhone(server, number) for number in (1, 2, 3))
    link = start_pairing(node, server).link
    guesser.send("/start guess")
    guesser.send(f"/start {link.partition('=')[2]}", chat=telegram.Chat(-5, "group"))
    owner.scan(link)
    second.scan(link)
    candidate = call(node, operations.candidate, "telegram")
    owner.see(candidate.number)
    with pytest.raises(Exception, match="has not opened the pairing link"):
        call(node, operations.confirm, "telegram", user="2")
    assert channel(node).state == "unpaired"
    call(node, operations.confirm, "telegram", user=candidate.user)
    before = count_tasks(node)
    second.scan(link)
    second.send("hello")
    owner.send("hello")
    owner.see("got hello")
    assert count_tasks(node) == before + 1
    assert {sent["chat"] for sent in server.sent} == {1}


def test_flood_from_strangers_costs_one_request_per_hundred_and_no_task(node, phone):
    server = phone.server
    before = count_tasks(node)
    with server.changed:  # the node sees nothing until all of it is queued
        for number in range(2_000):
            TelegramPhone(server, 10_000 + number).send_file("hello", "a.bin", b"x")
        server.updates.append({"update_id": next(server.update_ids), "message": {"chat": None}})
        phone.send("hello")
        server.calls.clear()
    phone.see("got hello")
    methods = [method for method, _ in server.calls if method != "sendChatAction"]
    assert methods.count("getUpdates") <= 23
    assert [method for method in methods if method != "getUpdates"] == ["sendMessage"]
    assert count_tasks(node) == before + 1


def test_messages_wait_in_order_while_node_is_off_and_long_outage_is_reported(node, phone):
    phone.send("zero")
    phone.see("got zero")
    phone.server.wait(lambda: not phone.server.updates)
    node.process.stop()
    assert node.must("channels", "list", "--json").objects[0]["state"] == "stopped"
    path = str(node.process.home.database_path)
    with closing(Database.open(path, schemas=())) as database, database.transaction():
        database.execute("UPDATE channels SET polled_ms = polled_ms - 8 * 86400000")
    phone.server.update_ids = iter(range(7, 1_000))  # as after an idle week
    for word in ("one", "two", "three"):
        phone.send(word)
    node.start()
    for text in ("offline for 192 hours", "got one", "got two", "got three"):
        phone.see(text)


def test_answer_waits_in_outbox_across_restart_while_bot_is_blocked(node, phone):
    phone.server.failures["sendMessage"] = ApiError(403, "Forbidden: bot was blocked by the user")
    phone.send("later")
    wait_until(lambda: channel(node).state == "failing", "the failure")
    assert channel(node).why == "the bot is blocked in Telegram"
    node.process.stop()
    del phone.server.failures["sendMessage"]
    node.start()
    phone.see("got later")


def test_reminder_stays_unread_until_delivered_and_next_message_continues_it(node, phone):
    def unread():
        return [post for post in call(node, tasks.unread) if "Tea" in post["text"]]

    phone.server.failures["sendMessage"] = ApiError(502, "Bad Gateway")
    where = ("--conversation", "tea")
    node.must("schedule", "add", "clerk", "Tea", "--at", "in 0.1s", "--remind", *where)
    wait_until(lambda: channel(node).state == "failing", "the failure")
    assert unread()
    phone.server.failures.clear()
    phone.see("Reminder: Tea")
    phone.send("which")
    phone.see("got which")
    assert not unread()
    assert call(node, tasks.turns, "self/clerk", "tea")[-1]["text"] == "got which"


def test_second_poller_is_reported_once(node, phone):
    phone.server.failures["getUpdates"] = ApiError(409, f"Conflict: {TOKEN}")
    phone.send("hello")
    wait_until(lambda: "another program" in channel(node).why, "the failure")
    status = node.must("status")
    assert "another program receives" in status.err + status.out
    phone.see("another program receives")
    assert len(node.events("channel.failed", why=channel(node).why)) == 1


def test_revoked_token_is_reported_rotated_and_never_shown(node, phone):
    server = phone.server
    server.failures["sendMessage"] = ApiError(500, f"no route for /bot{TOKEN}/sendMessage")
    phone.send("hello")
    wait_until(lambda: "500" in channel(node).why, "the failure")
    shown = [channel(node).why]
    server.token = TOKEN.replace("AAH", "BBH")
    server.failures.clear()
    wait_until(lambda: channel(node).why == "Telegram rejected the bot token", "the failure")
    listed = node.must("channels", "list")
    assert "secrets rotate channel-telegram" in listed.err
    assert len(node.events("channel.failed", why="Telegram rejected the bot token")) == 1
    assert node.type("secrets", "rotate", "channel-telegram", stdin=server.token.encode()).code == 0
    phone.see("got hello")
    shown += [listed.out, listed.err, node.must("audit", "export").out, *node.process.stderr_lines]
    shown += [Path(f"/proc/{pid}/cmdline").read_text() for pid in world.children(node.pid)]
    files = (path for path in node.home.rglob("*") if path.is_file())
    shown += [path.read_bytes().decode("latin-1") for path in files]
    assert [text[:200] for text in shown if SECRET[3:] in text] == []


def test_dashboard_and_doctor_show_channel_and_remove_deletes_token(node, phone):
    findings = wiring.assistant().channel_findings(SimpleNamespace(call=node.process.client.call))
    assert [finding["ok"] for finding in findings] == [True]
    with browser(call(node, dashboard.open_)) as web:
        assert "Ann chats with self/clerk" in web.get("/channels").text
    node.must("channels", "remove", "telegram")
    assert node.must("secrets", "list", "--json").out == ""
    assert "channel-removed" in node.must("audit", "export").out


@pytest.mark.parametrize(
    ("stdin", "options", "error"),
    [
        (b"", ["--yes"], "no bot token was entered"),
        (b"nonsense", ["--yes"], "expected a bot token"),
        (TOKEN.encode(), [], "add --yes"),
        (b"", [TOKEN, "--yes"], "cannot be an argument"),
        (TOKEN.encode() + b"x", ["--yes"], "Telegram rejected the bot token"),
        (TOKEN.encode(), ["--yes", "--agent", "nobody"], "found no agent 'nobody'"),
        (TOKEN.encode(), ["--yes", "--name", "../x"], "a channel's name"),
    ],
)
def test_bad_input_gets_one_error_and_leaves_nothing(node, server, stdin, options, error):
    arguments = ("channels", "add", "telegram", "--agent", "clerk", "--api-url", server.url)
    done = node.type(*arguments, *options, stdin=stdin)
    assert done.code == 2
    assert error in done.err
    assert SECRET not in done.err
    assert call(node, operations.list_) == []
    assert node.must("secrets", "list", "--json").out == ""


def test_node_without_channels_imports_no_messenger_code():
    report = (
        "import sys; from akshi_mesh.program.main import main; main(sys.argv[1:]);"
        "print(*sorted(name for name in sys.modules if '.channels.' in name), file=sys.stderr)"
    )
    with world.directory() as directory:
        node = world.node(directory, "bob")
        node.process.command = (sys.executable, "-c", report)
        with world.running(node):
            assert node.must("channels", "list", "--json").out == ""
        modules = {name.rpartition(".")[2] for name in node.process.stderr_lines[-1].split()}
    assert {"service", "store"} <= modules <= {"hooks", "operations", "service", "store"}


def test_open_terminal_chat_shows_a_reminder_that_the_channel_delivered_first(node, phone):
    where = ("--conversation", "desk")

    def remind(text):
        node.must("schedule", "add", "clerk", text, "--at", "in 0.1s", "--remind", *where)
        phone.see(f"Reminder: {text}")
        wait_until(lambda: not call(node, tasks.unread), "the read mark")

    remind("Early")
    with Terminal("chat", "self/clerk", *where, "--home", str(node.home)) as terminal:
        terminal.see("Reminder: Early")
        terminal.see("you>")
        remind("Pizza")
        terminal.see("Reminder: Pizza")


def test_reminder_is_literal_in_the_terminal_and_the_dashboard(node, phone):
    where = ("--conversation", "planks")

    def remind(text):
        node.must("schedule", "add", "clerk", text, "--at", "in 0.1s", "--remind", *where)
        phone.see(f"Reminder: {text}")

    remind("order 2*3*4 m \U0001fa77")
    with Terminal("chat", "self/clerk", *where, "--home", str(node.home)) as terminal:
        terminal.see("Reminder: order 2*3*4 m \U0001fa77")
        terminal.see("you>")
        remind("fix __init__.py")
        terminal.see("Reminder: fix __init__.py")
    with browser(call(node, dashboard.open_)) as web:
        page = web.get("/chat/self/clerk?c=planks").text
    assert '<p class="typed">Reminder: order 2*3*4 m \U0001fa77</p>' in page


def test_request_is_redacted_before_it_is_escaped(node, server):
    """The gate refuses a call with a known secret, but an older or remote request can have one."""
    secret = "Zq  vK7pLm2Wx9sT4nYb6R"
    node.must("task", "send", "self/clerk", f"note {secret}", "--no-wait")
    wait_until(lambda: call(node, approvals.list_), "the request")
    binding = ("--endpoint", "https://api.example", "--agent", "clerk")
    assert node.type("secrets", "set", "spaced", *binding, stdin=secret.encode()).code == 0
    phone = TelegramPhone(server)
    pair(node, phone)
    shown = [phone.see("Approval needed")["text"]]
    (request,) = call(node, approvals.list_)
    with browser(call(node, dashboard.open_)) as web:
        shown += [web.get(path).text for path in ("/approvals", f"/approvals/self/{request['id']}")]
    assert [(secret[4:] in text, "[redacted]" in text) for text in shown] == [(False, True)] * 3
    node.must("secrets", "remove", "spaced")
