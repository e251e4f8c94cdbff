"""Every standing permission can be seen and removed in Chromium, and each message is true."""

import json
import random
import socket
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.gateways.dashboard.browser import (
    chromium,  # noqa: F401 - a fixture
    confirm,
    find_problems,
    home_of,
    log_in,
)
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import HOSTILE, agent, wait_until

# ruff: noqa: F811 - imported fixtures

pytestmark = pytest.mark.slow("night")

JOURNAL_URL = "http://journal.akshi.internal/read"
REFUSED = ("not-allowed", "capability-denied")
CALLERS = ("drawn", "asker", "unlucky")


class Server(QuietHandler):
    """A web server, and a model that answers every prompt."""

    def answer(self):
        self.read_body()
        self.send_response(200)
        self.end_headers()
        choice = {"delta": {"content": "hello"}, "finish_reason": "stop"}
        event = {"choices": [choice], "usage": {"prompt_tokens": 5, "completion_tokens": 100}}
        self.wfile.write(f"data: {json.dumps(event)}\n\ndata: [DONE]\n\n".encode())

    do_GET = do_POST = do_DELETE = answer


@pytest.fixture(scope="module")
def mesh():
    with ExitStack() as stack:
        ports = []
        for _ in range(2):
            server = stack.enter_context(LoopbackServer(Server))
            ports.append(server.server_port)
        directory = stack.enter_context(world.directory())
        config = "".join(
            agent(name, HOSTILE / "caller.wasm", settings="labels = false") for name in CALLERS
        )
        config += agent("fetcher", HOSTILE / "caller.wasm", capabilities=["http_fetch"])
        config += f'[agents.endpoints]\nallowed = ["http://localhost:{ports[0]}"]\n'
        config += agent("echo", "echo")
        config += '[[agents]]\nname = "helper"\nbuiltin = "assistant"\nmodel = "gateway"\n'
        config += '[agents.capabilities]\ninference = true\n[[journals]]\nname = "diary"\n'
        config += 'scope = "local"\n[router]\ndefault_route = "euro"\n[[router.routes]]\n'
        config += (
            f'name = "euro"\nprovider = "openai"\nbase_url = "http://127.0.0.1:{ports[0]}/v1"\n'
        )
        config += 'model = "m"\nprice_in = "0.00EUR"\nprice_out = "100.00EUR"\nmax_tokens = 200\n'
        alice = world.node(directory, "alice", config)
        bob, carol = (world.node(directory, name) for name in ("bob", "carol"))
        stack.enter_context(world.running(alice, bob, carol))
        for other in (bob, carol):
            alice.trust(other, "a2a:echo", address=False)
            other.trust(alice)
            alice.wait_linked(other)
        yield SimpleNamespace(alice=alice, bob=bob, carol=carol, ports=ports, directory=directory)


@pytest.fixture
def node(mesh):
    return mesh.alice


@pytest.fixture
def page(chromium, node):
    """Return a page whose console may report the status of a refused form."""
    page = log_in(chromium, node)
    yield page
    page.context.close()


def visit(page, path):
    page.goto(home_of(page) + path)
    assert list(find_problems(page)) == []


def press(page, name, within=None):
    with page.expect_navigation():
        (within or page).get_by_role("button", name=name).first.click()


def fetch(method, url, **more):
    return ["http-fetch.fetch", json.dumps({"method": method, "url": url, **more})]


def outcome(node, name, call, *, on_request=None):
    """Make a host call. Return "ok", the code of its failure, or "asks" after answering it."""
    client = node.process.client
    task = client.call(tasks.send, f"self/{name}", json.dumps([call]))
    wait_until(
        lambda: client.call(tasks.get, task["id"])["final"] or client.call(approvals.list_),
        "result or request",
    )
    requests = client.call(approvals.list_)
    for request in requests:
        if on_request:
            on_request(request["id"])
        else:
            client.call(
                approvals.answer,
                [request["id"]],
                hashes=[bytes.fromhex(request["hash"])],
                decision="approve",
            )
    (result,) = json.loads(client.call(tasks.wait, task["id"], wait_s=world.WAIT_S)["text"])
    return "asks" if requests else result.get("code", "ok")


def entries(node, journal):
    listed = node.process.client.call(journals.list_)
    return sum(info["entries"] for info in listed if info["name"] == journal)


