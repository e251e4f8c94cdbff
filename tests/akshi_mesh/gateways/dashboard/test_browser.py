"""The dashboard in Chromium, on running nodes.

Longer scenarios, and the screenshots for the README and docs, are in
`tests/stories/test_dashboard.py`.
"""

import json
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Page, Request, Route, expect

from akshi_mesh.client import File
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.spend import operations as spend
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.gateways.dashboard.server import ROUTES, _find
from akshi_mesh.gateways.dashboard.view import static_file
from tests.akshi_mesh.gateways.dashboard.accessibility import violations
from tests.akshi_mesh.gateways.dashboard.browser import (
    PHONE,
    SCRIPT,
    SPEND,
    chromium,  # noqa: F401 - a fixture
    find_problems,
    home_of,
    log_in,
    page,  # noqa: F401 - a fixture
    wait_idle,
)
from tests.promises import world
from tests.promises.world import EXAMPLES, HOSTILE, Node, agent, wait_until

# ruff: noqa: F811 - imported fixtures

pytestmark = pytest.mark.slow(first=True)


def charge(payee: str, memo: str = SCRIPT) -> list[object]:
    money = {"amount_micros": 300_000, "currency": "EUR", "rail": "ledger"}
    return ["spend.charge", json.dumps({**money, "payee": payee, "memo": memo})]


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    """Return a node with some history, including hostile text from others."""
    with world.directory() as directory:
        porter = directory / "porter.wasm"
        shutil.copy(EXAMPLES / "echo.wasm", porter)
        alice = world.node(directory, "alice", _config(porter))
        bob = world.node(directory, "bob", agent("echo", "echo"))
        with world.running(alice, bob):
            alice.trust(bob, "a2a:*", "journal:*")
            bob.trust(alice, "a2a:*", "journal:*")
            fill(alice)
            yield alice


def _config(porter: Path) -> str:
    return "".join(
        (
            agent(
                "clerk",
                HOSTILE / "caller.wasm",
                capabilities=world.ALL_CAPABILITIES,
                settings="labels = false",
            )
            + SPEND,
            "[agents.approval]\nspend = false\njournal = false\n",
            *(
                agent(name, HOSTILE / "caller.wasm", capabilities=["spend"]) + SPEND
                for name in ("buyer", "shopper")
            ),
            agent("echo", "echo"),
            agent("porter", porter),
            '[spend]\ndaily = "10.00EUR"\n',
        )
    )


@pytest.fixture
def newcomer() -> Iterator[Node]:
    """Return a node without agents, peers or history."""
    with world.directory() as directory:
        carol = world.node(directory, "carol")
        with world.running(carol):
            yield carol


def fill(node: Node) -> None:
    """Generate some activity of every kind."""
    call = node.process.client.call
    for text in ("the bicycle has a flat tyre", "the air pump is with Ines", SCRIPT):
        call(journals.append, "notes", text, tag=SCRIPT[:100])
    wanted = [
        ["journal.append", SCRIPT[:100], SCRIPT],
        ["http-fetch.fetch", json.dumps({"url": f"https://example.org/{SCRIPT}"})],
        ["task.log", "info", SCRIPT],
        charge("shop"),
        charge(SCRIPT),
    ]
    assert node.ask("self/clerk", json.dumps(wanted))["state"] == "TASK_STATE_COMPLETED"
    node.ask("self/echo", SCRIPT)
    node.ask("bob/echo", SCRIPT)
    request(node, "buyer", SCRIPT)


def request(node: Node, name: str, payee: str, memo: str = SCRIPT) -> str:
    """Make agent `name` request a payment that needs approval. Return the task's id."""
    call = node.process.client.call
    task = call(tasks.send, f"self/{name}", json.dumps([charge(payee, memo)]))
    wait_until(
        lambda: any(request["payee"] == payee for request in call(approvals.list_)), "request"
    )
    return task["id"]


def one_of_each(page: Page) -> Iterator[str]:
    """Follow all links. Load one page of each kind, and yield its path."""
    seen, todo = set[str](), ["/"]
    while todo:
        path = todo.pop(0)
        kind = _find(ROUTES, {"type": "http", "path": urlsplit(path).path, "method": "GET"})[0]
        if kind in seen:
            continue
        seen.add(kind)
        answer = page.goto(home_of(page) + path)
        assert answer is not None
        assert answer.ok, path
        yield path
        links = page.locator("a[href]:not([download])")  # including those in SVG images
        todo += links.evaluate_all(
            "links => links.map(link => new URL(link.getAttribute('href'), location))"
            ".map(url => url.pathname + url.search)"
        )


