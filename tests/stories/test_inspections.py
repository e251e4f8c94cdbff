"""Two offline laptops edit one order of the inspections example, in a real browser.

To renew the image, set AKSHI_PICTURE=$PWD/docs/images/inspections.png and pass `-k offline`.
"""

import os
import shutil
import socket

import pytest
from playwright.sync_api import expect

from tests.akshi_mesh.gateways.dashboard.accessibility import violations
from tests.akshi_mesh.gateways.dashboard.browser import SCRIPT, chromium  # noqa: F401 - a fixture
from tests.howto.page import Page, Step
from tests.howto.workbench import ROOT, workbench_for
from tests.promises import world

pytestmark = pytest.mark.slow("night")

EXAMPLE = ROOT / "examples/inspections"
README = Page.read(EXAMPLE / "README.md")
ANA_NOTES = "Two cracked tiles near the vent.\nRepair before winter."
BEN_NOTES = "The gutter is blocked on the north side."


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(port))) == 0


@pytest.fixture(scope="module")
def site(chromium):  # noqa: F811
    """Follow the README. Yield its workbench and directory, and the pages of the three machines."""
    with (
        pytest.MonkeyPatch.context() as monkeypatch,
        workbench_for(README, monkeypatch) as (bench, directory, ports),
        chromium.new_context(viewport={"width": 1280, "height": 720}) as browser,
    ):
        shutil.copytree(EXAMPLE, directory, dirs_exist_ok=True)
        for step in README.steps:
            bench.do(step)
        browser.set_default_timeout(world.WAIT_S * 1_000)
        served = [ports[port] for port in ("8000", "8001", "8002")]
        world.wait_until(lambda: all(map(is_listening, served)), "applications")
        for port in served:
            browser.new_page().goto(f"http://127.0.0.1:{port}")
        yield bench, directory, browser.pages


def press(page, role, name):
    with page.expect_navigation():
        page.get_by_role(role, name=name).click()


def save(page, **fields):
    for name, text in fields.items():
        page.locator(f"#edit [name={name}]").fill(text)
    press(page, "button", "Save")


def test_application_is_short():
    assert len((EXAMPLE / "app.py").read_text().splitlines()) <= 80


def test_offline_edits_merge_and_one_click_resolves_their_conflict(site):
    bench, directory, pages = site
    _, ana, ben = pages
    for page in pages:
        press(page, "link", "Harbor Bakery")

    bench.do(Step("akshi-node stop --home office", ("…",)))
    save(ana, hours="3")  # as stored, but with CRLF in the notes
    expect(ana.locator("[aria-current]")).to_contain_text("at the office")
    save(ana, hours="4.5", notes=ANA_NOTES)
    ben.get_by_label("Status").select_option("done")
    save(ben, due="", notes=BEN_NOTES)
    for page in (ana, ben):
        expect(page.locator("[aria-current]")).to_contain_text("not sent yet")

    bench.do(Step("akshi-node run --detach --home office", ("…",)))
    for page in pages:  # without a reload
        cells = page.locator("[aria-current] td:nth-child(-n+4)")
        expect(cells).to_have_text(["Harbor Bakery conflict", "no date", "4.5", "done"])
        expect(page.locator("#conflicts button")).to_contain_text([BEN_NOTES, ANA_NOTES])
        expect(page.locator(".waiting")).to_have_count(0)
    assert not violations(ana)
    if picture := os.environ.get("AKSHI_PICTURE"):
        ana.screenshot(path=picture)

    press(ben, "button", "Two cracked tiles")
    for page in pages:
        expect(page.locator(".conflict")).to_have_count(0)
        expect(page.locator("textarea")).to_have_value(ANA_NOTES)
    history = world.typed(directory / "office", "records", "history", "orders", "17", "--json")
    written = sorted(sorted(patch["values"]) for patch in history.objects[1:])
    assert written == [["due", "notes", "status"], ["hours", "notes"], ["notes"]]


def test_new_order_appears_escaped_and_a_stale_form_is_refused(site):
    _, _, (office, ana, _) = site
    press(ana, "link", "New order")
    save(ana, customer=SCRIPT, notes=f"\n</textarea>{SCRIPT}")
    press(office, "link", SCRIPT)
    expect(office.locator("textarea")).to_have_value(f"\n</textarea>{SCRIPT}")
    assert office.title() == "Inspections"

    office.get_by_label("Hours").fill("7")
    save(ana, hours="8.5")
    expect(office.locator("[aria-current]")).to_contain_text("8.5")
    save(office)
    expect(office.get_by_role("alert")).to_contain_text("hours")
    press(office, "link", "current orders")


def test_photo_reaches_the_office_and_survives_an_edit(site):
    _, _, (office, ana, _) = site
    press(ana, "link", "New order")
    save(ana, customer="Photo Studio")
    ana.get_by_label("Photo").set_input_files(ROOT / "docs/images/inspections.png")
    press(ana, "button", "Attach")
    save(ana, hours="2")
    press(office, "link", "Photo Studio")
    press(office, "link", "inspections.png")
    expect(office.locator("img")).to_have_js_property("naturalWidth", 1280)
    office.go_back()
