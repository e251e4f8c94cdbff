"""Set up a hub and three devices of one owner. Each has four worker agents and a consumer.

Devices tell each other where they listen, and would bypass a proxy. So only the hub listens, and it
is not in their group. Two devices dial it, and reach each other through it. The third has only the
broker, which all nodes use. All connections of a device take its `SlowPath`. A visitor also
dials the hub. It is not among `Mesh.nodes`, and suffers no faults of its own.

The hub is also the middle of a tree, which `tree.py` describes. Its top and its tills are not among
`Mesh.nodes` either.
"""

import contextlib
import json
import os
import re
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest import mock

from anyio.from_thread import BlockingPortal

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from testnet.broker import mesh_broker
from testnet.processes import COMMAND, NodeProcess, mesh_journal
from testnet.slow_path import SlowPath
from testnet.workload import FASTEST_KBIT_PER_S, LinkShape
from tests.environments import pip_variables, real_wheels
from tests.postgres import PASSWORD, PostgresServer
from tests.soak import database
from tests.soak.broker import SoakBroker
from tests.soak.orders import ORDERS
from tests.soak.record import ANALYST, CASHIER, SELLER, TOP, VISITOR, Record, key_of
from tests.soak.sales import SELLER_CODE
from tests.soak.stock import STOCK
from tests.soak.tree import SHELVES

DEVICES = ("desk", "laptop", "server")
BROKERED = "server"
TILLS = ("kiosk", "van")
JOURNAL = "log"
SHARED = (f"journal:{JOURNAL}", f"journal:{ORDERS}", f"eraser:{ORDERS}", f"journal:{STOCK}")
WORKERS = ("clerk", ANALYST, CASHIER, SELLER)
FAST = LinkShape(FASTEST_KBIT_PER_S, round_trip_s=0.001)
TIMEOUT_S = 300.0
ECHOED_CHARS = 40_000  # a longer result would be a file
JSON_LOG = '[telemetry]\nlog_format = "json"\n'
CONFIG = JSON_LOG + "".join(map(mesh_journal, (JOURNAL, ORDERS, STOCK)))
CLERK = """
import {modules}

def answer(task):
    text = task.text[:{chars}]
    echo = {echo}
    try:
        akshi.http.fetch("{url}/" + task.text.partition(" ")[0], method="POST")
    except akshi.Fault as fault:
        return f"{{fault.code}} {{echo}}"
    return "posted " + echo
"""
REVERSED = "numpy.flip(numpy.frombuffer(text.encode(), numpy.uint8)).tobytes().decode()"
LEDGER = """
import akshi

def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS seen (text, began_ms)")
    began_ms = akshi.task.now()
    rows = [(entry.text, began_ms) for entry in task.entries]
    akshi.database.execute_many("INSERT INTO seen VALUES (?, ?)", rows)
    return "stored"
"""


def wait_until(check: Callable[[], object], what: str) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        began_s = time.monotonic()
        if check():
            return
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"waited {TIMEOUT_S:g} s for {what}")
        # Some checks read whole journals. Without a longer pause, they would keep the nodes from
        # doing the work that they wait for.
        time.sleep(max(1, time.monotonic() - began_s))


def run(
    node: NodeProcess, *words: str, typed: str = "", exit_codes: tuple[int, ...] = (0,)
) -> subprocess.CompletedProcess[str]:
    """Run a command on the node's home. It must end with one of `exit_codes`."""
    command = [*COMMAND, *words, "--home", str(node.home.path)]
    done = subprocess.run(
        command, input=typed, capture_output=True, text=True, check=False, timeout=TIMEOUT_S
    )
    said = done.stdout + done.stderr
    assert done.returncode in exit_codes, f"{' '.join(words)} on {node.name}: {said}"
    return done


def run_when_up(node: NodeProcess, *words: str) -> subprocess.CompletedProcess[str]:
    """Run a command, and repeat it for as long as it fails because the node is down."""
    attempts = []

    def has_succeeded() -> bool:
        attempts.append(run(node, *words, exit_codes=(0, Unavailable.exit_code)))
        return attempts[-1].returncode == 0

    wait_until(has_succeeded, f"{' '.join(words)} on {node.name}")
    return attempts[-1]


def entries_of(node: NodeProcess) -> Iterator[journal.EntryInfo]:
    page = {"after": None}
    while True:
        page = node.client.call(journal.read, JOURNAL, after=page["after"], limit=500)
        yield from page["entries"]
        if page["after"] is None:
            return


def tasks_of(node: NodeProcess, state: str | None = None) -> Iterator[tasks.TaskInfo]:
    for agent in WORKERS:
        before = ""
        while page := node.client.call(
            tasks.list_, state=state, agent=agent, before=before, limit=100
        ):
            yield from page
            before = page[-1]["cursor"]


