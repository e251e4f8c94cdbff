"""Dashboard workflows in Chromium on running nodes, with axe-core checks at each step.

With AKSHI_PICTURES=docs/images, these tests take the screenshots for the docs. Any other directory
gets a screenshot of every step, including at phone width. `chat_picture.py` takes one more.
"""

import json
import os
import shutil
import sys
import tomllib
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
from playwright.sync_api import expect

from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.task import operations as tasks
from tests import strict_providers as strict
from tests.akshi_mesh.features.deploy.packing import package
from tests.akshi_mesh.features.inference.scripted_model import serving_model
from tests.akshi_mesh.features.mcp.world import SERVER
from tests.akshi_mesh.gateways.dashboard.browser import (
    DESK,
    PHONE,
    SCRIPT,
    SPEND,
    chromium,  # noqa: F401 - a fixture
    confirm,
    find_problems,
    home_of,
    log_in,
    wait_idle,
)
from tests.forks import running_fleet
from tests.http_server import FolderHandler, LoopbackServer
from tests.promises import world
from tests.promises.world import agent

pytestmark = pytest.mark.slow(first=True)

KEY = "sk-x7Qm2LpV9cRt4WzB8nYe"
IMAGES = Path(__file__).parents[2] / "docs" / "images"
CLERK = """import akshi
def answer(task):
    akshi.journal.append("note", task.text)
    return "noted: " + task.text
"""
BUYER = """import akshi
def answer(task):
    akshi.spend.charge(akshi.Charge(300_000, "EUR", "ledger", "map store", "map of the harbour"))
    return "bought"
"""


@pytest.fixture
def directory(monkeypatch):
    with world.directory() as found:
        monkeypatch.setenv("XDG_DATA_HOME", str(found / "data"))
        yield found


@pytest.fixture
def visit(chromium):  # noqa: F811 - the fixture
    pages = []

    def visit(node, path="/"):
        pages.append(page := log_in(chromium, node))
        page.goto(home_of(page) + path)
        return page

    yield visit
    for page in pages:
        page.context.close()


def look(page, name):
    """Assert that the page is accessible and shows no key."""
    assert list(find_problems(page)) == [], name
    assert KEY not in page.content()
    if folder := os.environ.get("AKSHI_PICTURES"):
        file = Path(folder).resolve() / f"dashboard-{name}.png"
        is_for_docs = file.parent == IMAGES
        if not is_for_docs:
            page.set_viewport_size(PHONE)
            page.screenshot(path=file.with_stem(f"phone-{name}"), full_page=True)
        page.emulate_media(color_scheme="light")
        page.set_viewport_size({**DESK, "height": 780})
        if file.exists() or not is_for_docs:
            page.screenshot(path=file, full_page=not is_for_docs)
        page.set_viewport_size(DESK)


def press(page, name):
    wait_idle(page)
    page.get_by_role("button", name=name).click()


def follow(page, name):
    page.get_by_role("main").get_by_role("link", name=name).first.click()


def sees(page, text):
    expect(page.get_by_role("main")).to_contain_text(text)


def lists(node, tag, *rows):
    """Wait until `agents list` has these rows: on a busy machine, an answer can be late."""

    def has_all():
        listed = " ".join(node.must("agents", "list", tag).out.split())
        return all(row in listed for row in rows)

    world.wait_until(has_all, f"the rows {rows}")


def say(page, text):
    wait_idle(page)
    expect(page.locator("#send")).not_to_contain_text("Interrupt")
    page.get_by_label("Message").fill(text)
    page.keyboard.press("Enter")