def test_every_page_is_accessible_and_escapes_hostile_text(page: Page) -> None:
    """Checks a wide light layout and a narrow dark one."""
    seen = {path: list(find_problems(page)) for path in one_of_each(page)}
    assert {path: problems for path, problems in seen.items() if problems} == {}
    routes = {route.path for route, _ in ROUTES if "GET" in (route.methods or ())}
    # Downloads, a stream, and alias URLs.
    of_chats = {"/chat/{node}/{agent}/file", "/chat/{node}/{agent}/live"}
    in_stories = {"/tools/{agent}/{server}", "/chat/{node}/{agent}/edit"}
    others = {"/audit/export", "/tasks/{id}/file", "/approvals/{id}"}
    others |= {"/journals/{name}/record", "/journals/{name}/files/{place}"}  # in their own test
    others |= {"/approvals/{node}/{id}/prompt", "/approvals/{node}/{id}/code"}
    others |= {"/approvals/{node}/{id}/files/{number}"}  # in test_approved_files.py
    assert len(seen) == len(routes - others - of_chats - in_stories)


@pytest.mark.job("extended")
def test_new_node_pages_show_empty_state_and_fit_phone(chromium: Browser, newcomer: Node) -> None:
    page = log_in(chromium, newcomer)
    for path in one_of_each(page):
        page.set_viewport_size(PHONE)
        assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"], path
        forms = {"/peers/invite", "/models/new", "/agents/~new"}
        if path not in {"/", "/audit", "/machine", *forms}:  # which are never empty
            expect(page.locator(".empty")).to_be_visible()
    page.context.close()


def test_a_journal_is_searched_and_written(page: Page) -> None:
    page.get_by_role("link", name="Journals").click()
    page.goto(f"{home_of(page)}/journals/notes")  # it has a tab only if other tests add journals
    page.get_by_label("Search").fill("tyre")
    page.keyboard.press("Enter")
    entries = page.locator(".entries li")
    expect(entries).to_have_count(1)
    expect(entries.locator("mark")).to_have_text("tyre")
    page.get_by_label("Search").fill("bicycles")
    page.get_by_role("button", name="Search").click()
    page.get_by_role("link", name="Include semantic matches").click()
    expect(entries.first).to_contain_text("flat tyre")
    page.get_by_label("Text").fill(f"written here {SCRIPT}")
    page.get_by_role("button", name="Write").click()
    expect(entries.first).to_contain_text(f"written here {SCRIPT}")
    page.get_by_role("button", name="Verify").click()
    expect(page.get_by_role("status").last).to_have_text("All hashes and signatures are valid.")


def test_the_audit_log_is_filtered_checked_and_exported(page: Page) -> None:
    page.goto(f"{home_of(page)}/audit")
    page.get_by_label("Event").select_option("refused and denied")
    page.get_by_label("Agent").select_option("clerk")
    page.get_by_label("Text").fill("EXAMPLE.org")
    page.get_by_role("button", name="Show").click()
    row = page.locator("tbody tr")
    expect(row).to_have_count(1)
    expect(row).to_contain_text("to use the web")
    page.get_by_role("button", name="Verify now").click()
    expect(page.get_by_text("Nothing was changed or removed.")).to_be_visible()
    page.get_by_label("Event").select_option("money")
    page.get_by_role("button", name="Show").click()
    with page.expect_download() as download:
        page.get_by_role("link", name="Export").click()
    records = [json.loads(line) for line in download.value.path().read_text().splitlines()]
    assert {record["event"] for record in records} <= {"reserved", "spent", "kill-switch"}
    assert len(records) >= 4


def test_kill_switch_works_without_javascript(chromium: Browser, node: Node) -> None:
    page, call = log_in(chromium, node, java_script_enabled=False), node.process.client.call
    page.get_by_role("link", name="Spending").click()
    page.get_by_role("button", name="Stop all spending").click()
    expect(page.get_by_role("heading", name="All spending is stopped")).to_be_visible()
    assert call(spend.show).halted
    answer = node.ask("self/clerk", json.dumps([charge("shop")]))
    assert "halted" in answer["text"]
    page.get_by_role("button", name="Let agents spend again").click()
    expect(page.get_by_role("heading", name="Agents may spend")).to_be_visible()
    assert not call(spend.show).halted
    page.context.close()


def test_machine_page_shows_jails_and_rechecks(page: Page) -> None:
    page.goto(f"{home_of(page)}/machine")
    expect(page.get_by_role("row", name="in a microVM")).to_contain_text("a virtual machine")
    expect(page.get_by_role("row", name="WebAssembly in a jail")).to_contain_text(
        "active, 5 agents"
    )
    page.get_by_role("button", name="Check again").click()
    expect(page.get_by_role("status").last).to_have_text("Checked.")


