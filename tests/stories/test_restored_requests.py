"""A restored node asks its owner before it makes a change that it may have made already."""

import shutil
from contextlib import contextmanager
from functools import partial

import pytest

from akshi_mesh.client import OutcomeUnknown
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.features.task import operations as tasks
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow

BUYER = """
import akshi

def answer(task):
    akshi.http.fetch(task.text, method="POST", body="1")
    if task.text.endswith("tea"):
        akshi.a2a.wait([akshi.a2a.send("self/helper", task.text.replace("tea", "milk"))], 120_000)
    return "ordered"
"""
CLERK = """
import akshi

def answer(task):
    for entry in task.entries:
        akshi.records("stock").update("sold", {"qty": akshi.Add(1)})
        akshi.http.fetch(entry.text, method="POST", body="1")
    if task.entries:
        return "handled"
    action, url = task.text.split()
    if action != "now":
        task.ask("Go?")
    akshi.records("private").update(action, {"qty": akshi.Add(1)})
    akshi.http.fetch(url)
    if action == "add":
        akshi.records("stock").update("tea", {"qty": akshi.Add(1)})
    elif action == "append":
        akshi.journal.open("notes").append("note", "tea")
    elif action == "subtask":
        akshi.a2a.wait([akshi.a2a.send("self/helper", f"now {url}")], 120_000)
    elif action != "read":
        body = "1" * (30_000 if action == "large" else 1)
        for _ in range(2 if action == "twice" else 1):
            akshi.http.fetch(f"{url}/{action}", method="POST", body=body)
    return "done"
"""
JOURNALS = """
[[journals]]
name = "private"
[[journals]]
name = "orders"
[[journals]]
name = "stock"
scope = "mesh"
[[journals]]
name = "notes"
scope = "mesh"
"""
WARNING = "restored from a backup"


class Shop(QuietHandler):
    def do_GET(self):
        self.send_response(204)
        self.end_headers()

    def do_POST(self):
        self.read_body()
        self.server.orders.append(self.path)
        self.send_response(204)
        self.end_headers()


@pytest.fixture
def shop():
    with LoopbackServer(Shop) as server:
        server.orders = []
        yield server


def pending(node):
    return node.process.client.call(approvals.list_, state="pending")


def approve(node, item):
    """Approve the request for `item`, and return what `approvals show` and `list` printed."""

    def matching():
        return [info for info in pending(node) if item in info["target"]]

    wait_until(matching, f"request for {item}")
    (info,) = matching()
    printed = [node.must("approvals", *words).out for words in (["show", info["id"]], ["list"])]
    node.must("approvals", "approve", info["id"], "--yes")
    return printed


def test_requests_of_a_restored_task_and_its_subtask_say_so(shop, tmp_path, monkeypatch):
    (passphrase := tmp_path / "passphrase").write_text("correct horse")
    passphrase.chmod(0o600)
    url = f"http://127.0.0.1:{shop.server_port}"
    with world.directory() as at:
        (at / "buyer.py").write_text(BUYER)
        rules = f'endpoints.allowed = ["private {url}"]\napproval.http_fetch = true'
        options = {"capabilities": ["http_fetch", "a2a"], "peers": ["self/*"], "settings": rules}
        agents = [world.agent(name, at / "buyer.py", **options) for name in ("buyer", "helper")]
        with world.running(node := world.node(at, "office", "".join(agents))):

            def with_passphrase(command, *options):
                with monkeypatch.context() as patch:
                    patch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
                    node.must(command, str(tmp_path / "backup"), *options)

            task = node.process.client.send("self/buyer", f"{url}/tea")
            wait_until(lambda: node.process.client.call(approvals.list_), "request")
            with_passphrase("backup")
            assert WARNING not in str(approve(node, "tea") + approve(node, "milk"))
            assert task.result(wait_s=WAIT_S) == "ordered"
            assert shop.orders == ["/tea", "/milk"]

            node.process.kill()
            shutil.rmtree(node.home)
            with_passphrase("restore", "--keep-access")
            node.start(listen=node.address)

            assert not pending(node)  # the request in the backup was withdrawn
            node.must("task", "resume", task.id)
            printed = approve(node, "tea") + approve(node, "milk")
            assert all(WARNING in text for text in printed)
            assert node.process.client.task(task.id).result(wait_s=WAIT_S) == "ordered"

            node.process.client.send("self/buyer", f"{url}/tea")
            assert WARNING not in str(approve(node, "tea"))