@pytest.mark.job("extended")
def test_dashboard_sets_up_empty_node_for_chat_with_documents(directory, visit):
    notes = directory / "My notes"
    notes.mkdir()
    (notes / "garage.md").write_text("The air pump is with Ines until Friday.\n")
    home = world.node(directory, "home")
    with strict.serving_providers(KEY) as providers, world.running(home):
        page = visit(home)
        look(page, "first-run")
        follow(page, "Add a model")
        page.get_by_label("Provider").select_option("xAI")
        page.get_by_label("Address").fill(providers.url("xai"))
        page.get_by_label("API key").fill("sk-" + "wrong-key" * 3)
        page.get_by_label("Model", exact=True).fill("grok-4")
        press(page, "Continue")
        expect(page.get_by_label("tokens of input")).to_have_value("3.00USD")
        page.get_by_label("tokens of input").fill("$4")
        look(page, "model")
        press(page, "Test and add")
        expect(page.get_by_role("alert")).to_contain_text("401")
        expect(page.get_by_label("tokens of input")).to_have_value("$4")
        assert "wrong-key" not in page.content()
        page.get_by_label("API key").fill(KEY)
        press(page, "Test and add")
        sees(page, strict.TEXT)

        follow(page, "Add an agent")
        page.get_by_label("Folders that it may read").fill(f"{notes}/{SCRIPT}")
        press(page, "Add documents")
        expect(page.get_by_role("alert")).to_contain_text("is not a directory")
        expect(page.get_by_label("Folders that it may read")).to_have_value(f"{notes}/{SCRIPT}")
        look(page, "new-agent")
        page.get_by_label("Folders that it may read").fill(str(notes))
        press(page, "Add documents")
        say(page, "Who has the air pump?")
        expect(page.get_by_role("log")).to_contain_text("garage.md")
        expect(page.get_by_role("log")).to_contain_text(strict.TEXT)

        page.goto(f"{home_of(page)}/agents/documents")
        confirm(page, "Remove the budget")
        follow(page, "Chat")
        say(page, "Who has the air pump?")
        sees(page, " agents allow documents --budget AMOUNT")
        page.get_by_label("Daily amount").fill("1,50 USD")
        press(page, "Allow it")
        sees(page, "may now spend money")

        page.get_by_role("link", name="Models").click()
        sees(page, "4.00USD in")
        press(page, "Test xai")
        sees(page, "The model responded in")
        look(page, "models")
        confirm(page, "Remove xai")
        sees(page, "No model yet")
        assert home.must("secrets", "list", "--json").objects == []
    assert KEY not in home.process.config.read_text() + json.dumps(home.events("config.reloaded"))


@pytest.mark.job("extended")
def test_dashboard_adds_assistant_with_tools(directory, visit):
    def script(_task, results):
        return (
            f"It is {results[0].splitlines()[1]}." if results else [("sums_add", {"a": 2, "b": 3})]
        )

    def model(task, results):
        return "ready" if "one word" in task else script(task, results)

    home = world.node(directory, "home", agent("echo", "echo"))
    with serving_model(model) as url, world.running(home):
        page = visit(home, "/models/new")
        page.get_by_label("Address").fill(url)
        press(page, "Continue")
        sees(page, "lists no models")
        page.get_by_label("Model", exact=True).fill("small")
        press(page, "Continue")
        sees(page, "seems to be free")
        press(page, "Test and add")
        sees(page, "It costs nothing")
        page.goto(f"{home_of(page)}/agents/~new")
        page.get_by_label("Instructions").fill(told := f'Say "ø".\n\n{SCRIPT}')
        press(page, "Add assistant")
        expect(page.get_by_label("Message")).to_be_visible()
        page.goto(f"{home_of(page)}/agents/assistant")
        page.get_by_label("Model", exact=True).select_option(index=1)
        page.get_by_label("run Python").check()
        press(page, "Save")
        sees(page, "Saved.")
        look(page, "assistant")
        assistant, python = tomllib.loads(home.process.config.read_text())["agents"][1:]
        assert (assistant["instructions"], python["builtin"]) == (told, "python")
        assert assistant["model"] == page.get_by_label("Model", exact=True).input_value()

        page.goto(f"{home_of(page)}/tools/new?agent=assistant")
        page.get_by_label("Name", exact=True).fill("sums")
        page.get_by_label("Command").fill(f"no-such-program --api-key {KEY}")
        page.get_by_label("Keys and variables").fill(f"A_TOKEN={KEY}")
        press(page, "Install and try")
        expect(page.get_by_role("alert")).to_contain_text("not found: no-such-program")
        look(page, "new-server")
        page.get_by_label("Command").fill(f"{sys.executable} {SERVER}")
        press(page, "Install and try")
        sees(page, "mcp.assistant.sums.A_TOKEN is in the vault")
        page.get_by_label("add only reads").check()
        press(page, "Save the selection")
        sees(page, "Saved.")
        look(page, "tools")
        press(page, "Give")
        expect(page.get_by_role("alert")).to_contain_text("add the server separately for echo")

        page.goto(f"{home_of(page)}/chat/self/assistant")
        say(page, "2 + 3?")
        expect(page.get_by_role("log")).to_contain_text("It is 5.")
        page.goto(f"{home_of(page)}/tools")
        follow(page, "sums")
        confirm(page, "Remove sums")
        sees(page, "No tools yet")
        assert home.must("secrets", "list", "--json").objects == []


