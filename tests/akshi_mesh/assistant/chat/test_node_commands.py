"""The commands that the node answers, in a terminal and a messenger, on real nodes."""

import re
import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from akshi_mesh.errors import OperatorError
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.chat import operations as chat
from akshi_mesh.features.memory import operations as memory
from akshi_mesh.features.schedule import operations as schedule
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.chat.world import CLERK, CONFIG
from tests.akshi_mesh.features.devices.world import add_device
from tests.promises import world
from tests.releases.assistant_home import call, scripted_model

pytestmark = pytest.mark.slow("extended")

YEAR = time.gmtime().tm_year + 2
PRICES = 'price_in = "1000.00USD"\nprice_out = "1000.00USD"\n'


def route(name, model, url):
    lines = f'name = "{name}"\nprovider = "openai"\nmodel = "{model}"\nbase_url = "{url}"\n'
    return f"[[router.routes]]\n{lines}"


@pytest.fixture(scope="module")
def group():
    with ExitStack() as stack:
        model = stack.enter_context(scripted_model())
        other_model = stack.enter_context(scripted_model())
        directory = stack.enter_context(world.directory())
        routes = (
            '[router]\ndefault_route = "small"\n'
            + route("small", "s1", model.url)
            + route("large", "l1", other_model.url)
            + route("vectors-only", "nomic-embed-text", model.url)
            + route("costly", "c1", model.url)
            + PRICES
        )
        server = world.node(directory, "server", routes + CONFIG)
        (server.home / "clerk.py").write_text(CLERK)
        server.must("agents", "add", "assistant")
        server.must("memory", "on", "assistant", "--shared")
        (directory / "notes").mkdir()
        server.must("agents", "allow", "assistant", f"filesystem:{directory / 'notes'}", "--write")
        settings = server.home / "runtime.toml"
        builtin = 'builtin = "assistant"\n'
        zone = 'timezone = "Asia/Tokyo"\n'
        settings.write_text(settings.read_text().replace(builtin, builtin + zone))
        laptop = world.node(directory, "laptop")
        bob = world.node(directory, "bob")
        stack.enter_context(world.running(server, laptop, bob))
        add_device(server, laptop)
        server.trust(bob, "a2a:assistant", caps=("inference", "database"))
        bob.trust(server)
        yield SimpleNamespace(server=server, laptop=laptop, bob=bob, other_model=other_model)


def address(node, agent="assistant"):
    return f"self/{agent}" if node.name == "server" else f"server/{agent}"


def command(node, line, *, agent="assistant", **options):
    name, _, argument = line.removeprefix("/").partition(" ")
    target = address(node, agent)
    return node.process.client.call(chat.command, target, name, argument, **options).text


def say(node, text, *, agent="assistant"):
    client = node.process.client
    task = client.call(tasks.send, address(node, agent), text)
    assert client.call(tasks.wait, task["id"], wait_s=world.WAIT_S)["text"] == "Done."


def remind(node, text, *, agent="assistant", at=f"{YEAR}-03-01T02:00Z"):
    return node.process.client.call(schedule.add, agent, text, at=at, remind=True).name


def stored_facts(group):
    return {
        fact.text: fact.id
        for fact in group.server.process.client.call(memory.list_, agent="assistant")
    }


@pytest.mark.parametrize("device", ["server", "laptop"])
def test_terminal_answers_commands_with_the_data_of_the_agents_node(group, device):
    node = getattr(group, device)
    before = node.process.client.call(tasks.list_, limit=100)
    typed = node.type("chat", address(node), stdin=b"/status\n/cost\n/model\n/help\n")
    assert typed.code == 0, typed
    assert re.match("assistant is (ready|starting)", typed.out)
    assert "(Asia/Tokyo)" in typed.out
    assert "assistant has no budget" in typed.out
    assert "large: l1, free" in typed.out
    assert "vectors-only" not in typed.out
    assert "/reminders [cancel ID]" in typed.out
    assert node.process.client.call(tasks.list_, limit=100) == before


def test_model_switch_from_another_device_applies_to_the_next_message(group):
    assert command(group.laptop, "/model Large").startswith("assistant now uses large")
    say(group.laptop, "Hello")
    assert len(group.other_model.prompts) == 1
    assert (
        f"chose the model large, from {group.laptop.did}"
        in group.server.must("audit", "tail", "-n", "200", "--json").out
    )
    assert command(group.laptop, "/model default").startswith("assistant now uses small")
    say(group.laptop, "Hello")
    assert len(group.other_model.prompts) == 1


