"""The coding agents how-to: three turns with opencode, a server crash, and a phone."""

import json
import os
import signal
import subprocess
import threading
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.akshi_mesh.gateways.dashboard.browser import chromium  # noqa: F401 - a fixture
from tests.coding_job import HOOK, MESSAGES, SUMS, job
from tests.nodejs import needs_nodejs
from tests.promises.world import WAIT_S, wait_until
from tests.stories.phone import (
    HOST,
    TOPIC,
    caddy,
    messages,
    new_phone,  # noqa: F401 - a fixture
    ntfy,
    ports,  # noqa: F401 - a fixture
    sees,
    tap_link,
)

pytestmark = [pytest.mark.slow("extended", first=True), pytest.mark.timeout(1_800)]

# ruff: noqa: F811 - fixtures of another file

TURN_S = 5 * WAIT_S  # opencode takes long to start on a busy machine


def pair(server, phone, ports):
    """Pair the phone for chat only, and tell it of each task's end."""
    pages, proxy, push = ports
    with Path(server.env["AKSHI_HOME_DIR"], "runtime.toml").open("a") as file:
        file.write(f"\n[dashboard]\nport = {pages}\n[notify]\nlong_task_secs = 1\n")
    server.type(f"akshi-node notify set --ntfy http://127.0.0.1:{push}/{TOPIC} --name server")
    printed = server.type(f"akshi-node dashboard pair --url https://{HOST}:{proxy} --limited")
    phone.goto(printed.split()[0])
    sees(phone, "from laptop")


def second_turn_with_a_crash(work):
    """Kill the server when the agent has changed the line, and has not yet committed it."""
    has_edited, is_killed = threading.Event(), threading.Event()

    def hold(_turn, done):
        if done:
            has_edited.set()
            is_killed.wait(TURN_S)

    work.model.before_step = hold
    pid = json.loads(work.server.type("akshi-node status --json"))["pid"]
    task_id = work.type_through("task send").split()[0]
    assert has_edited.wait(TURN_S)
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not os.access(f"/proc/{pid}/exe", os.F_OK), "the end of the node")
    is_killed.set()
    work.server.type("akshi-node run --detach")  # as its service would
    return task_id


def arrived(work, turn, page):
    """Assert that the branch ends with the agent's commit from this turn."""
    assert f"return {SUMS[turn]}" in work.git("show", "coder/fix:calc.py")
    expect(page.get_by_role("log")).to_contain_text(work.git("rev-parse", "coder/fix"))
    argv = ["git", "cat-file", "commit", "coder/fix"]
    commit = subprocess.check_output(argv, cwd=work.laptop.shop)
    assert commit.partition(b"\n\n")[2] == MESSAGES[turn].encode()


@needs_nodejs
def test_opencode_job_continues_after_crash_and_from_phone(ports, new_phone, tmp_path):
    pages, proxy, push = ports
    with (
        job("opencode") as work,
        caddy(tmp_path, proxy, f"127.0.0.1:{pages}"),
        ntfy(tmp_path, push),
    ):
        shop, phone = work.laptop.shop, new_phone()
        work.git("config", "core.hooksPath", ".githooks")
        work.first_turn()
        work.type_through("git switch coder/fix")
        assert "passed" in work.laptop.type("./run_tests.sh")
        (shop / "calc.py").write_text('"""Sums."""\n' + (shop / "calc.py").read_text())
        assert "Describe calc" in work.type_through("task push")
        pair(work.server, phone, ports)
        task_id = second_turn_with_a_crash(work)

        def told():
            return [message for message in messages(push) if "Accept texts" in message["message"]]

        work.laptop.type(f"akshi-node task watch {task_id}")
        wait_until(told, "the notification")
        assert told()[0]["message"].startswith("server: coder has finished “Accept texts”")
        tap_link(phone, told()[0]["click"], f"http://127.0.0.1:{push}/v1/health")
        expect(phone.locator(".diff")).to_be_visible()
        phone.screenshot(path=tmp_path / "phone.png", full_page=True)  # for manual inspection
        expect(phone.locator(".prose strong").last).to_have_text("9 steps")  # the session continued
        tests = phone.locator(".step summary", has_text="./run_tests.sh")
        expect(tests.last).to_contain_text("exit code 0")
        expect(phone.locator(".step summary", has_text="resume")).to_have_count(1)
        expect(phone.locator(".diff ins", has_text=SUMS[1])).to_be_visible()
        sees(phone, "Started on laptop, as fix")

        checkout = work.lines[-1]
        assert f"read it first: {HOOK!r}" in work.laptop.type(checkout)
        arrived(work, 1, phone)
        phone.get_by_label("Message").fill("Keep fractions")
        phone.get_by_role("button", name="Send", exact=True).tap()
        third = phone.locator(".diff ins", has_text=SUMS[2])
        expect(third).to_be_visible(timeout=TURN_S * 1_000)
        work.type_through("task checkout")
        arrived(work, 2, phone)

        assert not work.lines
        authors = work.git("log", "--format=%an", "coder/fix").split()
        assert authors == ["coder", "coder", "Ann", "coder", "Ann"]
        assert not (shop / "ran").exists()
        work.git("switch", "-q", "coder/fix")
        assert (shop / "ran").exists(), "the hook is one that git runs"
        work.remove_agent()
