"""In Chromium, with its real timing: a click has one effect, and the page says what happened."""

import json
import os
import re
import signal

import pytest
from playwright.sync_api import expect

from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.dashboard import operations as dashboard
from akshi_mesh.features.invite import operations as invite
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.gateways.dashboard.browser import (
    DESK,
    PHONE,
    chromium,  # noqa: F401 - a fixture
    home_of,
)
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import HOSTILE, agent, wait_until

# ruff: noqa: F811 - imported fixtures

pytestmark = pytest.mark.slow("extended")


class Orders(QuietHandler):
    def do_DELETE(self):
        self.server.deleted.append(self.path)
        self.send_response(204)
        self.end_headers()


@pytest.fixture
def shop():
    with LoopbackServer(Orders) as server:
        server.deleted = []
        yield server


@pytest.fixture
def node(shop):
    config = agent("clerk", HOSTILE / "caller.wasm", capabilities=["http_fetch"])
    config += f'[agents.endpoints]\nallowed = ["private DELETE {shop.url}"]\n'
    config += agent("echo", "echo")
    with world.directory() as directory:
        alice = world.node(directory, "alice", config)
        with world.running(alice):
            yield alice


@pytest.fixture
def call(node):
    return node.process.client.call


@pytest.fixture(params=[DESK, PHONE], ids=["desk", "phone"])
def page(chromium, call, request):
    """Return a logged-in page that, unlike those of other tests, keeps its guard against clicks."""
    with chromium.new_context(viewport=request.param) as context:
        page = context.new_page()
        page.set_default_timeout(world.WAIT_S * 1_000)
        page.goto(call(dashboard.open_).url)
        page.wait_for_url("**/")
        yield page
        assert page.evaluate("document.documentElement.scrollWidth") <= request.param["width"]


def wait_unguarded(page):
    page.wait_for_load_state()
    wait_until(lambda: page.evaluate("performance.now() - movedAt > GUARD_MS"), "end of the guard")


def visit(page, path):
    page.goto(home_of(page) + path)
    wait_unguarded(page)


def double_click(page, node, name):
    """Click a button twice while the node is too busy to answer, so that both forms are sent."""
    button = page.get_by_role("button", name=name, exact=True)
    button.scroll_into_view_if_needed()
    box = button.bounding_box()
    os.kill(node.pid, signal.SIGSTOP)
    try:
        for _ in range(2):
            with page.expect_request(lambda request: request.method == "POST"):
                page.mouse.click(box["x"] + 5, box["y"] + 5)
    finally:
        os.kill(node.pid, signal.SIGCONT)


def queue_deletion(call, shop, path, **more):
    count = len(call(approvals.list_))
    request = json.dumps({"method": "DELETE", "url": shop.url + path, **more})
    task = call(tasks.send, "self/clerk", json.dumps([["http-fetch.fetch", request]]))
    wait_until(lambda: len(call(approvals.list_)) > count, "request")
    return task["id"]


def test_task_sent_twice_runs_once_and_shows_its_exact_result(page, node, call):
    text = "2*3*4 in /srv/app/__init__.py"
    visit(page, "/tasks")
    page.get_by_text("Send a task").click()
    page.get_by_label("To", exact=True).fill("echo")
    page.get_by_label("Text", exact=True).fill(text)
    double_click(page, node, "Send")
    expect(page.locator(".answer")).to_have_text(text)
    assert len(call(tasks.list_, limit=9)) == 1


def test_going_back_restores_the_text_of_a_task(page):
    visit(page, "/tasks")
    page.get_by_text("Send a task").click()
    page.get_by_label("Text", exact=True).fill("a draft")
    page.get_by_role("link", name="Reminders and schedules").click()
    page.wait_for_url("**/schedules")
    page.go_back()
    expect(page.get_by_label("Text", exact=True)).to_have_value("a draft")
    page.get_by_role("link", name="Reminders and schedules").click()
    visit(page, "/tasks")
    expect(page.get_by_label("Text", exact=True)).to_have_value("")


def test_reloaded_invitation_is_not_created_again(page, call):
    visit(page, "/peers/invite")
    with page.expect_navigation():
        page.get_by_role("button", name="Create the invitation").click()
    line = page.locator("pre").first.inner_text()
    page.reload()
    assert page.locator("pre").first.inner_text() == line
    assert len(call(invite.list_)) == 1


