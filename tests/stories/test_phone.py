"""The owner's phone, simulated by Chromium, reaches the node through Caddy and is
notified by ntfy.
"""

import json

import pytest
from playwright.sync_api import expect

from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.gateways.dashboard.browser import (
    chromium,  # noqa: F401 - a fixture
    confirm,
)
from tests.promises import world
from tests.stories.phone import (
    HOST,
    TOPIC,
    caddy,
    messages,
    new_phone,  # noqa: F401
    ntfy,
    ports,  # noqa: F401
    sees,
    tap_link,
)

# ruff: noqa: F811 - test parameters shadow the imported fixtures

pytestmark = pytest.mark.slow

SCRIBE = world.agent("scribe", "scribe", capabilities=["journal"])


def test_approval_request_is_granted_on_phone(ports, new_phone, tmp_path):
    pages, proxy, push = ports
    config = f"[dashboard]\nport = {pages}\n{SCRIBE}[agents.approval]\njournal = true\n"
    with (
        world.directory() as directory,
        caddy(tmp_path, proxy, f"127.0.0.1:{pages}"),
        ntfy(tmp_path, push),
        world.running(node := world.node(directory, "n", config)),
    ):
        phone, url = new_phone(), f"https://{HOST}:{proxy}"
        phone.goto(node.must("dashboard", "pair", "--url", url, "--limited").out.strip())
        sees(phone, "Earlier conversations")
        manifest = phone.context.new_cdp_session(phone).send("Page.getAppManifest")
        assert (manifest["errors"], json.loads(manifest["data"])["start_url"]) == ([], "/")
        node.must("notify", "set", "--ntfy", f"http://127.0.0.1:{push}/{TOPIC}", "--name", "server")
        assert [message["title"] for message in messages(push)] == ["Test"]

        node.process.stop()
        expect(phone.locator("#offline")).to_be_visible()
        node.start()
        task = node.process.client.call(tasks.send, "self/scribe", "buy milk")
        world.wait_until(lambda: len(messages(push)) == 2, "notification")
        told, site = messages(push)[1], f"http://127.0.0.1:{push}/v1/health"
        assert told["message"].startswith("server: scribe wants to ")

        stranger = new_phone()
        tap_link(stranger, told["click"], site)
        sees(stranger, "This dashboard is locked")
        tap_link(phone, told["click"], site)
        sees(phone, "buy milk")
        phone.get_by_role("button", name="Allow once").tap()
        sees(phone, "Allowed once.")
        ended = node.process.client.call(tasks.wait, task["id"], wait_s=world.WAIT_S)
        assert ended["state"] == "TASK_STATE_COMPLETED"

        stranger.goto(node.must("dashboard", "pair", "tablet").out.strip())
        stranger.get_by_role("button", name="Menu").tap()
        stranger.get_by_role("link", name="Browsers").tap()
        sees(stranger, "Chat and approvals")
        confirm(stranger, "Remove phone")
        sees(stranger, "Removed phone")
        sees(phone, "This dashboard is locked")
        assert "notify set --ntfy URL" in node.must("dashboard", "remove", "tablet").err
        # The open page may reload itself at any moment, which would abort a navigation.
        assert stranger.context.new_page().goto(url).status == 403


def test_proxy_reaches_dashboard_through_unix_socket(ports, new_phone, tmp_path):
    url = f"https://{HOST}:{ports[1]}"
    with world.directory() as directory, caddy(tmp_path, ports[1], f"unix/{directory}/pages"):
        config = f'[dashboard]\npublic_url = "{url}"\nsocket = "{directory}/pages"\n'
        with world.running(node := world.node(directory, "n", config)):
            (phone := new_phone()).goto(node.must("dashboard", "pair").out.strip())
            expect(phone.get_by_role("button", name="Menu")).to_be_visible()
