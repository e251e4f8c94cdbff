"""An owner's day in the dashboard, in a real browser at a phone's width.

With AKSHI_PICTURES=docs/images, these tests take the manual's screenshots. Any other directory gets
a screenshot of every step.
"""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from akshi_mesh.features.schedule import operations as schedule
from tests.akshi_mesh.features.devices.world import add_device
from tests.akshi_mesh.gateways.dashboard.browser import (  # noqa: F401 - fixtures
    PHONE,
    SCRIPT,
    chromium,
    find_problems,
    home_of,
    page,
    wait_idle,
)
from tests.obedient_model import call, obedient_model
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

# ruff: noqa: F811 - fixtures of another file

LIST = "- [ ] eggs\n"


@pytest.fixture(scope="module")
def group():
    with world.directory() as directory, obedient_model() as model:
        (notes := directory / "notes").mkdir()
        (notes / "Shopping.md").write_text(LIST)
        server = world.node(directory, "server", model.route)
        laptop = world.node(directory, "laptop")
        server.must("agents", "add", "assistant")
        server.must("agents", "allow", "assistant", f"filesystem:{notes}", "--write")
        server.must("agents", "labels", "assistant", "--ask-less")
        server.must("memory", "on", "assistant")
        with world.running(server, laptop):
            add_device(server, laptop)
            yield SimpleNamespace(server=server, laptop=laptop, note=notes / "Shopping.md")


@pytest.fixture
def node(group):
    return group.server


@pytest.fixture
def phone(page):
    page.set_viewport_size(PHONE)
    return page


def look(phone, name):
    assert list(find_problems(phone)) == [], name
    phone.set_viewport_size(PHONE)
    phone.emulate_media(color_scheme="light")
    if folder := os.environ.get("AKSHI_PICTURES"):
        file = Path(folder) / f"dashboard-{name}.png"
        if file.exists() or file.parent.name != "images":
            phone.screenshot(path=file)


def send_from_home(phone, text):
    phone.goto(home_of(phone))
    expect(phone.get_by_label("Message")).to_be_in_viewport()
    phone.get_by_label("Message").fill(text)
    phone.get_by_role("button", name="Send").click()
    expect(phone.get_by_role("button", name="Ask again")).to_be_visible()
    wait_idle(phone)


def test_message_from_home_writes_a_note_that_can_be_undone(phone, group):
    send_from_home(phone, call("append_note", path="Shopping", text="milk"))
    assert "milk" in group.note.read_text()
    look(phone, "note")
    phone.get_by_role("button", name="Undo").click()
    expect(phone.locator("#command-reply")).to_contain_text("Undone")
    assert group.note.read_text() == LIST


def test_due_reminder_appears_in_another_chat_and_on_home_until_it_is_read(phone, node):
    send_from_home(phone, call("set_reminder", text="Pay the rent", when="in 20 days"))
    send_from_home(phone, "Good morning")
    expect(phone.locator(".ran")).to_have_count(0)
    node.must("schedule", "add", "assistant", "Call the dentist", "--remind", "--at", "in 1s")
    expect(phone.get_by_role("region", name="Reminder").get_by_text("dentist")).to_be_in_viewport()
    look(phone, "due")
    phone.goto(home_of(phone))
    for text in ("Call the dentist", "Pay the rent"):
        expect(phone.get_by_text(text)).to_have_count(1)
        expect(phone.get_by_text(text)).to_be_in_viewport()
    look(phone, "home")
    phone.get_by_role("button", name="Mark as read").click()
    expect(phone.get_by_role("heading", name="Nothing is waiting")).to_be_visible()


def test_removing_a_reminder_asks_first(phone, node):
    def names():
        return [item.name for item in node.process.client.call(schedule.list_)]

    node.must("schedule", "add", "assistant", SCRIPT, "--remind", "--at", "in 9h", "--name", "x")
    phone.goto(f"{home_of(phone)}/schedules")
    question = phone.locator(".confirm", has_text="assistant/x")
    question.locator("summary").click()
    look(phone, "question")
    question.get_by_text("Cancel").click()
    expect(question.get_by_role("button")).to_have_count(0)
    assert "x" in names()
    question.locator("summary").click()
    question.get_by_role("button").click()
    expect(phone.get_by_text("Removed assistant/x")).to_be_visible()
    assert "x" not in names()


def test_devices_page_shows_that_a_device_is_up_to_date(phone, group):
    group.server.must("journal", "share", "diary", "--with", "laptop")
    group.laptop.must("journal", "share", "diary", "--with", "server")
    group.server.must("journal", "append", "diary", "It snows.")
    phone.get_by_role("button", name="Menu").click()
    expect(phone.locator(".where b")).to_have_text("server")
    phone.get_by_role("link", name="Devices", exact=True).click()
    laptop = phone.get_by_role("listitem").filter(has=phone.get_by_role("link", name="laptop"))
    expect(laptop.get_by_text("up to date")).to_be_in_viewport()
    look(phone, "devices")