def test_allowing_a_refused_call_to_localhost_makes_it_work(page, node, mesh):
    call = fetch("GET", f"http://localhost:{mesh.ports[0]}/")
    assert outcome(node, "fetcher", call) == "not-allowed"
    visit(page, "/agents/fetcher")
    press(page, "Allow it")
    expect(page.locator("#flash")).to_contain_text("the private address http://localhost")
    assert outcome(node, "fetcher", call) == "ok"
    page.get_by_label("Allow more").select_option("http_fetch")
    page.get_by_label("Scope:").fill(f"http://127.0.0.1:{mesh.ports[1]}")
    press(page, "Allow", page.locator("form", has=page.get_by_label("Allow more")))
    assert outcome(node, "fetcher", fetch("GET", f"http://127.0.0.1:{mesh.ports[1]}/")) == "ok"


def test_audit_log_does_not_say_that_a_failed_request_was_sent(page, node):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # it never listens
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        node.must("agents", "allow", "unlucky", f"http_fetch:{url}")
        assert outcome(node, "unlucky", fetch("GET", url)) != "ok"
    visit(page, "/audit?agent=unlucky")
    expect(page.locator("main")).to_contain_text("failed")
    expect(page.locator("main")).not_to_contain_text("sent a request")


def assert_asks_once_allowed_again(node, rights, asked):
    """Grant `rights` again, check that no earlier rule covers `asked`, and revoke them."""
    node.must("agents", "allow", "drawn", *rights)
    assert node.process.client.call(agents.caps, "drawn").always == {}
    assert [outcome(node, "drawn", call) for call in asked] == ["asks"] * len(asked)
    node.must("agents", "deny", "drawn", *{right.partition(":")[0] for right in rights})
    node.must("agents", "deny", "drawn", *(right for right in rights if "journal:" in right))


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.job("extended")), 1, 2])
def test_generated_permissions_and_rules_are_found_and_removed(page, node, mesh, seed):
    chance = random.Random(seed)
    requests = [
        (method, f"http://{host}:{port}{path}")
        for method in ("GET", "POST", "DELETE")
        for host in ("localhost", "127.0.0.1")
        for port in mesh.ports
        for path in ("", "/a")
    ]
    chosen = chance.sample(requests, 6)
    chosen.append(("DELETE", chosen[0][1].removesuffix("/a") + "/b"))
    calls = {f"http_fetch:private {method} {url}": fetch(method, url) for method, url in chosen}
    for name in chance.sample(["stock", "stock-2", "sales"], 2):
        calls[f"journal:{name}"] = fetch("POST", JOURNAL_URL, body=json.dumps({"journal": name}))
        (folder := mesh.directory / f"{name} {seed}").mkdir()
        calls[f"filesystem:{folder}"] = ["filesystem.list-files", f"/{folder.name}", "", 10]
    calls["a2a:self/echo"] = ["a2a.send", "self/echo", json.dumps([{"text": "hi"}])]
    calls["database"] = ["database.query", "SELECT 1", "[]"]
    node.must("agents", "allow", "drawn", *calls)

    def always(request):
        page.goto(f"{home_of(page)}/approvals/self/{request}")
        page.locator("summary", has_text="Allow always").click()
        with page.expect_navigation():
            page.locator("button[value=always]").click()

    asked = [
        call for call in calls.values() if outcome(node, "drawn", call, on_request=always) == "asks"
    ]
    assert asked
    assert {right: outcome(node, "drawn", call) for right, call in calls.items()} == dict.fromkeys(
        calls, "ok"
    )
    for call in chance.sample(asked, len(asked)):
        rule = "DELETE " + "/".join(json.loads(call[1])["url"].split("/")[:3])
        visit(page, chance.choice(["/agents/drawn", "/agents/drawn/labels"]))
        confirm(page, "Remove", page.locator("li.item", has_text=rule))
        expect(page.locator("#flash")).to_contain_text("will ask for approval again")
        assert outcome(node, "drawn", call, on_request=always) == "asks"

    rights = list(calls)
    told = ""
    visit(page, "/agents/drawn")
    for right in chance.sample(list(calls), len(calls)):
        page.reload()
        call = calls.pop(right)
        name, _, target = right.partition(":")
        is_last = not any(other.startswith(name) for other in calls)
        form = page.locator(f'form:has([value="{right}"][name=right])')
        if is_last:
            form = form.or_(page.locator(f'form:has([value="{name}"][name=right])'))
        expect(form.locator("..")).to_contain_text(target)
        with page.expect_navigation():
            confirm(page, "Revoke", form)
        message = page.locator("#flash").inner_text()
        is_covered = any(f"{right}/".startswith(f"{other}/") for other in calls)
        assert (outcome(node, "drawn", call) in REFUSED) != is_covered, right
        assert not (is_covered and "may no longer" in message)
        told += message
    caps = node.process.client.call(agents.caps, "drawn")
    assert (caps.capabilities, caps.always) == ({}, {})
    assert told.count("DELETE http") == len(asked), "each deleted rule is named once"
    assert_asks_once_allowed_again(node, rights, asked)