def test_invalid_query_parameters_get_error_status(chromium: Browser, node: Node) -> None:
    """They must not crash the node."""
    wanted = {
        "/journals/notes?by=nobody": 400,
        "/journals/notes?after=nowhere": 400,
        "/journals/notes?q=%00%3F": 400,
        "/journals/none": 404,
        "/audit?before=99999999999999999999": 200,
        "/audit?verdict=none&agent=nobody": 200,
        "/spending?before=none": 400,
        "/spending?before=00": 404,
    }
    page = log_in(chromium, node)
    ask = "path => fetch(path).then(answer => answer.status)"
    assert {path: page.evaluate(ask, path) for path in wanted} == wanted
    page.context.close()


def test_a_request_is_allowed_with_the_keyboard_alone(page: Page, node: Node) -> None:
    task_id = request(node, "shopper", "map store")
    link = page.get_by_role("link", name="to “map store”")  # not the task
    expect(link).to_be_visible()  # the open page updates automatically
    for _ in range(100):
        page.keyboard.press("Tab")
        if link.evaluate("link => link === document.activeElement"):
            break
    with page.expect_navigation():
        page.keyboard.press("Enter")
    yes = page.get_by_role("button", name="Allow once")
    expect(yes).to_be_visible()
    expect(page.get_by_text("map store").first).to_be_visible()
    while not yes.evaluate("button => button === document.activeElement"):
        page.keyboard.press("y")  # ignored during the first half second
    assert node.process.client.call(tasks.get, task_id)["state"] == "TASK_STATE_WORKING"
    page.keyboard.press("Enter")
    expect(page.get_by_role("status").last).to_contain_text("Allowed once.")
    done = node.process.client.call(tasks.wait, task_id, wait_s=world.WAIT_S)
    assert '\\"state\\":\\"paid\\"' in done["text"]


def test_deny_keeps_its_place_on_a_phone_when_always_opens(page: Page) -> None:
    page.set_viewport_size(PHONE)
    page.locator("a[href^='/approvals/']").first.click()
    deny = page.locator("summary", has_text="Deny")
    page.get_by_role("button", name="Allow once").wait_for()
    wait_idle(page)
    before = deny.bounding_box()["x"]
    page.locator("summary", has_text="Allow always").click()
    expect(page.locator(".decide > details[open]")).to_have_count(1)
    assert deny.bounding_box()["x"] == before


def test_a_machine_is_invited_and_joins(chromium: Browser, page: Page, newcomer: Node) -> None:
    page.goto(f"{home_of(page)}/peers")
    page.get_by_role("link", name="Invite a machine").click()
    page.get_by_label("Name for the other machine").fill("carol")
    page.get_by_label("send tasks to echo").check()
    page.get_by_role("button", name="Create the invitation").click()
    wait_idle(page)
    line = page.locator("pre").inner_text()
    assert line.startswith("akshi:")
    theirs = log_in(chromium, newcomer)
    theirs.goto(f"{home_of(theirs)}/peers/invite")
    theirs.get_by_label("Invitation from that machine").fill(line)
    theirs.get_by_label("Peer name").fill("alice")
    theirs.get_by_role("button", name="Join").click()
    expect(theirs.get_by_role("heading", name="alice")).to_be_visible()
    theirs.context.close()
    page.goto(f"{home_of(page)}/peers")
    expect(page.get_by_role("row", name="carol").first).to_contain_text("linked")
    assert newcomer.ask("alice/echo", "hello")["text"] == "hello"


@pytest.mark.job("extended")
def test_a_task_is_followed_over_two_nodes(page: Page) -> None:
    page.goto(f"{home_of(page)}/tasks")
    page.get_by_text("Send a task").click()
    page.get_by_label("To", exact=True).fill("bob/echo")
    page.get_by_label("Text", exact=True).fill("good morning")
    page.get_by_role("button", name="Send").click()
    expect(page.get_by_role("heading", name="“good morning”")).to_be_visible()
    # The open page shows the result automatically.
    expect(page.locator("[data-fragment=answer] .typed")).to_have_text("good morning")
    expect(page.locator("[data-fragment=task]")).to_contain_text("on bob")
    expect(page.get_by_text("Both machines have signed the result.")).to_be_visible()


def test_an_agent_is_stopped_and_started(page: Page, node: Node) -> None:
    page.get_by_role("navigation").get_by_role("link", name="Agents").click()
    page.get_by_role("link", name="shopper").click()
    page.get_by_role("button", name="Stop").click()
    expect(page.get_by_text("stopped", exact=True)).to_be_visible()
    page.get_by_role("button", name="Start").click()
    expect(page.get_by_role("button", name="Restart")).to_be_visible()


