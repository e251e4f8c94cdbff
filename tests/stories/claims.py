"""Run examples/claims on four real nodes that share a shifted clock, with a bank."""

import base64
import json
import os
import shutil
import signal
import sqlite3
import sys
import tempfile
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from testnet.clock import OFFSETS
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import wait_until
from tests.releases.nodes import ROOT, Node
from tests.testnet.pair import reserved_port

EXAMPLE = ROOT / "examples/claims"
REPORT = {
    "raw": base64.b64encode((EXAMPLE / "report.pdf").read_bytes()).decode(),
    "filename": "report.pdf",
}
PAYMENT = ["DE02", "1250.00"]
SUBTASKS = ("quote", "quote", "book", "unbook")
DAY_S = 86_400

# A test cannot otherwise hit the moment before a call that does not wait. So this node holds the
# claim "hold-N" back before its call N, until the cancellation or the expiry has reached the task.
HOLDING_NODE = """
import sys
from pathlib import Path
import trio
from sandbox.agents.cleanup import Cleanup
from testnet.shifted_node import run_node

folder, admit = Path(sys.argv[1]).parent, Cleanup.admit

async def hold(self, call):
    context = self._context
    task = context.task
    if f'"hold-{call.number}"' in task.message_json:
        while not (self.is_due or context.is_cancelled or context.left_s() <= 0):
            (folder / f"{task.id.hex()}.held").touch()
            await trio.sleep(0.02)
    await admit(self, call)

Cleanup.admit = hold
run_node()
"""
SHIFTED_NODE = "from testnet.shifted_node import run_node; run_node()"


class Bank(LoopbackServer):
    """Pays once for each key, and then answers as its `mood` says.

    The moods are "well", "hanging", "dropping" the connection, and "garbling" its answer.
    """

    def __init__(self):
        super().__init__(_BankHandler)
        self.mood = "well"
        self.posts = []
        self.payments = {}


class _BankHandler(QuietHandler):
    def do_POST(self):
        bank, key = self.server, self.headers["Idempotency-Key"]
        mood = bank.mood
        order = self.read_json()
        bank.payments.setdefault(key, order)
        bank.posts.append(key)
        if mood == "hanging":
            self.rfile.read()  # until the node gives up
        elif mood != "dropping":
            self.send_response(200 if mood == "well" else 502)
            self.end_headers()
            self.wfile.write(json.dumps({"id": f"for {key}"}).encode() if mood == "well" else b"?")


class Firm(Node):
    """A node that can be killed and started again, at the same address."""

    def __init__(self, home, python=sys.executable, *, main=SHIFTED_NODE, listen="off"):
        super().__init__(home, python)
        self.name = home.name
        self._main = main
        self._listen = listen
        self._running = ExitStack()
        self.command("init")
        self.did = self.command("whoami")

    def argv(self, *words):
        clock = str(self.home.with_name("clock"))
        return [self.python, "-I", "-c", self._main, clock, *words, "--home", self.home]

    def start(self):
        self._running.enter_context(self.running("--listen", self._listen))

    def stop(self):
        self._running.close()

    @contextmanager
    def killed(self):
        os.kill(self.post("status")["pid"], signal.SIGKILL)
        self.stop()
        try:
            yield
        finally:
            self.start()

    def task(self, task_id):
        return self.post("task_get", task_id=task_id)

    def rows(self, sql, *parameters):
        with closing(sqlite3.connect(f"file:{self.home}/node.db?mode=ro", uri=True)) as database:
            return database.execute(sql, parameters).fetchall()


