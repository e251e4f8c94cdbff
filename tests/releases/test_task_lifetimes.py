"""On real nodes with shifted clocks, a task waits for weeks, but only a day with release 0.12."""

import asyncio
import json
import os
import signal
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from testnet.clock import OFFSETS
from tests.releases.nodes import Node, python_of, wait_for
from tests.releases.record import dialling

pytestmark = pytest.mark.slow("releases_extended")

DAY_MS = 86_400_000
CONFIG = """
[clients]
port = 0
[[agents]]
name = "clerk"
source = "clerk.py"
capabilities.a2a = true
peers.allowed = ["back/clerk"]
"""
CLERK = """import akshi, time

def answer(task):
    if not task.text:
        time.sleep(20 * 86_400)
    if task.text == "delegate":
        try:
            akshi.a2a.request("back/clerk", {})
        except Exception as error:
            return f"the subtask ended: {error.code}"
    return f"{task.text} in {task.ask('Where?').text}"
"""


class ShiftedNode(Node):
    """A node whose clock follows the file `clock`, as in `testnet.clock`."""

    def __init__(self, home, python, clock):
        super().__init__(home, python)
        self._clock = clock
        self.command("init")
        self.did = self.command("whoami")
        (home / "clerk.py").write_text(CLERK)
        (home / "runtime.toml").write_text(CONFIG)

    def argv(self, *words):
        main = "from testnet.shifted_node import run_node; run_node()"
        return [self.python, "-I", "-c", main, str(self._clock), *words, "--home", self.home]

    def task(self, task_id):
        return self.post("task_get", task_id=task_id)

    def days_until_expired(self, task_id):
        """Wait until the receiver reports that the task expired, and return its lifetime."""
        wait_for(lambda: "expired before its question got a reply" in str(self.task(task_id)))
        task = self.task(task_id)
        return round((task["expires_ms"] - task["created_ms"]) / DAY_MS, 3)

    def asked(self, target, **options):
        task_id = self.post("task_send", target=target, text="repair", **options)["id"]
        wait_for(lambda: self.task(task_id)["question"] or self.task(task_id)["final"])
        assert self.task(task_id)["question"], self.task(task_id)
        return task_id


def set_day(clock, day):
    with clock.open("r+b") as file:
        file.write(OFFSETS.pack(*[day * DAY_MS * 1_000_000] * 2))


def send_with_sdk(gateway, text, task=None):
    os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"  # or its import warns
    from tests.akshi_mesh.gateways.a2a.sdk_client import client, message, signed_in

    async def send():
        async with signed_in(gateway.token) as http:
            request = message(text)
            if task is not None:
                request.message.task_id = task.id
                request.message.context_id = task.context_id
            sdk = await client(http, gateway.url, streaming=False)
            (event,) = [event async for event in sdk.send_message(request)]
            return event.task

    return asyncio.run(send())


@pytest.fixture(scope="module")
def day_twelve(tmp_path_factory):
    """Start tasks, let twelve days pass, and kill and restart the node `back` that runs most."""
    folder = tmp_path_factory.mktemp("weeks")
    (clock := folder / "clock").write_bytes(OFFSETS.pack(0, 0))
    pythons = {"front": sys.executable, "back": sys.executable, "old": python_of("d35eab6d8")}
    front, back, old = (ShiftedNode(folder / name, at, clock) for name, at in pythons.items())
    for node, other in ((front, back), (back, front), (old, back), (back, old)):
        rights = ("--allow", "a2a:*", "--cap", "a2a")
        node.command("trust", "add", other.did, "--name", other.home.name, *rights)
    with ExitStack() as stack:
        with back.running("--listen", "127.0.0.1:0"):
            status = back.post("status")
            for node in (front, old):
                stack.enter_context(node.running("--listen", "off", *dialling(back)))
            added = json.loads(
                front.command("client", "add", "app", "--allow=a2a:back/clerk", "--json")
            )
            gateway = SimpleNamespace(url=added["client"]["urls"][0], token=added["token"])
            tasks = SimpleNamespace(
                of_sdk=send_with_sdk(gateway, "repair"),
                parent=front.send("self/clerk", "delegate"),
                explicit=front.asked("back/clerk", expires_s=2 * 86_400),
                from_old=old.asked("back/clerk"),
                to_old=back.asked("old/clerk"),
            )
            wait_for(lambda: len(front.post("task_list", limit=9)) == 4)
            # A node that starts on a later date would defer every expiry for an hour.
            set_day(clock, 3)
            days = SimpleNamespace(
                explicit=front.days_until_expired(tasks.explicit),
                from_old=old.days_until_expired(tasks.from_old),
                to_old=back.days_until_expired(tasks.to_old),
            )
            os.kill(status["pid"], signal.SIGKILL)
        set_day(clock, 12)
        stack.enter_context(back.running("--listen", status["listen"]))
        yield SimpleNamespace(front=front, gateway=gateway, tasks=tasks, days=days)


def test_tasks_wait_until_they_are_answered_or_their_peer_is_removed(day_twelve):
    front, tasks = day_twelve.front, day_twelve.tasks
    row = front.task(tasks.of_sdk.id)
    assert row["state"] == "TASK_STATE_INPUT_REQUIRED"
    assert row["expires_ms"] - row["created_ms"] == 30 * DAY_MS
    done = send_with_sdk(day_twelve.gateway, "Köln", tasks.of_sdk)
    assert done.artifacts[0].parts[0].text == "repair in Köln"

    assert not front.task(tasks.parent)["final"]
    front.command("trust", "remove", "back")
    assert front.answer(tasks.parent) == "the subtask ended: unknown"


def test_explicit_expiry_holds_and_a_day_remains_with_the_older_release(day_twelve):
    assert vars(day_twelve.days) == {"explicit": 2, "from_old": 1, "to_old": 1}