@pytest.mark.job("extended")
def test_dashboard_can_allow_refused_request_in_place(directory, visit):
    (directory / "clerk.py").write_text(CLERK)
    server, laptop = world.node(directory, "server"), world.node(directory, "laptop")
    with world.running(server, laptop):
        server.trust(laptop, "a2a:clerk", address=False, caps=())
        laptop.trust(server)
        page = visit(server, "/agents/~new")
        page.get_by_label("Path of a Python file").fill(str(directory / "clerk.py"))
        press(page, "Add this code")
        follow(page, "Chat")
        say(page, "the air pump is with Ines")
        sees(page, " agents allow clerk journal")
        look(page, "refusal")
        press(page, "Allow it")
        sees(page, "may now use the agent's journal")
        say(page, "again")
        sees(page, "noted: again")

        theirs = visit(laptop, "/chat/server/clerk")
        say(theirs, "from afar")
        sees(theirs, "The owner of server can allow it there")
        sees(theirs, f" trust add {laptop.did} --cap journal")
        expect(theirs.get_by_role("button", name="Allow it")).to_have_count(0)
        follow(theirs, "See the task")
        sees(theirs, "The owner of server can allow it there")
        look(theirs, "refusal-there")
        for path in ("/agents/clerk", "/audit"):
            page.goto(home_of(page) + path)
            sees(page, "A task of laptop may not use the agent's journal")
            look(page, f"refusal{path.replace('/', '-')}")
        press(page, "Allow it")
        sees(page, "Allowed.")
        assert laptop.ask("server/clerk", "now")["text"] == "noted: now"

        page.goto(f"{home_of(page)}/agents/clerk")
        confirm(page, "Revoke")
        sees(page, "clerk may no longer use the agent's journal")
        assert "no capability journal" in server.ask("self/clerk", "x")["why"]


@pytest.mark.job("extended")
def test_dashboard_lists_all_machines_with_problems_first(directory, visit):
    porter = directory / "porter.wasm"
    shutil.copy(world.EXAMPLES / "echo.wasm", porter)
    agents = "".join(
        agent(name, "echo", settings='version = "1.2"') for name in ("clerk", "reader")
    )
    laptop = world.node(directory, "laptop", agent("porter", porter))
    others = [world.node(directory, name, agents) for name in ("attic", "server", "studio")]
    _, server, studio = others
    with world.running(laptop, *others):
        for other in others:
            laptop.trust(other)
            laptop.must("trust", "add", other.name, "--tag", "home")
            other.trust(laptop, "a2a:*", address=False)
            other.wait_agents_ready()
        server.must("agents", "stop", "clerk")
        studio.must("stop")
        laptop.wait_agents_ready()
        porter.write_bytes(porter.read_bytes() + b"\x00\x02\x01x")
        page = visit(laptop, "/machines")
        rows = page.locator("tbody tr")
        expect(rows.nth(0)).to_contain_text("on server: akshi-node agents start clerk")
        expect(rows.nth(1)).to_contain_text("offline")
        expect(rows.nth(3)).to_contain_text("direct")
        sees(page, "2 of 4 need attention")
        sees(page, "will stop if the node restarts")
        look(page, "machines")
        lists(laptop, "@home", "server/clerk stopped 1.2", "studio absent")
        server.must("agents", "start", "clerk")
        sees(page, "1 of 4 needs attention")


@contextmanager
def serving_files(folder):
    with LoopbackServer(partial(FolderHandler, directory=folder)) as server:
        yield server.url