def test_budget_pages_show_refusals_and_spending_without_a_budget(page, node):
    prompt = ["inference.prompt", json.dumps({"prompt": "hi"})]
    node.must("agents", "allow", "asker", "inference")
    assert outcome(node, "asker", prompt) == "not-allowed"
    visit(page, "/agents/asker")
    page.get_by_label("Daily budget").fill("0.02USD")
    press(page, "Set the budget")
    expect(page.locator("#problem")).to_contain_text("--budget 0.02EUR")
    page.get_by_label("Daily budget").fill("0.02EUR")
    press(page, "Set the budget")
    results = [outcome(node, "asker", prompt) for _ in range(4)]
    assert (results[0], results[-1]) == ("ok", "budget-exceeded")
    confirm(page, "Remove the budget")
    expect(page.locator("#flash")).to_contain_text("may no longer spend")
    visit(page, "/spending")
    expect(page.locator("li", has_text="All agents")).to_contain_text("EUR")
    page.get_by_role("link", name="Refused payments").click()
    expect(page.locator("tbody")).to_contain_text("is left")
    expect(page.locator("tbody")).not_to_contain_text("use the web")


def test_removing_a_model_names_its_agents_which_then_lack_it(page, node, mesh):
    visit(page, "/models/new")
    page.get_by_label("Provider").select_option("")
    page.get_by_label("Address", exact=True).fill(f"http://127.0.0.1:{mesh.ports[1]}/v1")
    page.get_by_label("API key").fill("k-0123456789abcdef")
    page.get_by_label("Model", exact=True).fill("m")
    page.get_by_text("More", exact=True).last.click()
    page.get_by_label("Name for agents").fill("gateway")
    press(page, "Continue")
    for field in page.get_by_label("Price of a million").all():
        field.fill("1.00USD")
    press(page, "Test and add")
    node.must("agents", "allow", "helper", "--budget", "1EUR")
    visit(page, "/agents/helper")
    expect(page.locator("main")).to_contain_text("priced in USD, and the budget is in EUR")
    visit(page, "/models")
    row = page.locator("li.item", has_text="gateway")
    expect(row).to_contain_text("cost 1.00USD in")
    expect(row).to_contain_text("It is used by helper.")
    confirm(page, "Remove", row)
    expect(page.locator("#flash")).to_contain_text("it was the model of helper")
    visit(page, "/agents/helper")
    expect(page.locator("main")).to_contain_text("name the model gateway, which this node does not")


def test_any_journal_can_be_shared_read_only_but_not_a_local_one(page, node, mesh):
    for journal in ("prices", "diary"):
        node.process.client.call(journals.append, journal, "first")
    visit(page, f"/peers/{mesh.bob.did}")
    page.get_by_text("Allow more").click()
    press(page, "Allow")
    expect(page.locator("#problem")).to_contain_text("Nothing was allowed")
    expect(page.locator("main")).not_to_contain_text("diary")
    page.get_by_label("only read the journal prices").check()
    press(page, "Allow")
    expect(page.locator("#flash")).to_contain_text("once bob accepts it")
    wait_until(lambda: mesh.bob.type("journal", "accept", "prices").code == 0, "offer")
    wait_until(lambda: entries(mesh.bob, "prices") == 1, "entry")
    assert mesh.bob.type("journal", "append", "prices", "mine").code

    visit(page, "/peers/invite")
    page.get_by_label("only read the journal prices").check()
    press(page, "Create the invitation")
    dave = world.node(mesh.directory, "dave")
    with world.running(dave):
        assert dave.join(page.locator("#line").inner_text(), "--name", "alice").code == 0
        wait_until(lambda: entries(dave, "prices") == 1, "entry")
        assert dave.type("journal", "append", "prices", "mine").code


