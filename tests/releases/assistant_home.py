"""A home with what release 0.6.0 introduced.

Its assistant has a skill, an ordinary and a private fact, reminders, and a watcher whose last
result is an unread post. A Telegram chat is paired, and an answer waits in its outbox. A task from
that chat has set a reminder, and now waits for approval. The recorder and test_assistant_home.py
both use this module. The recorder calls the tools by their names since 0.12.
"""

import json
import threading
from contextlib import contextmanager, suppress

from tests.akshi_mesh.assistant.channels.fake_telegram import (
    TOKEN,
    ApiError,
    TelegramPhone,
    fake_telegram,
)
from tests.http_server import LoopbackServer, QuietHandler
from tests.releases.nodes import Node, installed, wait_for

ARCHIVE = "assistant.tar.xz"
FACTS = "assistant.json"
READS = ("memory_list", "schedule_list", "task_unread", "channels_list")
OUTAGE = ApiError(502, "Bad Gateway")
# The stored bot token is bound to the server's address. This port is below the ephemeral ones.
TELEGRAM_PORT = 28_627

ORDINARY_FACT = "The user is vegetarian."
PRIVATE_FACT = "The rent is 940 euros."
WAITING_FACT = "The invoice has the number 4471."
REMINDER = "Call the dentist"
REMINDER_OF_WAITING_TASK = "Pay the invoice"
WATCHED = "say The price is 140."
UNSENT = "This answer waited in the outbox."
SKILL_STEP = "Steep it for three minutes."
SKILL = f"---\nname: tea\ndescription: How to make tea.\n---\n{SKILL_STEP}\n"
ROUTE = '[[router.routes]]\nname = "local"\nprovider = "openai"\nmodel = "scripted"\n'


def call(tool, **arguments):
    """Return a line that makes the model call `tool`."""
    return f"call {tool} {json.dumps(arguments)}"


class _Model(QuietHandler):
    """Obeys the last message's lines, `call TOOL JSON` or `say TEXT`, at one line per prompt."""

    def do_POST(self):
        messages = self.read_json()["messages"]
        self.server.prompts.append(messages)
        self.server.may_answer.wait()
        start = max(at for at, message in enumerate(messages) if message["role"] == "user")
        lines = messages[start]["content"].splitlines()
        script = [*(line for line in lines if line.startswith(("call ", "say "))), "say Done."]
        turn = sum(message["role"] == "tool" for message in messages[start:])
        verb, _, rest = script[turn].partition(" ")
        delta = {"content": rest}
        if verb == "call":
            name, _, arguments = rest.partition(" ")
            function = {"name": name, "arguments": arguments}
            delta = {"tool_calls": [{"index": 0, "id": f"c{turn}", "function": function}]}
        chunk = json.dumps({"choices": [{"delta": delta, "finish_reason": "stop"}]})
        body = f"data: {chunk}\n\ndata: [DONE]\n\n".encode()
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        with suppress(ConnectionError):  # the node may have stopped while the answer was held
            self.wfile.write(body)


@contextmanager
def scripted_model():
    """Yield a server with the attributes `url`, `prompts` and the event `may_answer`."""
    with LoopbackServer(_Model) as server:
        server.url += "/v1"
        server.prompts = []
        server.may_answer = threading.Event()
        server.may_answer.set()
        try:
            yield server
        finally:
            server.may_answer.set()


def pending_request(node):
    return wait_for(lambda: node.post("approvals_list", state="pending"))[0]


def _ask_and_approve(node, text, *options):
    task_id = node.command("task", "send", "self/assistant", text, "--no-wait", *options)
    node.approve(pending_request(node))
    node.answer(task_id)


def _fill_memory_and_schedules(node, work):
    """The private fact comes last, because it makes every later conversation private."""
    lines = (
        call("remember", fact=ORDINARY_FACT),
        call("set_reminder", text=REMINDER, when="in 2 days"),
        call("set_reminder", text="Take out the bins", when="cron 0 19 29 2 *"),
    )
    node.command("task", "send", "self/assistant", "\n".join(lines), "--conversation", "plans")
    watch = call("watch", task=WATCHED, how_often="every 30d", news_only=False)
    _ask_and_approve(node, watch, "--conversation", "prices")
    (watcher,) = [row for row in node.post("schedule_list") if row["kind"] == "watch"]
    node.answer(node.post("schedule_run", agent=f"assistant/{watcher['name']}")["task"])
    wait_for(lambda: node.post("task_unread"))
    (work / "lease.txt").write_text(PRIVATE_FACT)
    _ask_and_approve(node, call("remember", fact=PRIVATE_FACT), "--file", work / "lease.txt")


def paired_phone(node, telegram, **settings):
    phone = TelegramPhone(telegram)
    channel = {"messenger": "telegram", "credential": TOKEN, "api_url": telegram.url, **settings}
    phone.scan(node.post("channels_add", **channel, agent="assistant", is_trusted=True)["link"])
    user = wait_for(lambda: node.post("channels_candidate", name="telegram"))["user"]
    node.post("channels_confirm", name="telegram", user=user)
    phone.see("This chat is connected")
    wait_for(lambda: not node.post("channels_list")[0]["unsent"])
    return phone


def _chat_during_outage(node, telegram):
    phone = paired_phone(node, telegram)
    telegram.failures["sendMessage"] = OUTAGE
    phone.send(f"say {UNSENT}")
    wait_for(lambda: node.post("channels_list")[0]["unsent"] == 1)
    lines = (
        call("set_reminder", text=REMINDER_OF_WAITING_TASK, when="in 20 days"),
        call("remember", fact=WAITING_FACT),
        "say Both are done.",
    )
    phone.send_file("\n".join(lines), "invoice.txt", WAITING_FACT.encode())
    wait_for(lambda: node.post("channels_list")[0]["unsent"] == 2)  # the approval request


def populate(work, commit):
    """Create the home `home` in `work`, and return what its node reports."""
    # node.db stores the path of the built-in assistant, which should not be the recorder's own.
    node = Node(work / "home", installed(commit, under=work) / ".venv/bin/python")
    node.command("init")
    (work / "tea").mkdir()
    (work / "tea/SKILL.md").write_text(SKILL)
    with scripted_model() as model, fake_telegram(TELEGRAM_PORT) as telegram:
        config = f'[mesh]\nlisten = "off"\n{ROUTE}base_url = "{model.url}"\n'
        (node.home / "runtime.toml").write_text(config)
        node.command("agents", "add", "assistant", "--labels")
        node.command("memory", "on", "assistant")
        node.command("agents", "skills", "assistant", "--add", work / "tea", "--yes")
        with node.running():
            _fill_memory_and_schedules(node, work)
            _chat_during_outage(node, telegram)
            return {
                "model_url": model.url,
                "waiting_task": pending_request(node)["task_id"],
                "next_update": next(telegram.update_ids),
                "next_message": next(telegram.message_ids),
                **{route: node.post(route) for route in READS},
            }
