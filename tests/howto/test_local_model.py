"""docs/howto/models.md works with a real local language model."""

import os
import threading
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

from akshi_mesh.client import connect
from akshi_mesh.features.dashboard import operations as dashboard
from tests.akshi_mesh.gateways.dashboard.browser import CHROMIUM, PATIENT
from tests.akshi_mesh.gateways.dashboard.chat_page import say
from tests.howto import models_guide
from tests.howto.page import Page
from tests.howto.workbench import ROOT

pytestmark = pytest.mark.slow

PAGE = Page.read(ROOT / "docs" / "howto" / "models.md")
PAGE_OF_CHAT = ROOT / "docs" / "howto" / "assistant.md"
MODEL_MS = 240_000  # for one answer on a busy machine


def test_real_model_calls_tools_and_returns_structured_data(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if CHROMIUM is None:
        assert not os.environ.get("AKSHI_TOOLCHAINS"), "no browser: make browser"
        pytest.skip("no browser: make browser")
    with models_guide.followed(PAGE, monkeypatch) as (home, may_end):
        chat_in_a_browser(home, may_end)


def chat_in_a_browser(home: Path, may_end: threading.Event) -> None:
    """The agent of docs/howto/assistant.md streams its answer and remembers the conversation."""
    Path("helper.py").write_text(Page.read(PAGE_OF_CHAT).files["helper.py"])
    assert os.system("akshi-node agents add helper.py --cap inference < /dev/null") == 0
    with connect(home=home) as node, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--disable-gpu"])
        page = browser.new_page()
        page.set_default_timeout(MODEL_MS)
        expect.set_options(timeout=MODEL_MS)
        page.add_init_script(PATIENT)
        page.goto(node.call(dashboard.open_).url)
        page.get_by_role("link", name="Chat", exact=True).click()
        page.get_by_role("link", name="helper").click()
        answers = page.locator(".message:not(.own, [aria-busy]) .prose")
        may_end.clear()
        say(page, "My name is Ingrid. Name three fruits.")
        page.wait_for_selector("[aria-busy] .prose > *")
        may_end.set()
        expect(answers).to_have_count(1)
        say(page, "What is my name?")
        expect(answers.nth(1)).to_contain_text("Ingrid")
        browser.close()