def test_offer_is_declined_for_good_or_shared_after_a_confirmation(page, node, mesh):
    bob = mesh.bob
    for text in ("one", "two"):
        node.process.client.call(journals.append, "notes", text)
    for journal in ("notes", "adverts"):
        bob.must("journal", "share", journal, "--with", "alice")
    wait_until(lambda: node.peer(bob.did)["offers"] == ["adverts", "notes"], "offers")
    assert "has entries here already" in node.type("journal", "accept", "notes").err
    assert "journal share notes --with bob" in node.must("journal", "read", "notes").err
    assert "journal accept adverts" in node.type("journal", "read", "adverts").err
    visit(page, f"/peers/{bob.did}")
    press(page, "Decline adverts")
    assert "bob offers" not in node.type("journal", "read", "adverts").err
    row = page.locator("li.item", has_text="notes")
    expect(row).to_contain_text("bob will be able to read the 2 entries here")
    assert entries(bob, "notes") == 0
    confirm(page, "Accept", row)
    wait_until(lambda: entries(bob, "notes") == 2, "entries")
    node.start(listen=node.address)
    wait_until(lambda: node.process.client.call(journals.offers, bob.did), "offer")
    assert "adverts" not in repr(node.must("journal", "list"))
    assert node.peer(bob.did)["offers"] == []
    node.must("journal", "accept", "adverts")


def test_revoked_journal_does_not_return_as_an_offer(page, node, mesh):
    bob, call = mesh.bob, node.process.client.call
    call(journals.append, "rates", "first")
    call(journals.share, "rates", "bob", read_only=True)
    wait_until(lambda: bob.type("journal", "accept", "rates").code == 0, "offer")
    wait_until(lambda: entries(bob, "rates") == 1, "entry")
    page.goto(f"{home_of(page)}/peers/{bob.did}")
    confirm(page, "Revoke", page.locator('form:has([value="reader:rates"][name=right])'))
    expect(page.locator("#flash")).to_contain_text("Revoked")
    wait_until(lambda: "rates" in [o.journal for o in call(journals.offers, bob.did)], "names")
    assert "rates" not in node.peer(bob.did)["offers"]
    page.reload()
    assert page.locator("[name=journal][value=rates]").count() == 0
    assert call(journals.share, "rates", "bob", read_only=True).state == "shared"


def test_revoked_empty_journal_has_no_accept_button_but_can_be_shared_again(page, node, mesh):
    bob, call = mesh.bob, node.process.client.call
    call(journals.share, "blank", "bob")
    wait_until(lambda: bob.type("journal", "accept", "blank").code == 0, "offer")
    node.must("journal", "unshare", "blank", "--with", "bob")
    wait_until(lambda: "blank" in [o.journal for o in call(journals.offers, bob.did)], "names")
    visit(page, f"/peers/{bob.did}")
    assert page.locator("[name=journal][value=blank]").count() == 0
    assert page.locator('[value="journal:blank"]').count() == 1


def test_declined_journal_can_be_shared_although_another_peer_offers_it(page, node, mesh):
    call = node.process.client.call
    for peer in (mesh.bob, mesh.carol):
        peer.must("journal", "share", "flyers", "--with", "alice")
    for peer in (mesh.bob, mesh.carol):
        wait_until(lambda did=peer.did: "flyers" in node.peer(did)["offers"], "offer")
    call(journals.decline, "flyers", peer=mesh.bob.did)
    visit(page, f"/peers/{mesh.bob.did}")
    assert page.locator('[value="journal:flyers"]').count() == 1
    call(journals.decline, "flyers", peer=mesh.carol.did)


def test_removed_peer_stays_away_and_keeps_its_name(page, node, mesh):
    carol = mesh.carol
    for name in ("bob", "carol"):
        node.must("journal", "share", "plans", "--with", name)
    assert carol.ask("alice/echo", "hi")["text"]
    visit(page, f"/peers/{carol.did}")
    expect(page.locator("main")).to_contain_text("new entries of plans (also shared with bob)")
    confirm(page, "Stop trusting")
    expect(page.locator("#flash")).to_contain_text("no longer trusts")
    wait_until(lambda: node.must("peers", "pending", "--json").objects, "attempt to connect")
    visit(page, "/peers")
    expect(page.locator("main")).not_to_contain_text("unknown machine")
    for path in ("/tasks", "/audit?verdict=rights"):
        visit(page, path)
        expect(page.locator("main")).to_contain_text("carol (removed)")
    node.must("peers", "accept", carol.did, "--name", "caro")
    visit(page, "/tasks")
    expect(page.locator("main")).to_contain_text("for caro")
    expect(page.locator("main")).not_to_contain_text("removed")