@contextmanager
def office(url, tier, monkeypatch):
    """Run a node whose agents have an "always" rule for their POST requests."""
    with world.directory() as at:
        (at / "clerk.py").write_text(CLERK)
        (at / "passphrase").write_text("correct horse")
        (at / "passphrase").chmod(0o600)
        rules = f"""tier = {tier}
            endpoints.allowed = ["private {url}"]
            journals.allowed = ["orders", "stock", "notes", "private"]
            journals.writable = ["stock", "notes", "private"]
            approval.http_fetch = {{ when = "always", allow = ["GET {url}", "POST {url}"] }}
        """
        options = {"capabilities": ["http_fetch", "a2a"], "peers": ["self/*"], "settings": rules}
        agents = [world.agent(name, at / "clerk.py", **options) for name in ("clerk", "helper")]
        with world.running(node := world.node(at, "office", JOURNALS + "".join(agents))):
            monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(at / "passphrase"))
            yield node


def restore(node):
    node.process.kill()
    shutil.rmtree(node.home)
    node.must("restore", str(node.home.with_name("backup")), "--keep-access")
    node.start(listen=node.address)


@pytest.mark.parametrize("tier", [1, pytest.param(2, marks=needs_jail)])
def test_resumed_task_asks_before_its_first_change_to_the_outside(shop, monkeypatch, tier):
    url = f"http://127.0.0.1:{shop.server_port}"
    changes = ["post", "twice", "large", "add", "append", "subtask"]
    with office(url, tier, monkeypatch) as node:

        def call(operation, *arguments, **options):
            return node.process.client.call(operation, *arguments, **options)

        def reply_to_all():
            for task_id in ids.values():
                call(tasks.reply, task_id, "yes")

        def result(action):
            return node.process.client.task(ids[action]).result(wait_s=WAIT_S)

        ids = {
            action: call(tasks.send, "self/clerk", f"{action} {url}", wait_s=WAIT_S)["id"]
            for action in (*changes, "read")
        }
        node.must("backup", str(node.home.with_name("backup")))
        reply_to_all()
        assert set(map(result, ids)) == {"done"}
        first_run = sorted(shop.orders)
        assert first_run == ["/large", "/now", "/post", "/twice", "/twice"]
        shop.orders.clear()

        restore(node)
        node.must("task", "resume", "--all")
        reply_to_all()
        # A task that has used records keeps the others waiting, so they ask one at a time.
        unasked = {ids[action]: action for action in changes}
        while unasked:
            wait_until(lambda: pending(node) or "/post" in shop.orders, "a request")
            assert "/post" not in shop.orders
            request = pending(node)[0]
            action = unasked.pop(request["task_id"])
            assert f"/{action}" not in shop.orders
            assert WARNING in node.must("approvals", "show", request["id"]).out
            if action == "post":
                assert "skipped" in node.must("approvals", "approve", "--all", "--yes").err
                node.must("approvals", "deny", request["id"])
                with pytest.raises(OutcomeUnknown):
                    result(action)
            else:
                assert WARNING in node.must("approvals", "approve", request["id"], "--yes").err
                assert result(action) == "done"
        assert result("read") == "done"  # it only changed what the restore had lost
        assert sorted(shop.orders) == ["/large", "/now", "/twice", "/twice"]
        shop.orders.clear()

        restore(node)
        node.must("task", "resume", "--all", "--repeat")
        reply_to_all()
        assert set(map(result, ids)) == {"done"}
        assert sorted(shop.orders) == first_run


def test_consumer_asks_only_about_entries_from_before_the_restore(shop, monkeypatch):
    url = f"http://127.0.0.1:{shop.server_port}"
    with office(url, 1, monkeypatch) as node:

        def wait_handled():
            listed = partial(node.process.client.call, schedules.list_)
            wait_until(lambda: listed()[0].backlog == 0, "the entries to be handled")

        node.process.client.append("orders", f"{url}/old")
        node.must("agents", "stop", "clerk")
        node.must("schedule", "add", "clerk", "--on-journal", "orders", "--entries")
        node.must("backup", str(node.home.with_name("backup")))

        restore(node)
        node.process.client.append("orders", f"{url}/new")
        node.must("agents", "start", "clerk")
        node.must("schedule", "run", "clerk")
        node.must("task", "resume", "--all")
        wait_until(lambda: shop.orders or pending(node), "the request")
        assert not shop.orders
        assert all(WARNING in text for text in approve(node, "old"))
        wait_handled()
        assert shop.orders == ["/old", "/new"]

        restore(node)
        node.must("agents", "start", "clerk")
        node.must("schedule", "run", "clerk", "--repeat")
        node.must("task", "resume", "--all")
        wait_handled()
        assert shop.orders == ["/old", "/new", "/old"]