def search(node: NodeProcess, key: str) -> list[journal.EntryInfo]:
    found = node.client.call(journal.search, JOURNAL, key)["entries"]
    return [entry for entry in found if key_of(entry["text"]) == key]


def linked_peers(node: NodeProcess) -> set[str]:
    peers = [peer for peer in node.client.call(node_api.peers) if peer["state"] == "linked"]
    if node.name == BROKERED:
        assert all("nats://" in str(peer["via"]) for peer in peers), f"not by the broker: {peers}"
    return {peer["name"] for peer in peers}


class Mesh:
    """The nodes and their paths. Only the main thread may start a node, which dies with it."""

    def __init__(
        self, folder: Path, record: Record, portal: BlockingPortal, postgres: PostgresServer
    ) -> None:
        self.folder = folder
        self.record = record
        self.portal = portal
        self.nodes = {
            name: NodeProcess.create(name, folder / name, CONFIG) for name in ("hub", *DEVICES)
        }
        self.visitor = NodeProcess.create(VISITOR, folder / VISITOR, CONFIG)
        self.top = NodeProcess.create(TOP, folder / TOP, JSON_LOG)
        self.tills = [NodeProcess.create(name, folder / name, JSON_LOG) for name in TILLS]
        self.sites = {TOP: self.top, **self.nodes}  # the honest nodes of the tree
        self.postgres = postgres
        self.paths = {name: SlowPath(FAST) for name in DEVICES}
        self.broker = SoakBroker(folder / "broker")
        self.restore_lock = threading.Lock()
        self.is_calm = False  # no new network fault or copy begins
        self.unattended: set[str] = set()  # the devices that nobody asks for a copy
        self.recovery_code = ""
        # On 127.0.0.1, an outgoing connection could take the port while its node is down.
        self._addresses = {TOP: "127.0.0.79:0"}

    def start(self, node: NodeProcess) -> None:
        node.on_log = partial(self._log, node.name)
        node.launch(listen=self._addresses.get(node.name, "off"))
        node.wait_ready()
        if node.name in self._addresses:
            self._addresses[node.name] = node.address

    @contextlib.contextmanager
    def running(self, witness_url: str) -> Iterator[None]:
        with contextlib.ExitStack() as stack:

            def reach(name: str, address: str) -> str:
                if name not in self.paths:
                    return address
                proxy = self.paths[name].proxy(address)
                return stack.enter_context(self.portal.wrap_async_context_manager(proxy))

            only_wheels = pip_variables(real_wheels(), database.driver_wheels())
            stack.enter_context(mock.patch.dict(os.environ, only_wheels))
            database.create_tables(self.postgres)
            stack.callback(self.broker.kill)
            self.broker.start()
            brokers = {name: f"nats://{reach(name, self.broker.address)}" for name in self.nodes}
            for name, node in self.nodes.items():
                node.config.write_text(mesh_broker(brokers[name]) + CONFIG)
                stack.callback(node.stop)
                self.start(node)
            with ThreadPoolExecutor() as threads:
                add = partial(self._add_agents, witness_url=witness_url)
                list(threads.map(add, self.nodes.values()))
            # An invitation has the hub's address, so the hub listens only after this first one.
            self._link_to_hub(self.nodes[BROKERED])
            self.nodes["hub"].stop()
            self._addresses["hub"] = "127.0.0.77:0"
            self.start(self.nodes["hub"])
            for name in DEVICES:
                if name != BROKERED:
                    address = reach(name, self._addresses["hub"])
                    self._link_to_hub(self.nodes[name], "--direct", "--address", address)
            self._form_group()
            for name in ("laptop", "server"):
                _keep_only_broker(self.nodes[name], brokers[name])
            stack.callback(self.visitor.stop)
            self._admit_visitor()
            for node in (self.top, *self.tills):
                stack.callback(node.stop)
                self.start(node)
            self._form_tree()
            yield

    def _add_agents(self, node: NodeProcess, witness_url: str) -> None:
        code = self.folder / f"{node.name}-code"
        code.mkdir()
        clerk = code / "clerk.py"
        source = partial(CLERK.format, url=f"{witness_url}/{node.name}", chars=ECHOED_CHARS)
        may_post = ("--cap", f"http_fetch:private POST {witness_url}")
        clerk.write_text(source(modules="akshi", echo="text"))
        run(node, "agents", "add", str(clerk), *may_post)
        analyst = self.folder / f"{node.name}-library-code" / f"{ANALYST}.py"
        analyst.parent.mkdir()
        analyst.write_text(source(modules="akshi, numpy", echo=REVERSED))
        analyst.with_name("requirements.txt").write_text("numpy\n")
        run(node, "agents", "add", str(analyst), "--tier", "2", *may_post)
        cashier = database.CASHIER_CODE.format(node=node.name, chars=ECHOED_CHARS)
        self._add_database_agent(node, CASHIER, cashier)
        self._add_database_agent(node, SELLER, SELLER_CODE.format(node=node.name))
        ledger = code / "ledger.py"
        ledger.write_text(LEDGER)
        run(node, "agents", "add", str(ledger), "--cap", "database", "--cap", f"journal:{JOURNAL}")
        run(node, "schedule", "add", "ledger", "--on-journal", JOURNAL, "--entries")

    def _add_database_agent(self, node: NodeProcess, name: str, code: str) -> None:
        source = self.folder / f"{node.name}-{name}-code" / f"{name}.py"
        source.parent.mkdir()
        source.write_text(code)
        source.with_name("requirements.txt").write_text("\n".join(database.DRIVER))
        run(node, "agents", "add", str(source), "--tier", "2", "--url-env", "DATABASE_URL")
        url = self.postgres.url("clerk")
        run(node, "agents", "allow", name, database.PERMISSION, "--url", url, typed=PASSWORD)

    def _form_tree(self) -> None:
        hub = self.nodes["hub"]
        for above, below in ((self.top, hub), *((hub, till) for till in self.tills)):
            offer = ("--name", below.name, "--allow", f"journal:{SHELVES}", "--direct")
            run(below, "join", "--name", above.name, typed=run(above, "invite", *offer).stdout)
        for name in DEVICES:
            run(hub, "journal", "share", SHELVES, "--with", name)
            run(self.nodes[name], "journal", "accept", SHELVES, "--from", "hub")
        for name in DEVICES:
            shown = run(self.nodes[name], "trust", "show", "hub").stdout
            assert f"upstream:{SHELVES}" in shown, f"{name} does not follow the hub: {shown}"

    def _admit_visitor(self) -> None:
        hub = self.nodes["hub"]
        allow = [f"journal:{STOCK}"]
        self.start(self.visitor)
        for node in self.nodes.values():
            node.client.call(trust.add, self.visitor.did, name=VISITOR, allow=allow)
        self.visitor.client.call(trust.add, hub.did, name="hub", address=hub.address, allow=allow)
        wait_until(lambda: linked_peers(self.visitor), "the visitor to reach the hub")

    def _link_to_hub(self, device: NodeProcess, *route: str) -> None:
        hub = self.nodes["hub"]
        rights = {
            "allow": [*(f"a2a:{agent}" for agent in WORKERS), *SHARED],
            "caps": ["http_fetch", database.PERMISSION],
        }
        invitation = run(hub, "invite", "--name", device.name, *route).stdout
        run(device, "join", "--name", "hub", typed=invitation)
        hub.client.call(trust.add, device.did, **rights)
        device.client.call(trust.add, hub.did, **rights)
        wait_until(lambda: linked_peers(device), f"{device.name} to reach the hub")

    def _form_group(self) -> None:
        desk = self.nodes["desk"]
        added = run(desk, "devices", "add", "laptop", "--own-name", "desk")
        self.recovery_code = added.stderr.partition("recovery code:")[2].split()[0]
        run(self.nodes["laptop"], "join", "--accept", typed=added.stdout)
        added = run(desk, "devices", "add", "server")
        run(self.nodes["server"], "join", "--accept", typed=added.stdout)
        for name in ("hub", "laptop", "server"):
            run(desk, "trust", "add", name, "--tag", "workers")
        for name in DEVICES:
            node = self.nodes[name]
            wait_until(lambda node=node: len(linked_peers(node)) == len(DEVICES), "all links")
            for other in sorted(set(DEVICES) - {name}):
                allow = [f"--allow={right}" for right in SHARED]
                run(node, "trust", "add", other, *allow, "--cap", database.PERMISSION)
            run(node, "backup", "--automatic", "--yes", typed=self.recovery_code)

    def _log(self, name: str, line: str) -> None:
        with (self.folder / f"{name}.log").open("a") as log:
            print(line, file=log)
        if _is_internal_error(line):
            self.record.problems.append(f"{name} logged {line}")


def _keep_only_broker(node: NodeProcess, url: str) -> None:
    """Remove the inviter's proxy, which `join` saved, and which would bypass this node's path."""
    config = re.sub(r"brokers = \[[^]]*]", f'brokers = ["{url}"]', node.config.read_text())
    node.config.write_text(config)
    run(node, "restart")


def _is_internal_error(line: str) -> bool:
    if not line.startswith("{"):
        return "Traceback" in line or "internal error" in line
    event = json.loads(line)
    return event["level"] == "error" or event["event"].endswith(".bug")