@pytest.mark.job("extended")
def test_a_package_is_packed_added_updated_rolled_back_and_removed(directory, visit):
    source = directory / "clerk.py"
    source.write_text(CLERK)
    author = world.node(directory, "author", agent("clerk", source, capabilities=["journal"]))
    user = world.node(directory, "user")
    with world.running(author, user), serving_files(directory) as url:
        page = visit(author, "/packages")
        with page.expect_download() as download:
            press(page, "Download clerk")
        download.value.save_as(first := directory / download.value.suggested_filename)
        source.write_text(CLERK.replace("noted", "kept"))
        author.must("agents", "allow", "clerk", "database")
        author.must("agents", "reload", "clerk", "--approve")
        author.must("agents", "pack", "clerk", "--version", "2.0", "--out", f"{directory}/2.akshi")

        page = visit(user, "/packages")
        page.get_by_label("Package file").set_input_files(source)
        press(page, "Review the package")
        expect(page.locator("#problem")).to_contain_text("package")
        page.get_by_label("Package file").set_input_files(first)
        press(page, "Review the package")
        sees(page, "signed by an unknown node")
        sees(page, author.did)
        page.get_by_role("checkbox", name="journal").check()
        press(page, "Add clerk")
        sees(page, "clerk 1.0 was added")
        assert user.ask("self/clerk", "a")["text"] == "noted: a"

        follow(page, "Update, roll back or pack")
        look(page, "packages")
        page.get_by_label("Or its URL").fill(f"{url}/2.akshi")
        press(page, "Review the package")
        sees(page, "1.0 becomes 2.0")
        look(page, "package")
        press(page, "Update clerk")
        sees(page, "Requested but not granted: database")
        assert user.ask("self/clerk", "b")["text"] == "kept: b"
        follow(page, "Update, roll back or pack")
        confirm(page, "Roll back clerk")
        sees(page, "clerk 1.0 was restored")
        assert user.ask("self/clerk", "c")["text"] == "noted: c"
        follow(page, "Remove")
        page.get_by_label("delete its data").check()
        press(page, "Remove clerk")
        sees(page, "No agents yet")


def test_approver_sees_changed_line_and_hidden_characters(directory, visit):
    def deploy(version, source):
        file = package(directory, "clerk", version, source=source, padding=b"\0\n" * 2_005)
        ann.must("agents", "deploy", file, "--to", "bob")
        return bob.must("approvals", "list", "--json").objects[0]["id"]

    first = "# filler\n" * 9 + "def answer(task):\n    return 'the mean'\n"
    second = first.replace("'the mean'", "'<b>all rows</b>\x1b[2K\u202e\u200b\u05d0'")
    shown = r"    return '<b>all rows</b>\x1b[2K\u202e\u200b\u05d0'"
    ann, bob = (world.node(directory, name) for name in ("ann", "bob"))
    with world.running(ann, bob):
        ann.trust(bob, address=False)
        bob.trust(ann, "a2a:clerk")
        world.wait_until(lambda: ann.is_linked(bob.did), "a link")
        bob.must("approvals", "approve", answered := deploy("1", first))
        world.wait_until(lambda: "running" in bob.must("deploy", "received").out, "version 1")
        assert ann.ask("bob/clerk", "hi")["text"] == "the mean"
        assert "not a pending" in bob.type("approvals", "show", answered, "--file=agent.py").err
        request = deploy("2", second)
        # This edit is never loaded, so it must not hide the change.
        next(bob.process.home.packages_path.glob("clerk/*/agent.py")).write_text(second)

        page = visit(bob, f"/approvals/self/{request}")
        assert page.locator(".review ins").all_text_contents() == [shown]
        assert page.locator(".review del").all_text_contents() == ["    return 'the mean'"]
        sees(page, "Unchanged file site-packages/helper.py")
        assert "Removed file" not in page.content()
        look(page, "code-review")
        follow(page, "padding.bin")
        follow(page, "The file continues")
        expect(page.locator(".review pre span")).to_have_count(5)
        look(page, "code-file")

        assert f" 11 + | {shown}\n" in bob.must("approvals", "show", request).out
        assert bob.must("approvals", "show", request, "--file=agent.py").out.count("filler") == 9
        assert "all rows" in bob.must("approvals", "show", request, "--json").out
        # Notifications and chats are built from the listed requests.
        for command in ("approvals list", "audit tail", "deploy received"):
            assert "all rows" not in bob.must(*command.split(), "--json").out

        for stored in bob.process.home.packages_path.glob(".received/*"):
            stored.unlink()
        assert "is missing" in bob.type("approvals", "show", request, "--file=padding.bin").err