def test_model_can_be_chosen_by_the_providers_name(group):
    assert command(group.server, "/model L1").startswith("assistant now uses large")
    command(group.server, "/model default")


@pytest.mark.parametrize("line", ["/reminders cancel", "/memory forget"])
def test_missing_id_gets_the_usage(group, line):
    with pytest.raises(OperatorError, match=f"usage: {line} ID"):
        command(group.server, line)


def test_status_counts_the_requests_that_wait_for_approval(group):
    client = group.server.process.client
    assert "approval" not in command(group.server, "/status")
    text = call("schedule_task", task="Plan my day", when="every 30d")
    task = client.call(tasks.send, "self/assistant", text)
    world.wait_until(lambda: group.server.must("approvals", "list", "--json").out, "a request")
    status = command(group.laptop, "/status")
    client.call(tasks.cancel, task["id"])
    assert "Waiting for your approval: 1" in status


@pytest.mark.parametrize(
    ("model", "why"),
    [("huge", "no model 'huge'"), ("vectors-only", "no model"), ("costly", "has no budget")],
)
def test_model_that_cannot_answer_is_refused(group, model, why):
    with pytest.raises(OperatorError, match=why) as refusal:
        command(group.laptop, f"/model {model}")
    assert model != "costly" or refusal.value.hint.startswith("on server, run: akshi-node")
    assert command(group.server, "/model").startswith("Model: small")


@pytest.mark.parametrize("line", ["/model", "/model large"])
def test_model_of_own_agent_is_neither_shown_nor_switched(group, line):
    with pytest.raises(OperatorError, match="clerk is not the built-in assistant"):
        command(group.server, line, agent="clerk")


def test_reminder_is_listed_on_one_line_in_the_assistants_zone_and_can_be_canceled(group):
    name = remind(group.server, "order 2*3*4 m planks\nr9 · forged")
    weekday = time.strftime("%a", time.strptime(f"{YEAR}-03-01", "%Y-%m-%d"))
    line = f"{name} · {weekday} 1 Mar {YEAR} 11:00: “order 2*3*4 m planks r9 · forged”"
    assert command(group.laptop, "/reminders planks").split("\n")[:2] == [
        "Reminders (Asia/Tokyo):",
        line,
    ]
    assert "planks" in command(group.laptop, f"/reminders cancel {name}")
    assert command(group.laptop, "/reminders planks") == "No reminder matches."


def test_reminder_of_another_agent_is_neither_listed_nor_canceled(group):
    name = remind(group.server, "for the clerk", agent="clerk")
    assert "for the clerk" not in command(group.server, "/reminders")
    for typed in (name, f"clerk/{name}", f"../clerk/{name}"):
        with pytest.raises(OperatorError, match="no reminder has the ID"):
            command(group.server, f"/reminders cancel {typed}")
    assert "for the clerk" in command(group.server, "/reminders", agent="clerk")
    with pytest.raises(OperatorError, match="untrusted"):  # this agent cannot list schedules
        command(group.server, "/reminders", agent="clerk", is_trusted=False)


def test_long_list_is_bounded_and_fits_one_message(group):
    for number in range(17):
        remind(group.server, f"bulk {number} " + "x" * 400)
    text = command(group.laptop, "/reminders bulk")
    assert "… and 2 more" in text
    assert len(text) < 4_000


def test_memory_has_the_owners_facts_only(group):
    say(group.server, call("remember", fact="Ann is vegetarian."))
    group.bob.process.client.call(
        tasks.send, "server/assistant", call("remember", fact="Bob likes tea.")
    )
    server = group.server.process.client
    world.wait_until(lambda: server.call(approvals.list_), "the approval request")
    group.server.must("approvals", "approve", server.call(approvals.list_)[0]["id"])
    world.wait_until(lambda: "Bob likes tea." in stored_facts(group), "the fact")
    listed = command(group.laptop, "/memory")
    assert "Bob" not in listed
    with pytest.raises(OperatorError, match="no fact has the ID"):
        command(group.laptop, f"/memory forget {stored_facts(group)['Bob likes tea.']}")
    number = re.search(r"(\d+) · ordinary · “Ann is vegetarian.”", listed)[1]
    with pytest.raises(OperatorError, match="no fact has the ID"):
        command(group.laptop, f"/memory private {stored_facts(group)['Bob likes tea.']}")
    command(group.laptop, f"/memory private {number}")
    assert f"{number} · private · " in command(group.laptop, "/memory")
    forgot, warning = command(group.laptop, f"/memory forget {number}").splitlines()
    assert forgot == "Forgot: “Ann is vegetarian.”"
    assert "still contain it" in warning
    assert stored_facts(group).keys() - {"Ann has a cat."} == {"Bob likes tea."}


