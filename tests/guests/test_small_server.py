"""A rented server: x86-64, systemd, 1 GiB of memory, no swap, and an ordinary user's service."""

import json
import time
from types import SimpleNamespace

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.guests import image, scene
from tests.guests.machine import wait_until
from tests.guests.scene import COMPLETED, TIMEOUT, UNIT

pytestmark = [pytest.mark.slow("machines"), pytest.mark.timeout(scene.STORY_S)]

GROUP = f"/sys/fs/cgroup/user.slice/user-1000.slice/user@1000.service/app.slice/{UNIT}"
STREAM = 6  # orders in flight at each power loss
WAITING_S = 8  # Linux has not written its buffers after this time


@pytest.fixture(scope="module")
def server():
    with scene.booted(image.X86_64, memory_mib=1024) as server:
        server.before_lingering = install(server)
        yield server


def install(server):
    """Install the service as its owner would, and return the output from before lingering was
    enabled.
    """
    machine = server.machine
    machine.write(f".config/systemd/user/{UNIT}.d/patience.conf", TIMEOUT)
    machine.run(
        "git init -q project; git -C project -c user.name=a -c user.email=a@example.org"
        " commit -q --allow-empty -m Begin"
    )
    server.add_python_runtime()
    server.configure("shop")
    server.configure("coder")
    said = machine.run("akshi-node service install")
    before = SimpleNamespace(said=said, findings=server.doctor())
    machine.run("loginctl enable-linger user", user="root")
    assert f"{UNIT} is running, and starts with the machine" in machine.run(
        "akshi-node service install"
    )
    server.ask("shop", "order first")
    server.add_documents()
    return before


def test_service_install_and_doctor_suggest_enabling_linger(server):
    remedy = "sudo loginctl enable-linger user"
    assert "does not start with the machine" in server.before_lingering.said
    assert remedy in server.before_lingering.said
    finding = server.before_lingering.findings["service"]
    assert finding["why"].endswith(remedy)


def test_agents_answer_after_reboot_without_login(server):
    server.machine.shut_down()
    server.machine.power_on()
    assert int(server.ask("shop", "order after-the-reboot")) > 1
    server.assert_documents_answer()
    assert server.ask("native", "hello").strip() == "HELLO"
    assert (
        server.machine.run(
            "tail -n +2 /proc/swaps; journalctl -k | grep 'Killed process' || true", user="root"
        )
        == ""
    )


def test_doctor_reports_lingering_and_cgroup(server):
    findings = server.doctor()
    assert findings["service"]["why"] == f"{UNIT} starts with the machine"
    assert findings["control group"]["why"].endswith(f"gets its own cgroup, in {UNIT}")
    assert [finding for finding in findings.values() if not finding["ok"]] == []


def test_kernel_limits_the_memory_of_a_coding_agent(server):
    assert server.ask("coder", "hello").startswith("done")
    assert server.machine.run(f"cat {GROUP}/jail-*/memory.max") == f"{200 << 20}\n"


def test_power_loss_repeats_no_post_and_loses_no_confirmed_data(server):
    shop = OrderBook(server)
    for cut in (at_a_post, at_an_answer, at_a_question, while_a_question_waits, at_a_printed_id):
        cut(shop)
        server.machine.cut_power()
        server.machine.power_on()
        shop.finish()
        shop.check()
    assert "unknown" in {task["text"] for task in shop.tasks().values()}


class OrderBook:
    """The orders that the laptop has sent, and what the server has confirmed."""

    def __init__(self, server):
        self.server = server
        self.sent = {}  # the id of each order's task, by its name
        self.printed = []  # printed ids, each with the command that displays it

    def send(self, verb):
        name = f"{verb}-{len(self.sent)}"
        self.sent[name] = self.server.send("shop", f"{verb} {name}")
        return name

    def send_stream(self):
        return [self.send(("order", "order", "ask")[at % 3]) for at in range(STREAM)]

    def task(self, name):
        return self.server.task(self.sent[name])

    def tasks(self):
        return {name: self.task(name) for name in self.sent}

    def finish(self):
        """Reply to each question, and wait until all tasks have ended."""
        replied = set()

        def have_ended():
            for task in self.tasks().values():
                if task["question"] and task["id"] not in replied:
                    self.server.laptop.process.client.call(tasks.reply, task["id"], "No.")
                    replied.add(task["id"])
            return all(task["final"] for task in self.tasks().values())

        wait_until(have_ended, "end of all orders", poll_s=1)

    def check(self):
        posts = self.server.outside.orders
        assert [name for name, count in posts.items() if count > 1] == []
        kept = json.loads(self.server.ask("shop", "list all"))
        for name, task in self.tasks().items():
            assert task["state"] == COMPLETED, task
            tickets = [str(ticket) for order, ticket in kept["rows"] if order == name]
            if task["text"] == "unknown":  # the power failed while its POST was in flight
                assert (tickets, kept["entries"].count(name)) == ([], 0)
            else:
                assert (posts[name], kept["entries"].count(name)) == (1, 1)
                assert tickets == [task["text"]]
        for command, printed_id in self.printed:
            assert printed_id in self.server.machine.run(command)


def at_a_post(shop):
    """The power fails after a POST has arrived, and before its answer."""
    outside, machine = shop.server.outside, shop.server.machine
    outside.on_order = lambda _name: machine.cut_power()
    shop.send_stream()
    wait_until(lambda: not machine.has_power, "POST")
    outside.on_order = lambda _name: None


def at_an_answer(shop):
    first, *_ = shop.send_stream()
    wait_until(lambda: shop.task(first)["final"], "answer", poll_s=0.02)
    assert shop.task(first)["text"].isdigit()


def at_a_question(shop):
    name = shop.send("ask")
    shop.send_stream()
    wait_until(lambda: shop.task(name)["question"], "question", poll_s=0.02)


def while_a_question_waits(shop):
    asking, ordering = shop.send("ask"), shop.send("order")
    wait_until(lambda: shop.task(asking)["question"] and shop.task(ordering)["final"], "question")
    time.sleep(WAITING_S)


def at_a_printed_id(shop):
    shop.send_stream()
    entry_id, task_id = shop.server.machine.run(
        "akshi-node journal append shop kettle 2>/dev/null;"
        " akshi-node task send self/every hello --no-wait 2>/dev/null"
    ).split()
    shop.printed.append(("akshi-node journal read shop --json", entry_id))
    shop.printed.append((f"akshi-node task get {task_id} --json", task_id))