@pytest.mark.job("extended")
def test_dashboard_shows_fleet_and_deploys_to_it(directory, visit):
    (source := directory / "clerk.py").write_text(CLERK)
    config = {"registrar": agent("clerk", source, capabilities=["journal"])}
    members = {"registrar": ["ops"], "gpu-1": ["gpu"], "gpu-2": ["gpu"]}
    with running_fleet(directory, members, config=config, broker="stock") as fleet:
        ops, first, second = map(
            world.Node, (fleet.registrar, *map(fleet.nodes.get, ("gpu-1", "gpu-2")))
        )
        second.must("stop")
        theirs = visit(first, "/packages")
        theirs.get_by_text("Add a deployer").click()
        theirs.get_by_label("Peer, or @TAG").fill("@ops")
        theirs.get_by_label("Names of its agents").fill("clerk")
        theirs.get_by_label("Maximum permissions").fill("journal")
        press(theirs, "Let it deploy")
        sees(theirs, "may deploy clerk here")

        page = visit(ops, "/packages")
        press(page, "Deploy clerk")
        page.get_by_label("To these machines").fill("@gpu")
        press(page, "Deploy it")
        sees(page, "1 running")
        expect(page.locator("tbody tr").first).to_contain_text("offline")
        expect(page.get_by_role("row", name="gpu-1")).to_contain_text("via a broker")
        look(page, "fleet")
        confirm(theirs, "Revoke")
        sees(theirs, "need your approval again")

        theirs.goto(f"{home_of(theirs)}/peers")
        theirs.get_by_text("Allow more").click()
        theirs.get_by_label("Members with the tag").fill("ops")
        theirs.get_by_label("send tasks to clerk").check()
        press(theirs, "Allow")
        sees(theirs, "With the tag ops: send tasks to clerk")
        look(theirs, "fleet-rights")
        page.get_by_role("row", name="gpu-1").get_by_role("link", name="clerk").click()
        say(page, "hello")
        sees(page, " trust add fleet --tag ops --cap journal")
        theirs.goto(f"{home_of(theirs)}/audit")
        press(theirs, "Allow it")
        sees(theirs, "Allowed.")
        say(page, "again")
        sees(page, "noted: again")
        lists(ops, "@gpu", "gpu-1/clerk ready 1.0", "gpu-2 absent")
        lists(first, "@gpu", "gpu-2 absent")
        assert first.peer(second.did) is None, "a look does not go on dialling an absent member"


@pytest.mark.job("extended")
def test_dashboard_shows_payment_waiting_for_approval(directory, visit):
    (buyer := directory / "buyer.py").write_text(BUYER)
    (clerk := directory / "clerk.py").write_text(CLERK)
    config = '[spend]\ndaily = "10.00EUR"\n' + agent("buyer", buyer, capabilities=["spend"]) + SPEND
    config += agent("clerk", clerk, capabilities=["journal"])
    laptop = world.node(directory, "laptop", config)
    others = [
        world.node(directory, name, agent("librarian", "echo")) for name in ("server", "studio")
    ]
    with world.running(laptop, *others):
        for other in others:
            laptop.trust(other, "a2a:*", "journal:*")
            other.trust(laptop, "a2a:*", "journal:*")
        laptop.ask("self/clerk", "New valves are in the garage")
        laptop.ask("server/librarian", "Where is the air pump?")
        laptop.ask("studio/librarian", "Who has the key of the van?")
        laptop.process.client.call(audit.verify)
        laptop.process.client.call(tasks.send, "self/buyer", "Buy a map of the harbour")
        page = visit(laptop)
        sees(page, "1 item is waiting for you")
        look(page, "waiting")
        follow(page, "to “map store”")
        sees(page, "map of the harbour")
        look(page, "approval")
