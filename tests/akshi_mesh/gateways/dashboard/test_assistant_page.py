"""The assistant's switches, facts and tool steps, in a real browser."""

import pytest
from playwright.sync_api import expect

from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.node import operations as node_operations
from tests.akshi_mesh.gateways.dashboard.browser import (  # noqa: F401 - fixtures
    SCRIPT,
    chromium,
    confirm,
    find_problems,
    home_of,
    page,
)
from tests.obedient_model import call, obedient_model
from tests.promises import world
from tests.testnet.pair import reserved_port

pytestmark = pytest.mark.slow("extended")

# ruff: noqa: F811 - fixtures of another file

CODER = '''"""Changes your code."""
import akshi

def answer(task):
    return [{"text": "changed"}, akshi.files.part(b"+new", "changes.patch", "text/x-diff")]
'''


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory, obedient_model() as model, reserved_port() as reserved:
        port = reserved.getsockname()[1]
        (directory / "coder.py").write_text(CODER)
        config = model.route + world.agent("coder", directory / "coder.py", settings="labels = {}")
        node = world.node(directory, "ann", f"{config}[dashboard]\nport = {port}\n")
        node.must("agents", "add", "assistant", "--labels")
        with world.running(node):
            yield node


def assistant_of(node):
    status = node.process.client.call(node_operations.status)
    return next(agent for agent in status["agents"] if agent["name"] == "assistant")


def press(page, button, flash):
    page.get_by_role("button", name=button).click()
    expect(page.get_by_text(flash)).to_be_visible()


def test_switches_change_the_web_folders_and_memory(page, node, tmp_path):
    def web():
        return node.process.client.call(agents.web, "assistant")

    page.goto(f"{home_of(page)}/agents/assistant")
    page.get_by_label("Search service").fill("http://localhost:8888")
    press(page, "Turn on the web", "may read the web, and research")
    assert web().search == "http://localhost:8888/search"
    page.get_by_label("Folder on this node").fill(str(tmp_path))
    press(page, "Add the folder", f"may read {tmp_path}")
    for button, flash, writable in (
        ("Make writable", "and write notes there", [str(tmp_path)]),
        ("Make read-only", "may no longer write", []),
        ("Make writable", "and write notes there", [str(tmp_path)]),
    ):
        press(page, button, flash)
        assert assistant_of(node)["writable"] == writable
    page.get_by_label("Time zone").fill("Asia/Tokyo")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.get_by_text("times in Asia/Tokyo")).to_be_visible()
    assert assistant_of(node)["timezone"] == "Asia/Tokyo"
    press(page, "Turn on memory", "Memory is on")
    press(page, "Share between my devices", "share one memory")
    expect(page.get_by_role("button", name="Separate by device")).to_be_visible()
    node.ask("self/assistant", call("remember", fact=SCRIPT))
    assert page.evaluate("document.documentElement.scrollHeight") < 1_800
    page.get_by_text("Activity, permissions").click()
    assert list(find_problems(page)) == []
    page.screenshot(path=tmp_path / "assistant.png", full_page=True)  # for manual inspection

    page.get_by_role("link", name="Facts", exact=True).click()
    expect(page.get_by_role("region", name="Remembered facts")).to_contain_text(SCRIPT)
    assert list(find_problems(page)) == []
    for kind in ("private", "ordinary"):
        press(page, f"Make {kind}", f"The fact is now {kind}")
        (fact,) = node.must("memory", "list", "--json").objects
        assert fact["is_private"] == (kind == "private")
    confirm(page, "Delete fact")
    expect(page.get_by_text("Deleted the fact")).to_be_visible()
    assert node.must("memory", "list", "--json").objects == []
    page.goto(f"{home_of(page)}/agents/assistant")
    confirm(page, f"Remove {tmp_path}")
    expect(page.get_by_text("may no longer")).to_be_visible()
    assert "filesystem" not in node.process.client.call(agents.caps, "assistant").capabilities
    confirm(page, "Turn off the web")
    expect(page.get_by_text("may no longer use the web")).to_be_visible()
    assert not web().enabled


def test_chat_shows_an_allowed_agents_call_once_with_the_checkout_command(page, tmp_path):
    page.goto(f"{home_of(page)}/agents/assistant")
    press(page, "Let it ask self/coder", "may ask self/coder")
    expect(page.get_by_role("region", name="Agents that it may ask")).to_contain_text(
        "Changes your"
    )
    page.goto(f"{home_of(page)}/chat/self/assistant")
    page.get_by_label("Message").fill(call("ask_agent", agent="self/coder", message="Fix it"))
    page.get_by_role("button", name="Send", exact=True).click()
    expect(page.get_by_role("log")).to_contain_text("task checkout self/coder --conversation assis")
    expect(page.locator(".ran")).to_have_text(["asked self/coder"])
    assert list(find_problems(page)) == []
    page.screenshot(path=tmp_path / "chat.png", full_page=True)  # for manual inspection


@pytest.fixture
def memory(node):
    node.must("memory", "on", "assistant")
    yield
    node.must("memory", "clear", "assistant")
    node.must("memory", "off", "assistant")


@pytest.mark.usefixtures("memory")
def test_chat_offers_both_kinds_of_fact_and_shows_the_stored_one_once(page, node, tmp_path):
    (tmp_path / "lease.txt").write_text("The rent is 940.")
    for label, kind in (("Remember", "not private"), ("Remember privately", "private")):
        name = kind.replace(" ", "-")
        options = ("--file", str(tmp_path / "lease.txt"), "--conversation", name, "--no-wait")
        node.must("task", "send", "self/assistant", call("remember", fact=name), *options)
        page.goto(f"{home_of(page)}/chat/self/assistant?c={name}")
        page.get_by_role("button", name=label, exact=True).click()
        expect(page.get_by_role("log")).to_contain_text("Remembered.")
        expect(page.get_by_text(f"Fact stored ({kind})")).to_have_count(1)
        expect(page.locator(".ran")).to_have_count(0)
    page.screenshot(path=tmp_path / "chat.png", full_page=True)  # for manual inspection


def test_home_and_schedules_show_what_the_assistant_has_set(page, node):
    node.ask("self/assistant", call("set_reminder", text="Give notice", when="in 200 days"))
    options = ("--cron", "0 7 1 1 *", "--conversation", "news", "--name", "news")
    node.must("schedule", "add", "coder", "Brief me", *options)
    node.must("schedule", "run", "coder/news")
    page.reload()
    expect(page.get_by_role("region", name="Upcoming reminders")).to_contain_text("Give notice")
    expect(page.get_by_text("Give notice")).to_have_count(1)
    assert list(find_problems(page)) == []
    page.get_by_role("link", name="All schedules").click()
    expect(page.get_by_role("link", name="See its last task")).to_be_visible()
    assert list(find_problems(page)) == []