def test_memory_that_is_not_shared_has_only_the_facts_of_the_asking_device(group):
    group.server.must("agents", "add", "assistant", "--name", "apart")
    assert command(group.laptop, "/memory", agent="apart") == "Memory is off for apart."
    group.server.must("memory", "on", "apart", "--separate")
    say(group.laptop, call("remember", fact="Ann has a cat."), agent="apart")
    assert "Ann has a cat." in command(group.laptop, "/memory", agent="apart")
    assert command(group.server, "/memory", agent="apart") == "apart remembers nothing yet."


@pytest.mark.parametrize("device", ["server", "laptop"])
@pytest.mark.job("processes")
def test_untrusted_chat_changes_nothing_and_sees_only_what_the_agent_knows(group, device):
    node = getattr(group, device)
    say(group.server, call("remember", fact="Ann has a cat."))
    name = remind(group.server, f"feed it, {device}")
    number = stored_facts(group)["Ann has a cat."]
    changes = ("/model large", f"/reminders cancel {name}", f"/memory forget {number}")
    for line in (*changes, "/resume 0123abcd", "/cost"):
        with pytest.raises(OperatorError, match="this chat is untrusted"):
            command(node, line, is_trusted=False)
    assert re.fullmatch(r"assistant is \w+\.", command(node, "/status", is_trusted=False))
    assert command(node, "/model", is_trusted=False) == "Model: small"
    assert f"feed it, {device}" in command(node, "/reminders feed", is_trusted=False)
    assert "Ann has a cat." in command(node, "/memory", is_trusted=False)


def test_assistant_is_recognized_on_another_device(group):
    assert group.laptop.process.client.call(chat.is_assistant, "server/assistant")
    assert not group.laptop.process.client.call(chat.is_assistant, "server/clerk")


def test_cost_shows_the_agents_spending_against_its_budget(group):
    group.server.must("agents", "add", "assistant", "--name", "payer", "--budget", "90000.00USD")
    command(group.server, "/model costly", agent="payer")
    say(group.server, "Hello", agent="payer")
    text = command(group.laptop, "/cost", agent="payer")
    assert re.match(r"payer today: \d+\.\d\d USD, of 90000.00 USD\nThe budget resets", text)


def test_only_own_unrestricted_online_device_is_asked_and_answered():
    with world.directory() as directory:
        server = world.node(directory, "server")
        server.must("agents", "add", "assistant")
        laptop = world.node(directory, "laptop")
        bob = world.node(directory, "bob")
        with world.running(server, laptop, bob):
            add_device(server, laptop)
            server.trust(bob, "a2a:*")
            bob.trust(server)
            assert "Problem: this node has no model" in command(laptop, "/status")
            with pytest.raises(OperatorError, match="not one of your devices"):
                command(bob, "/status")

            bob.must("trust", "add", server.did, "--approves")
            server.must("trust", "add", laptop.did, "--rate", "100/min")
            for node in (bob, laptop):
                with pytest.raises(OperatorError, match="only an unrestricted full device"):
                    command(node, "/status")

            server.must("stop")
            with pytest.raises(OperatorError, match="could not ask server: the node is offline"):
                command(laptop, "/status")


def test_undo_from_another_device_goes_back_one_change_at_a_time(group):
    note = group.server.home.parent / "notes/ideas.md"
    for text in ("- one", "- two"):
        say(group.laptop, call("append_note", path="ideas", text=text))
    assert command(group.laptop, "/undo") == "Undone: “ideas.md: - two”"
    assert note.read_text() == "- one\n"
    assert "“ideas.md (new note): - one”, from an earlier message" in command(group.laptop, "/undo")
    assert note.exists()
    command(group.laptop, "/undo older")
    assert not note.exists()
    assert command(group.laptop, "/undo") == "There is no change to undo."
