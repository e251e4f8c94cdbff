"""The chat of the dashboard in Chromium, with an agent on another node."""

import time

import pytest
from playwright.sync_api import expect

from akshi_mesh.features.approvals import operations as approvals
from sandbox.rules.approvals import PAUSE_MS
from tests.akshi_mesh.assistant.chat.world import two_nodes
from tests.akshi_mesh.gateways.dashboard.browser import (
    PHONE,
    SCRIPT,
    chromium,  # noqa: F401 - a fixture
    find_problems,
    home_of,
    log_in,
    page,  # noqa: F401 - a fixture
    wait_idle,
)
from tests.akshi_mesh.gateways.dashboard.chat_page import say
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("extended")

# ruff: noqa: F811 - fixtures of another file


@pytest.fixture(scope="module")
def node():
    with two_nodes() as (ann, _):
        yield ann


def last_answer(page):
    return page.locator(".message:not(.own, [aria-busy]) .prose").last


def press(page, name):
    wait_idle(page)
    page.get_by_role("button", name=name).click()


def test_chat_handles_questions_approvals_and_files(page, node):
    page.get_by_role("link", name="Chat", exact=True).click()
    page.get_by_role("region", name="On bob").get_by_role("link", name="clerk").click()
    say(page, "weather")
    expect(last_answer(page)).to_have_text("Which city?")
    say(page, "*Bergen*")
    expect(last_answer(page).locator("em")).to_have_text("Bergen")
    say(page, f"{SCRIPT} ![a](https://example.org/a.png) [b](javascript:alert(1))")
    expect(last_answer(page)).to_contain_text("<script>")

    data = bytes(range(256)) * 7_000  # two upload chunks
    page.locator("#files").set_input_files({"name": "å.bin", "mimeType": "a/b", "buffer": data})
    say(page, "pack")
    with page.expect_download() as saving:
        page.locator(".message:not(.own) a[download]").click()
    assert (saving.value.suggested_filename, saving.value.path().read_bytes()) == (
        "__x",
        data[::-1],
    )

    say(page, "note milk")
    expect(page.locator("[aria-busy] strong")).to_have_text("Saving")
    expect(page.locator(".request")).to_contain_text("milk")
    page.get_by_label("Message").fill("half a thought")
    assert list(find_problems(page)) == []
    press(page, "Allow once")
    expect(last_answer(page)).to_have_text("saved")
    expect(page.get_by_label("Message")).to_have_value("half a thought")

    page.get_by_role("link", name="New conversation").click()
    say(page, "count")
    expect(last_answer(page)).to_have_text("0 before")
    page.get_by_role("navigation", name="Conversations").get_by_role("link", name="weather").click()
    say(page, "count")
    expect(last_answer(page)).to_have_text("10 before")


def test_a_turn_is_denied_stopped_or_fails_on_a_phone(page, node):
    page.set_viewport_size(PHONE)
    page.goto(f"{home_of(page)}/chat/self/clerk")
    say(page, "note " + "gin " * 2_000)
    expect(page.locator(".request")).to_contain_text("too long to show here")
    expect(page.get_by_role("button", name="Allow once")).to_have_count(0)
    press(page, "Stop")
    expect(page.locator("li.note")).to_contain_text("Cancel")
    wait_until(lambda: not node.process.client.call(approvals.list_), "the end of its request")
    say(page, "note rum")
    press(page, "Deny")
    expect(last_answer(page)).to_contain_text("not saved")
    # Until then, the agent could not request approval in the next test either.
    time.sleep(PAUSE_MS / 1_000)
    say(page, "fail")
    expect(page.locator("li.note.bad")).to_contain_text("no ink")
    say(page, "size " + "ø" * 40_000)
    expect(last_answer(page)).to_have_text("40005 characters")


def test_a_conversation_is_repeated_renamed_found_and_deleted(page, node):
    page.set_viewport_size(PHONE)
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.goto(f"{home_of(page)}/chat/self/clerk")
    say(page, "note tea")
    press(page, "Allow once")
    expect(last_answer(page)).to_have_text("saved")
    page.locator(".ran summary").click()
    expect(page.locator(".ran p")).to_contain_text("done, allowed by a person")
    press(page, "Copy")
    assert page.evaluate("navigator.clipboard.readText()") == "saved"
    say(page, "count")
    expect(last_answer(page)).to_have_text("2 before")
    press(page, "Ask again")
    expect(last_answer(page)).to_have_text("4 before")
    assert list(find_problems(page)) == []

    page.get_by_role("link", name="Rename or delete").click()
    page.get_by_role("textbox", name="Title").fill("<Süßes> & more")
    assert list(find_problems(page)) == []
    press(page, "Rename")
    page.goto(f"{home_of(page)}/chat")
    page.get_by_label("Search titles").fill("SÜSSES tea")
    press(page, "Search")
    assert list(find_problems(page)) == []
    page.get_by_role("link", name="<Süßes> & more").click()
    page.get_by_role("link", name="Rename or delete").click()
    # A live update between the deletion and the redirect would log a 404, so turn them off.
    wait_idle(page)
    page.evaluate('document.body.dataset.answer = ""')
    press(page, "Delete the conversation")
    expect(page.locator("#flash")).to_contain_text("Deleted the conversation")
    expect(page.get_by_role("link", name="Süßes")).to_have_count(0)


def test_a_running_turn_is_corrected_on_a_phone(page, node):
    page.set_viewport_size(PHONE)
    page.goto(f"{home_of(page)}/chat/self/clerk")
    say(page, "note coffee")
    expect(page.locator(".request")).to_contain_text("coffee")
    page.get_by_label("Message").fill("decaf")
    assert list(find_problems(page)) == []
    press(page, "Interrupt and send")
    expect(page.locator("li.note")).to_contain_text("Cancel")
    expect(page.locator(".request", has_text="decaf")).to_contain_text("coffee")
    press(page, "Allow once")
    expect(last_answer(page)).to_have_text("saved")


def test_chat_works_without_javascript(chromium, node):
    page = log_in(chromium, node, java_script_enabled=False)
    page.goto(f"{home_of(page)}/chat/bob/clerk")
    page.get_by_label("Message").fill("two\nlines")
    page.get_by_role("button", name="Send").click()
    expect(page.locator(".own")).to_contain_text("two")
    wait_until(lambda: page.reload() and "got two<br" in page.content(), "the answer")
    page.context.close()


def test_upload_needs_csrf_token_and_message_is_kept_on_error(chromium, node):
    page = log_in(chromium, node)
    page.goto(f"{home_of(page)}/chat/self/clerk")
    page.evaluate("document.querySelector('[name=csrf]:is(#turn *)').value = 'old'")
    page.locator("#files").set_input_files({"name": "a", "mimeType": "a/b", "buffer": b"a"})
    page.get_by_label("Message").fill("hello")
    with page.expect_response("**/chat/upload?*") as answered:
        page.get_by_role("button", name="Send").click()
    assert answered.value.status == 403
    expect(page.get_by_role("alert")).to_contain_text("form has expired")
    expect(page.get_by_label("Message")).to_have_value("hello")
    page.context.close()
