"""One answer approves the calls of one step, in the terminal, an editor and the dashboard."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from akshi_mesh.features.approvals import operations as approvals
from tests.akshi_mesh.assistant.chat.editor import editing
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.akshi_mesh.gateways.dashboard.browser import (
    chromium,  # noqa: F401 - a fixture
    find_problems,
    home_of,
    page,  # noqa: F401 - a fixture
    wait_idle,
)
from tests.akshi_mesh.gateways.dashboard.chat_page import say
from tests.promises import world
from tests.stories.week.website import website

pytestmark = pytest.mark.slow

# ruff: noqa: F811 - fixtures of another file

READER = """
from concurrent.futures import ThreadPoolExecutor

import akshi

def answer(task):
    with ThreadPoolExecutor() as pool:
        pages = list(pool.map(lambda word: akshi.http.fetch(f"URL/{word}"), task.text.split()))
    return f"read {len(pages)} pages"
"""
CONFIG = """
[[agents]]
name = "reader"
source = "reader.py"
capabilities = { http_fetch = true }
approval = { http_fetch = true }
endpoints = { allowed = ["private URL"] }
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory, website() as web:
        node = world.node(directory, "ann", CONFIG.replace("URL", web.url))
        (node.home / "reader.py").write_text(READER.replace("URL", web.url))
        with world.running(node):
            yield node


def test_editor_shows_every_call_and_approves_each_by_its_own_hash(node):
    async def talk():
        async with editing(node, "self/reader") as editor:
            editor.choices.put_nowait("all")
            assert await editor.say("figs nuts") == "read 2 pages"
            request, _ = editor.requests.get_nowait()
            return request.content[0].content.text

    with ThreadPoolExecutor() as pool:  # Playwright may have an event loop in this thread
        text = pool.submit(asyncio.run, talk()).result()
    assert ("/figs" in text, "/nuts" in text) == (True, True)
    requests = node.process.client.call(approvals.list_, state="all")
    assert {info["state"] for info in requests} == {"used"}
    assert len({info["hash"] for info in requests}) == len(requests) > 1


def test_terminal_offers_one_answer_and_yes_still_answers_one_call(node):
    with Terminal("chat", "self/reader", "--home", str(node.home)) as screen:
        screen.say("figs nuts oats")
        screen.see("/oats")
        screen.say("y", at="[e]verything above (3 requests)")
        screen.say("e", at="[e]verything above (2 requests)")
        screen.see("read 3 pages")


def test_dashboard_shows_one_request_with_one_button(page, node):
    page.goto(f"{home_of(page)}/chat/self/reader")
    say(page, "figs nuts")
    expect(page.locator(".request", has_text="/figs")).to_contain_text("/nuts")
    assert list(find_problems(page)) == []
    wait_idle(page)
    page.get_by_role("button", name="Allow all 2").click()
    expect(page.get_by_text("read 2 pages")).to_be_visible()
