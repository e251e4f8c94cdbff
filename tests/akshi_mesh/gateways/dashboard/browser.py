"""Fixtures and helpers that drive the dashboard in Chromium."""

import os
import shutil
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Locator, Page, expect, sync_playwright

from akshi_mesh.features.dashboard import operations as dashboard
from tests.akshi_mesh.gateways.dashboard.accessibility import violations
from tests.promises import world
from tests.promises.world import Node, wait_until

SET_STICKY_POSITION = """position => {
  for (const bar of document.querySelectorAll(".top, .composer")) bar.style.position = position;
}"""
# Both use the same engine, but the first draws no window.
CHROMIUM = shutil.which("chromium-headless-shell") or shutil.which("chromium")
DESK, PHONE = {"width": 1280, "height": 800}, {"width": 360, "height": 740}
# The other rules do not depend on colors or sizes, so they only need one pass.
LOOKS = {"runOnly": ["color-contrast", "target-size"]}
SCRIPT = """"><img src=x onerror="document.title='owned'"><script>document.title='owned'</script>"""
SPEND = '[agents.spend]\ndaily = "5.00EUR"\nallowed_rails = ["ledger"]\n'
# A page ignores clicks just after its forms change. This script skips that delay.
PATIENT = """addEventListener("click", () => {
  if (typeof movedAt === "number") movedAt = -GUARD_MS;
}, true)"""
# Jinja removes the line break after a block tag, which can leave no space between two links.
JOINED_LINKS = """() => [...document.querySelectorAll("main a")]
  .filter(link => link.nextSibling?.nodeName === "A" && getComputedStyle(link).display === "inline")
  .map(link => link.textContent)"""


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    """Return the browser that these tests share."""
    if CHROMIUM is None:
        assert not os.environ.get("AKSHI_TOOLCHAINS"), "no chromium: make browser"
        pytest.skip("no chromium: make browser")
    expect.set_options(timeout=world.WAIT_S * 1_000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--disable-gpu"])
        yield browser
        browser.close()


def log_in(browser: Browser, node: Node, **settings: object) -> Page:
    """Return a page in a new browser profile that has logged in with a link."""
    page = browser.new_context(viewport=DESK, **settings).new_page()
    page.set_default_timeout(world.WAIT_S * 1_000)
    page.add_init_script(PATIENT)
    page.goto(node.process.client.call(dashboard.open_).url)
    page.wait_for_url("**/")
    return page


def home_of(page: Page) -> str:
    return f"http://{urlsplit(page.url).netloc}"


@pytest.fixture
def page(chromium: Browser, node: Node) -> Iterator[Page]:
    """Return a logged-in page, and assert that its console stays empty."""
    page, said = log_in(chromium, node), list[str]()
    page.on("console", lambda message: said.append(message.text))
    page.on("pageerror", lambda error: said.append(str(error)))
    page.reload()
    yield page
    page.context.close()
    assert said == []


def wait_idle(page: Page) -> None:
    """Wait until the page's scripts have run, and the chat has sent its last form."""
    page.wait_for_load_state()
    wait_until(lambda: page.evaluate("typeof isSending !== 'boolean' || !isSending"), "idle chat")


def confirm(page: Page, name: str, within: Locator | None = None) -> None:
    """Press a destructive button, and answer its question."""
    wait_idle(page)
    question = (within or page).locator(".confirm:visible", has_text=name).first
    question.locator("summary").click()
    question.get_by_role("button").click()


def find_problems(page: Page) -> Iterator[str]:
    wait_idle(page)
    page.evaluate("taken = Infinity")  # stops live updates from changing the page while axe runs
    for size, scheme, rules in ((DESK, "light", {}), (PHONE, "dark", LOOKS)):
        page.set_viewport_size(size)
        page.emulate_media(color_scheme=scheme)
        # At some scroll positions, the sticky header or message box covers part of a target.
        page.evaluate(SET_STICKY_POSITION, "static")
        report = violations(page, **rules)
        page.evaluate(SET_STICKY_POSITION, "")
        if report:
            yield f"{scheme}: {report}"
        if (wide := page.evaluate("document.documentElement.scrollWidth")) > size["width"]:
            yield f"{wide} pixels wide in a window of {size['width']}"
    if page.locator("img, body script").count() or page.title() == "owned":
        yield "a text became HTML"
    if joined := page.evaluate(JOINED_LINKS):
        yield f"links run together: {joined}"
    page.set_viewport_size(DESK)
    page.evaluate("taken = asked")
