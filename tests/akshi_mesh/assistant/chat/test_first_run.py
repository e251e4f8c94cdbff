"""`chat` on a fresh machine, with a real node on a real terminal."""

import os
import socket
from unittest.mock import Mock

import pytest

from akshi_mesh.assistant.chat import first_run
from akshi_mesh.assistant.setup.first_assistant import offer_ask_less
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.directory.operations import AgentHealth, AgentListing, ListedAgent
from akshi_mesh.process.home import Home, shared_cache
from akshi_mesh.program.main import main
from akshi_mesh.transport.address import Address
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.akshi_mesh.features.inference.local_servers import TOOLS, serving
from tests.promises import world

pytestmark = pytest.mark.slow("extended")


def script(task, results):
    if "milk" not in task:
        return "ready"
    return "Noted." if results else [("append_note", {"path": "shopping", "text": "milk"})]


@pytest.fixture
def home():
    with world.directory() as directory:
        yield directory / "home"


def test_enter_throughout_leads_to_an_answer_and_interruptions_resume(home):
    home.mkdir(mode=0o700)
    (home / "runtime.toml").write_text('[mesh]\nlisten = "off"\n')
    (home / "runtime.toml").chmod(0o600)
    with serving(script) as servers:
        own = {"HOME": str(home.parent), "TZ": "Asia/Tokyo"}
        own["XDG_CACHE_HOME"] = str(shared_cache(os.environ).parent)
        environment = {**os.environ, **servers.environment, **own}

        def chat():
            return Terminal("chat", "--home", str(home), env=environment)

        try:
            with chat() as screen:
                screen.say("", at="Set up an assistant, on a node")
                screen.see("ollama pull")
                screen.see(f"akshi-node --home {home} chat")
                assert screen.process.wait(world.WAIT_S) == 2
            without_model = " ".join(screen.rows)
            assert not Home(home).is_held()
            servers.ollama = {"nomic-embed-text": ["embedding"], "llama3.2:latest": TOOLS}
            with chat() as screen:
                screen.say("", at="Start it in the background?")
                screen.say("", at="Set up an assistant on this device? [Y/n]")
                screen.say("", at="Use llama3.2:latest in Ollama? [Y/n]")
                screen.say("", at="[Asia/Tokyo]")
                screen.see("Notes folder")
                screen.press("\x04")
                screen.see("to continue from here")
                assert screen.process.wait(world.WAIT_S) == 130
            with chat() as screen:
                screen.say("", at="Set up an assistant on this device?")
                screen.say("", at="[Asia/Tokyo]")
                screen.see("anyone who can read")
                screen.say("", at="[~/akshi-notes]")
                screen.say("", at="Let it read the web?")
                screen.see("revocation")
                screen.say("", at="messenger")
                screen.see("reversible")
                screen.say("", at="Ask less? [y/N]")
                screen.see("after each reboot")
                screen.say("Add milk to my shopping list")
                screen.see("Noted.")
            with chat() as screen:
                screen.see("you>")
                assert not any("?" in row for row in screen.rows)
        finally:
            world.typed(home, "stop")
    assert "did:key" not in without_model
    assert "revocation" not in without_model
    assert "starting the node" in without_model
    assert "Chats are kept" in without_model
    (spec,) = ConfigEdit(home / "runtime.toml").check().agents
    (note,) = (home.parent / "akshi-notes").iterdir()
    assert "milk" in note.read_text()
    assert (spec.memory, spec.shared_memory) == (True, True)
    assert (spec.timezone, spec.spend, spec.endpoints) == ("local", None, ())
    assert not spec.labels.ask_less


@pytest.mark.parametrize(("answer", "calls"), [("", 0), ("n", 0), ("y", 1)])
def test_only_a_yes_turns_on_ask_less(answer, calls):
    session = Mock()
    with terminal(answer):
        offer_ask_less(session)
    assert [call.kwargs for call in session.call.call_args_list] == [{"ask_less": True}] * calls


