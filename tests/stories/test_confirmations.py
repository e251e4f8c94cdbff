"""An assistant on a server changes things, and the chats on the owner's laptop confirm that."""

import itertools
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.channels import operations
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.channels.fake_telegram import TOKEN, TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.akshi_mesh.gateways.dashboard.browser import (
    chromium,  # noqa: F401 - a fixture
    find_problems,
    home_of,
    log_in,
)
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import wait_until
from tests.releases.assistant_home import call, scripted_model

pytestmark = pytest.mark.slow("extended")
ASSISTANT = "server/assistant"
PARCEL = call("set_reminder", text="Get the parcel", when="2031-05-03 11:00")
PARCEL_SET = "set, Saturday 2031-05-03 11:00 CEST (Europe/Berlin):"
MESSAGE_IDS = itertools.count(1)  # a repeated ID would return the task of an earlier test
ROUTE = '[[router.routes]]\nname = "{}"\nprovider = "openai"\nmodel = "m"\nbase_url = "{}"\n'


class WrongKey(QuietHandler):
    def do_POST(self):
        self.read_body()
        self.send_error(401)


@contextmanager
def refusing_model():
    with LoopbackServer(WrongKey) as server:
        yield f"{server.url}/v1"


@pytest.fixture(scope="module")
def home():
    with world.directory() as directory, scripted_model() as model, refusing_model() as refusing:
        routes = ROUTE.format("small", model.url) + ROUTE.format("big", refusing)
        server = world.node(directory, "server", f'[router]\ndefault_route = "small"\n{routes}')
        laptop = world.node(directory, "laptop")
        server.must("agents", "add", "assistant", "--labels")
        server.must("memory", "on", "assistant")
        edit = ConfigEdit(server.home / "runtime.toml")
        edit.set((*edit.agent("assistant"), "timezone"), "Europe/Berlin")
        edit.write()
        with (server.home / "runtime.toml").open("a") as config:
            config.write('[agents.route_profile]\nprefer = "big"\nfallback = "small"\n')
        with world.running(server, laptop):
            line = server.must("invite", "--name", "laptop", "--own-device").out
            assert laptop.join(line, "--name", "server").code == 0
            laptop.wait_linked(server)
            yield SimpleNamespace(server=server, laptop=laptop, model=model)


@contextmanager
def paired_phone(node, agent=ASSISTANT):
    with fake_telegram() as telegram:
        telegram.message_ids = MESSAGE_IDS
        phone = TelegramPhone(telegram)
        api = node.process.client.call
        options = {"agent": agent, "is_trusted": True, "is_conversational": True}
        phone.scan(api(operations.add, "telegram", TOKEN, api_url=telegram.url, **options).link)
        wait_until(lambda: api(operations.candidate, "telegram"), "the pairing")
        api(operations.confirm, "telegram", user=api(operations.candidate, "telegram").user)
        phone.see("This chat is connected")
        try:
            yield phone
        finally:
            node.must("channels", "remove", "telegram")


def test_phone_gets_changes_and_one_notice_of_the_fallback(home):
    home.laptop.must("task", "send", ASSISTANT, "say Hi.")  # this does not use up the notice
    with paired_phone(home.laptop) as phone:
        phone.send("\n".join((PARCEL, call("remember", fact="Likes tea"), "say Both are done.")))
        assert not phone.see("Both are done.")["is_silent"]
        assert phone.see("The model big rejected the API key (HTTP 401).")["is_silent"]
        changes = phone.see(PARCEL_SET)
        assert changes["is_silent"]
        assert changes["text"].splitlines()[1:] == [
            "│ Get the parcel",
            "server reports: Fact stored (not private):",  # the invitation trusts in one direction
            "│ Likes tea",
        ]
        phone.send(call("cancel_reminder", word="parcel"))
        phone.see("canceled, Saturday")
        assert sum("HTTP 401" in message["text"] for message in phone.received) == 1


def test_change_is_confirmed_once_across_a_crash_and_a_replay(home):
    with paired_phone(home.laptop) as phone:
        watch = call("watch", task="Check the price", how_often="every 1d")
        phone.send(f"{PARCEL}\n{watch}")
        wait_until(lambda: home.server.process.client.call(approvals.list_), "the request")
        address = home.server.address
        home.server.process.kill()
        home.server.start(listen=address)
        (request,) = home.server.process.client.call(approvals.list_)
        home.server.must("approvals", "approve", request["id"], "--yes")
        phone.see("set, every day, next")
        assert sum(PARCEL_SET in message["text"] for message in phone.received) == 1


def test_owner_is_warned_unless_a_messenger_on_another_device_announces_the_reminder(home):
    def is_warned():
        client = home.laptop.process.client
        task_id = client.call(tasks.send, ASSISTANT, PARCEL)["id"]
        assert client.call(tasks.wait, task_id, wait_s=world.WAIT_S)["final"]

        def confirmed():
            return str([item.text for item in client.call(tasks.confirmations, task_id)])

        wait_until(lambda: PARCEL_SET in confirmed(), "the confirmation")
        return "Notifications are off" in confirmed()

    with paired_phone(home.laptop):
        assert not is_warned()
    assert is_warned()


def test_schedule_add_warns_only_without_a_messenger(home):
    add = ("schedule", "add", "assistant", "Call", "--at", "in 2 days", "--remind")
    assert "you will not be told" in home.server.must(*add).err
    with paired_phone(home.server, "assistant"):
        assert "you will not be told" not in home.server.must(*add).err


def test_terminal_confirms_only_in_an_interactive_chat(home):
    with Terminal("chat", ASSISTANT, "--home", str(home.laptop.home)) as terminal:
        terminal.say(PARCEL)
        terminal.see("HTTP 401")
        terminal.see(PARCEL_SET)
        terminal.see("Get the parcel")
    for options in ((), ("--json",)):
        sent = home.laptop.must("task", "send", ASSISTANT, PARCEL, *options)
        assert PARCEL_SET not in sent.out + sent.err
        assert "HTTP 401" not in sent.out + sent.err


def test_dashboard_shows_changes_and_one_notice_of_the_fallback(home, chromium):  # noqa: F811
    for text in (PARCEL, "say Hi."):
        home.laptop.must("task", "send", ASSISTANT, text, "--conversation", "plans")
    page = log_in(chromium, home.laptop)
    page.goto(f"{home_of(page)}/chat/{ASSISTANT}?c=plans")
    expect(page.get_by_role("log")).to_contain_text(PARCEL_SET)
    expect(page.get_by_text("HTTP 401")).to_have_count(1)
    assert list(find_problems(page)) == []
    page.context.close()