def test_a_new_build_of_an_agent_is_approved(page: Page, node: Node) -> None:
    assert node.ask("self/porter", "hello")["text"] == "hello"  # the first build is approved now
    build = node.home.parent / "porter.wasm"
    build.write_bytes(build.read_bytes() + b"\x00\x02\x01x")  # an ignored custom section
    page.goto(home_of(page) + "/agents/porter")
    page.get_by_role("button", name="Approve the new build").click()
    expect(page.get_by_text("New tasks run with the new build.")).to_be_visible()
    expect(page.get_by_role("heading", name="New build")).to_be_hidden()
    assert node.ask("self/porter", "hello")["text"] == "hello"


def scripted_page(chromium: Browser, main: Callable[[Request], str]) -> Page:
    """Return a page with our script and a stopped clock. `main` answers each request."""

    def answer(route: Route) -> None:
        if urlsplit(route.request.url).path == "/akshi.js":
            route.fulfill(body=static_file("akshi.js").decode(), content_type="text/javascript")
            return
        html = f'<script defer src="/akshi.js"></script>{main(route.request)}'
        route.fulfill(body=html, content_type="text/html", headers={"x-akshi-page": "1"})

    page = chromium.new_page()
    page.clock.install(time=0)
    page.clock.pause_at(3_600)
    page.route("**/*", answer)
    page.goto("http://akshi.localhost/")
    return page


def test_click_is_ignored_right_after_list_changes(chromium: Browser) -> None:
    """Agents and untrusted nodes control when a list changes."""
    shown, sent = ["friend"], []

    def main(request: Request) -> str:
        if request.method == "POST":
            sent.append(urlsplit(request.url).path)
        return '<main data-fragment="a">' + "".join(
            f'<form method="post" action="/{name}"><button>Allow</button></form>' for name in shown
        )

    page = scripted_page(chromium, main)
    place = page.locator("button").bounding_box()
    assert place is not None
    shown.insert(0, "stranger")
    page.clock.run_for(2_100)
    expect(page.locator("button")).to_have_count(2)
    page.mouse.click(place["x"] + 5, place["y"] + 5)
    assert sent == []
    page.clock.run_for(600)
    with page.expect_navigation():
        page.mouse.click(place["x"] + 5, place["y"] + 5)
    assert sent == ["/stranger"]
    page.close()


def test_flash_message_survives_live_update(chromium: Browser) -> None:
    def main(request: Request) -> str:
        is_live = "x-akshi-live" in request.headers
        part = '<p data-fragment="a">New</p>' if is_live else '<p id="flash">Saved.</p>'
        return f'<main><p id="news"></p>{part}</main>'

    page = scripted_page(chromium, main)
    page.clock.run_for(2_100)
    expect(page.get_by_text("New")).to_be_visible()
    assert page.locator("main").text_content() == "Saved.New"
    page.close()


def test_accessibility_check_sees_changes_and_later_documents(chromium: Browser) -> None:
    page = chromium.new_page()
    for _ in range(2):
        page.goto("data:text/html,<button>Send</button>")
        assert "button-name" not in violations(page)
        page.locator("button").evaluate("button => button.textContent = ''")
        assert "button-name" in violations(page)
    page.close()


def test_a_journal_entry_is_erased_after_a_question(page: Page, node: Node) -> None:
    node.process.client.append("slips", f"hunter2 {SCRIPT}")
    page.goto(f"{home_of(page)}/journals/slips")
    page.get_by_role("link", name="Erase…").click()
    expect(page.get_by_role("form", name="Erasure")).to_contain_text(f"hunter2 {SCRIPT}")
    page.get_by_role("button", name="Erase permanently").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("The entry is erased here")
    page.get_by_role("link", name="Journal slips").click()
    expect(page.get_by_role("main")).to_contain_text("1 entry was erased")
    expect(page.get_by_role("main")).not_to_contain_text("hunter2")


@pytest.mark.job("extended")
def test_records_are_accessible_and_their_files_are_saved(page: Page, node: Node) -> None:
    fields = {SCRIPT[:64]: SCRIPT, "photo": File(SCRIPT.encode(), name="<roof>.html")}
    node.process.client.records("orders").update(SCRIPT, fields)
    page.goto(f"{home_of(page)}/journals/orders")
    assert list(find_problems(page)) == []
    page.get_by_role("link", name=SCRIPT).click()
    expect(page.get_by_role("heading", level=1)).to_have_text(f"Record {SCRIPT}")
    assert list(find_problems(page)) == []
    with page.expect_download() as download:
        page.get_by_role("link", name="<roof>.html").first.click()
    assert download.value.suggested_filename == "_roof_.html"
    assert download.value.path().read_text() == SCRIPT
