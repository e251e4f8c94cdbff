"""Take the guide's screenshot on three real nodes: python -m tests.stories.chat_picture"""

from pathlib import Path

from playwright.sync_api import expect, sync_playwright

from tests.akshi_mesh.gateways.dashboard.browser import CHROMIUM, home_of, log_in
from tests.obedient_model import obedient_model
from tests.promises import world
from tests.sandbox.builtin.pdf_files import write_pdf
from tests.stories.lease_question import CLAUSE, QUESTION, reply
from tests.stories.three_devices import ASSISTANT, three_devices
from tests.stories.week.website import website

PICTURE = Path(__file__).parents[2] / "docs" / "images" / "assistant-chat.png"
FOUND = "Your lease says **seven months** (lease.pdf, page 1). I will check whether that is legal."


def reply_with_finding(messages):
    answer = reply(messages)
    return {**answer, "content": FOUND} if QUESTION in str(answer.get("tool_calls")) else answer


def take_picture(laptop):
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--disable-gpu"])
        page = log_in(browser, laptop, device_scale_factor=1.25)
        page.set_viewport_size({"width": 1100, "height": 760})
        page.goto(f"{home_of(page)}/chat/{ASSISTANT}")
        page.get_by_label("Message").fill("What notice period does my lease have? Is that legal?")
        page.keyboard.press("Enter")
        request = page.get_by_role("button", name="Search the web")
        expect(request).to_be_visible(timeout=world.WAIT_S * 1_000)
        page.reload()
        page.screenshot(path=PICTURE, full_page=True)


def main():
    with world.directory() as directory, website() as web, obedient_model() as model:
        model.reply_to = reply_with_finding
        (papers := directory / "papers").mkdir()
        write_pdf(papers / "lease.pdf", CLAUSE)
        with three_devices(directory, server=model.route, desktop=model.route) as devices:
            folder = f"filesystem:{papers}"
            devices.desktop.must("agents", "add", "documents", "--labels", "--cap", folder)
            devices.server.must("agents", "web", "assistant", "--search", web.url)
            devices.server.must("agents", "allow", "assistant", "a2a:desktop/documents")
            take_picture(devices.laptop)


if __name__ == "__main__":
    main()