@dataclass
class Firms:
    """Both shops quote the same price, so `shopa` wins by its name."""

    folder: Path
    tier: int
    bank: Bank
    broker: Firm
    insurer: Firm
    shopa: Firm
    shopb: Firm

    def shift(self, seconds):
        with (self.folder / "clock").open("r+b") as file:
            offset_ns, _ = OFFSETS.unpack(file.read())
            file.seek(0)
            file.write(OFFSETS.pack(*[offset_ns + seconds * 10**9] * 2))

    def claim(self, number, **options):
        parts = [{"data": {"number": number, "iban": PAYMENT[0]}}, REPORT]
        return self.broker.post("task_send", target="insurer/claims", parts=parts, **options)["id"]

    def decision(self, job):
        pending = self.insurer.post("approvals_list", state="pending")
        return next((request for request in pending if request["task_id"] == job), None)

    def report_repair(self, job, shop=None):
        parts = [{"data": {"job": job, "invoice": "R-1"}}]
        (shop or self.shopa).post("task_send", target="insurer/claims", parts=parts)

    def play(self, job, until=lambda task: False):
        """Act as the customer, the approver and the mechanic, until `until` holds or `job` ends."""
        done = set()

        def is_over():
            task = self.broker.task(job)
            # These come before `until`, which must get the chance to stop at either.
            decision = self.decision(job)
            is_in_repair = "repair" not in done and self.is_in_repair(job)
            if task["final"] or until(task):
                return True
            if task["question"] and "reply" not in done:
                done.add("reply")
                self.broker.post("task_reply", task_id=job, text="yes")
            elif decision:
                self.insurer.approve(decision)
            elif is_in_repair:
                done.add("repair")
                self.report_repair(job)
            return False

        wait_until(is_over, f"progress of the claim {job}")
        return self.broker.task(job)

    def is_in_repair(self, job):
        if not self.is_booked(job):
            return False
        timeline = self.insurer.post("task_timeline", task_id=job)
        return any((entry["kind"], entry["status"]) == ("event", "awaited") for entry in timeline)

    def ended(self, job):
        wait_until(lambda: self.broker.task(job)["final"], f"end of the claim {job}")
        return self.broker.task(job)

    def is_held(self, job):
        return (self.folder / f"{job}.held").exists()

    def is_booked(self, job):
        with tempfile.TemporaryDirectory() as folder:
            for name in ("garage.db-wal", "garage.db"):  # the node keeps the originals locked
                with suppress(FileNotFoundError):
                    shutil.copy(self.shopa.home / "agents" / name, folder)
            with closing(sqlite3.connect(f"{folder}/garage.db")) as copy:
                copy.execute("CREATE TABLE IF NOT EXISTS bookings (job)")
                return (job,) in copy.execute("SELECT job FROM bookings").fetchall()

    def sent(self, job):
        """Name the subtasks and POSTs of the claim. Its code sends subtasks only in one order."""
        sql = "SELECT 1 FROM tasks_sent WHERE origin_task = ?"
        count = len(self.insurer.rows(sql, bytes.fromhex(job)))
        subtasks = [SUBTASKS[index] for index in range(count)]
        return subtasks + ["pay"] * self.bank.posts.count(job)


def _install(firm, source, bank):
    for path in (EXAMPLE / source).glob("*.*"):
        (firm.home / path.name).write_text(
            path.read_text().replace(":8390", f":{bank.server_port}")
        )


@contextmanager
def running_firms(*, tier=1, partners=sys.executable):
    """Start the firms with the permissions in the README. `partners` runs the broker and shopa."""
    with ExitStack() as stack:
        folder = stack.enter_context(world.directory())
        (folder / "clock").write_bytes(OFFSETS.pack(0, 0))
        bank = stack.enter_context(Bank())
        address = f"127.0.0.1:{stack.enter_context(reserved_port()).getsockname()[1]}"
        insurer = Firm(folder / "insurer", main=HOLDING_NODE, listen=address)
        broker, shopa = Firm(folder / "broker", partners), Firm(folder / "shopa", partners)
        shopb = Firm(folder / "shopb")
        _install(insurer, "insurer", bank)
        with (insurer.home / "runtime.toml").open("a") as config:
            # A shifted clock does not end a running task that has done nothing. This limit does.
            config.write(f"tier = {tier}\nlimits.wall_clock_s = 15\n")
        (broker.home / "runtime.toml").write_text("[clients]\nport = 0\n")
        to_insurer = ("trust", "add", insurer.did, "--name=insurer", f"--address={address}")
        broker.command(*to_insurer)
        caps = ("--cap=a2a", "--cap=http_fetch", "--cap=database")
        insurer.command("trust", "add", broker.did, "--name=broker", "--allow=a2a:claims", *caps)
        for shop in (shopa, shopb):
            _install(shop, "shop", bank)
            shop.command(*to_insurer, "--allow=a2a:garage", "--cap=database")
            insurer.command("trust", "add", shop.did, "--name", shop.name, "--allow=a2a:claims")
        for firm in (insurer, broker, shopa, shopb):
            stack.callback(firm.stop)
            firm.start()
        yield Firms(folder, tier, bank, broker, insurer, shopa, shopb)