@pytest.mark.parametrize("arguments", [(), ("--continue",), ("self/assistant",)])
def test_chat_without_a_terminal_creates_nothing(home, arguments):
    assert world.typed(home, "chat", *arguments).code == 2
    assert not home.exists()


@pytest.mark.parametrize(
    ("arguments", "answers"),
    [((), ("n",)), (("--json",), ()), (("--continue",), ()), (("self/assistant",), ())],
)
def test_chat_creates_nothing_if_declined_or_given_a_target(home, monkeypatch, arguments, answers):
    monkeypatch.setattr("akshi_mesh.assistant.chat.keyboard.Keyboard", Mock())
    with terminal(*answers):
        assert main(["chat", *arguments, "--home", str(home)]) == 2
    assert not home.exists()


def test_new_node_avoids_a_taken_port_but_an_old_node_keeps_its_address(home, monkeypatch):
    start = Mock(return_value=False)
    monkeypatch.setattr("akshi_mesh.assistant.chat.keyboard.Keyboard", Mock())
    monkeypatch.setattr(first_run, "start_node", start)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = Address(*taken.getsockname())
        monkeypatch.setattr(first_run, "LISTEN_DEFAULT", address)
        with terminal(""):
            assert main(["chat", "--home", str(home)]) == 4
        assert ConfigEdit(home / "runtime.toml").check().mesh.listen.port not in (
            4820,
            address.port,
        )
        other = home.parent / "other.toml"
        other.write_text("")
        (home / "run" / "config").write_text(str(other))
        with terminal(""):
            assert main(["chat", "--home", str(home)]) == 4
    assert other.read_text() == ""
    assert start.call_args.args[0].config_path == other


NONE_HERE = AgentListing("self", (), "")
ABSENT = AgentListing("server", (), "there is no link to the node", is_absent=True)


def prepare(monkeypatch, results, *answers, is_running=True):
    """Run `prepare` on a node whose calls return `results`. Return the steps that it took."""
    hooks = Mock()
    session = Mock(call=Mock(side_effect=results))
    session.home.is_held.return_value = is_running
    monkeypatch.setattr(first_run, "offer_boot", hooks.service.offer_boot)
    for module, step in (
        ("setup.first_model", "offer_first_model"),
        ("setup.first_assistant", "set_up_assistant"),
        ("setup.first_assistant", "offer_ask_less"),
        ("setup.budget", "offer_budget"),
        ("channels.commands", "offer_messenger"),
    ):
        monkeypatch.setattr(f"akshi_mesh.assistant.{module}.{step}", getattr(hooks, step))
    monkeypatch.setattr(first_run.init, "has_node", lambda _home: True)
    monkeypatch.setattr(first_run, "_offer_node", hooks.offer_node)
    with terminal(*answers):
        first_run.prepare(session)
    return [name for name, _, _ in hooks.method_calls]


def listing(node, state="ready"):
    agent = ListedAgent(f"{node}/assistant", "", (), AgentHealth(state, "", 0, 0))
    return AgentListing(node, (agent,), "")


def test_started_node_waits_for_the_assistant_on_another_device(monkeypatch):
    results = [[NONE_HERE, ABSENT], [NONE_HERE, listing("server")]]
    assert prepare(monkeypatch, results, is_running=False) == ["offer_node"]


def test_chat_that_creates_the_assistant_offers_the_service_last(monkeypatch):
    steps = prepare(monkeypatch, [[NONE_HERE], [listing("self")]], "")
    assert steps[-2:] == ["offer_ask_less", "service.offer_boot"]


def test_enter_adds_no_second_assistant_while_a_device_is_offline(monkeypatch):
    assert prepare(monkeypatch, [[NONE_HERE, ABSENT]], "") == []


@pytest.mark.parametrize(
    ("state", "routes", "steps"),
    [
        ("ready", [], []),
        ("no-model", [], ["offer_first_model", "offer_budget"]),
        ("no-model", ["paid"], ["offer_budget"]),
    ],
)
def test_existing_assistant_is_offered_only_what_it_lacks(monkeypatch, state, routes, steps):
    assert prepare(monkeypatch, [[listing("self", state)], routes]) == steps