@pytest.mark.job("processes")
def test_second_click_does_not_approve_the_next_request(page, call, shop):
    first = queue_deletion(call, shop, "/orders/1")
    second = queue_deletion(call, shop, "/orders/2", headers={"accept": "x" * 1_000})
    visit(page, "/approvals")
    expect(page.locator(".ask a:not(.button)")).to_have_text(
        [re.compile(rf"DELETE .*127.0.0.1:\d+/orders/{number}") for number in (1, 2)]
    )
    page.get_by_role("link", name="/orders/1").first.click()
    other_tab = page.context.new_page()
    other_tab.goto(page.url)
    other_tab.evaluate("taken = Infinity")  # a hidden tab is not updated
    wait_unguarded(page)
    page.clock.install()
    page.clock.pause_at(page.evaluate("Date.now()") / 1_000 + 1)  # however slow this machine is
    with page.expect_navigation():
        page.get_by_role("button", name="Allow once").click()
    page.get_by_role("button", name="Allow once").click()
    page.clock.resume()
    call(tasks.wait, first, wait_s=world.WAIT_S)
    wait_unguarded(other_tab)
    other_tab.get_by_role("button", name="Allow once").click()
    expect(other_tab.locator("#flash")).to_contain_text("That request was already allowed.")
    assert (len(call(approvals.list_)), shop.deleted) == (1, ["/orders/1"])

    wait_unguarded(page)
    page.locator("summary", has_text="Deny").click()
    page.get_by_role("button", name="Deny").click()
    expect(page.get_by_role("row", name="denied").first).to_contain_text("/orders/2")
    call(tasks.wait, second, wait_s=world.WAIT_S)
    visit(page, f"/tasks/{second}")
    steps = page.locator("[data-fragment=task-line] table")
    expect(steps).to_contain_text("/orders/2")
    expect(steps.locator(".state")).to_have_text("denied")


def test_stop_after_the_end_says_that_nothing_was_stopped(page, call, shop):
    task_id = queue_deletion(call, shop, "/orders/3")
    visit(page, f"/tasks/{task_id}")
    page.locator("main .confirm summary").click()
    (request,) = call(approvals.list_)
    hashes = [bytes.fromhex(request["hash"])]
    call(approvals.answer, [request["id"]], hashes=hashes, decision="approve")
    call(tasks.wait, task_id, wait_s=world.WAIT_S)
    page.get_by_role("button", name="Stop the task").click()
    expect(page.locator("#flash")).to_contain_text("had already ended (done)")


def test_replaced_schedule_is_not_removed(page, call):
    old = call(schedules.add, "echo", "old", every="1h")
    visit(page, "/schedules")
    page.locator("main .confirm summary").click()
    call(schedules.remove, "echo")
    assert call(schedules.add, "echo", "new", every="1h").name == old.name
    page.get_by_role("button", name="Remove echo/").click()
    expect(page.get_by_role("alert")).to_contain_text("so it was kept")
    assert [schedule.text for schedule in call(schedules.list_)] == ["new"]
    wait_unguarded(page)
    page.locator("main .confirm summary").click()
    page.get_by_role("button", name="Remove echo/").click()
    expect(page.locator("#flash")).to_contain_text("Removed")
    assert call(schedules.list_) == []


def test_stopped_agent_stays_stopped_until_it_is_started(node):
    def call(*arguments, **options):  # each start has a new client
        return node.process.client.call(*arguments, **options)

    call(agents.stop, "echo")
    task = call(tasks.send, "self/echo", "later")
    node.start()
    assert call(agents.show, "echo")["why"] == agents.HELD
    assert not call(tasks.get, task["id"])["final"]
    call(agents.start, "echo")
    assert call(tasks.wait, task["id"], wait_s=world.WAIT_S)["text"] == "later"
    call(agents.stop, "echo")
    call(agents.restart, "echo")
    node.start()
    assert call(agents.show, "echo")["state"] != "stopped"


def test_schedules_that_cannot_run_show_their_state(page, node, call):
    for name in ("gone", "reader"):
        source = node.home.parent / f"{name}.py"
        source.write_text("def answer(task):\n    raise ValueError('out of ink')\n")
        node.must("agents", "add", str(source), "--name", name, "--cap", "journal:notes")
    call(schedules.add, "gone", "Water the plants", at="in 20m")
    node.must("agents", "remove", "gone", "--yes")
    call(journals.append, "notes", "milk")
    call(schedules.add, "reader", on_journal="notes", entries=True)
    visit(page, "/schedules")
    gone = page.locator(".item", has_text="gone")
    expect(gone).to_contain_text("its agent was removed")
    expect(gone.locator("time")).to_have_count(0)
    reader = page.locator(".item", has_text="reader")
    expect(reader).to_contain_text("Stopped")
    expect(reader).to_contain_text(" schedule run")


def test_live_update_guards_only_the_forms_that_are_new_or_moved(page):
    """The page's clock is stopped, and its polls are answered with the lists below."""

    def listed(*names):
        forms = "".join(f'<form action="/{name}"><button>{name}</button></form>' for name in names)
        return f'<main><div data-fragment="list">{forms}</div></main>'

    bodies = []
    headers = {"X-Akshi-Page": "1"}
    page.route("**/", lambda route: route.fulfill(body=bodies[-1], headers=headers))
    page.evaluate("""() => {
      [window.clock, window.sent, performance.now] = [1e6, [], () => clock];
      addEventListener("submit", (event) => {
        event.preventDefault();
        sent.push(event.submitter.textContent);
      });
    }""")
    for names in (("stays", "moves"), ("stays", "new", "moves")):
        bodies.append(listed(*names))
        page.evaluate("clock += 1000, refresh()")
    for name in names:
        page.get_by_role("button", name=name).click()
    assert page.evaluate("sent") == ["stays"]
