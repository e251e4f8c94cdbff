"""An insurer's node whose agent has a bug until the test fixes it, and a broker's node."""

import textwrap
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.promises import world
from tests.promises.world import wait_until
from tests.stories.shop import GateSite

# The agent runs its message as Python, and returns the variable `out`.
SOURCE = """
import asyncio, os
import akshi

VERSION = {version}

def post(path):
    return akshi.http.fetch("{site}/" + path, method="POST", body="x").status

def bug():
    if VERSION == 1:
        raise KeyError("iban-" + "zqx12345")

def check_and_post(path):
    akshi.http.fetch("{site}/rates/" + str(VERSION))
    bug()
    return post(path)

def post_and_check(path):
    post(path)
    bug()

def answer(task):
    names = globals() | {{"task": task}}
    exec(task.data or task.text, names)
    return {{"out": names.get("out")}}
"""
ERROR = "iban-zqx12345"
_AGENT = """
[[agents]]
name = "claims{tier}"
source = "../claims{tier}.py"
tier = {tier}
capabilities = {{ http_fetch = true, journal = true }}
endpoints.allowed = ["private {site}"]
approval.http_fetch = false
labels = false
limits.memory_mb = 256
"""


@dataclass
class Desk:
    at: Path
    insurer: world.Node
    broker: world.Node
    site: GateSite

    def write(self, tier, version):
        (self.at / f"claims{tier}.py").write_text(
            SOURCE.format(version=version, site=self.site.url)
        )

    def reload(self, tier, version):
        self.write(tier, version)
        self.insurer.must("agents", "reload", f"claims{tier}", "--approve")

    def send(self, tier, code, **options):
        client = self.broker.process.client
        return client.send(f"insurer/claims{tier}", textwrap.dedent(code), **options)

    def here(self, task):
        """Return the task as the insurer's owner sees it."""
        return self.insurer.process.client.call(tasks.get, task.id)

    def requests(self, **options):
        return list(self.insurer.process.client.call(approvals.list_, **options))

    def approve(self, count):
        wait_until(lambda: len(self.requests(state="pending")) >= count, f"{count} requests")
        pending = self.requests(state="pending")
        ids = [request["id"] for request in pending]
        hashes = [request["hash"] for request in pending]
        self.insurer.process.client.call(approvals.answer, ids, hashes=hashes, decision="approve")

    def wait_at_rest(self, *sent):
        """Wait until each task is paused or has ended, on both nodes."""

        def is_at_rest(task):
            here, there = self.here(task), task.info()
            return (here["is_held"] and there["is_held"]) or there["final"]

        for task in sent:
            wait_until(lambda task=task: is_at_rest(task), f"the pause or end of {task.id}")

    def posts(self, path):
        return self.site.posts.count(f"/{path}")

    def kill_insurer(self):
        self.insurer.process.kill()
        self.insurer.start(listen=self.insurer.address)


@contextmanager
def running_desk():
    with world.directory() as at, GateSite() as site:
        config = "".join(_AGENT.format(tier=tier, site=site.url) for tier in (1, 2))
        desk = Desk(at, world.node(at, "insurer", config), world.node(at, "broker"), site)
        for tier in (1, 2):
            desk.write(tier, 1)
        with world.running(desk.insurer, desk.broker):
            caps = ("http_fetch", "journal")
            desk.insurer.trust(desk.broker, "a2a:claims1", "a2a:claims2", caps=caps)
            desk.broker.trust(desk.insurer)
            desk.insurer.wait_agents_ready()
            yield desk
