"""Measure the CPU cost of each dashboard page on a node with a large database.

    python -m bench.pages [--home DIR] [PATH …]

The node has 10,000 tasks, 1,000 closed approval requests, 50,000 audit records and 100,000 journal
entries. The first column is the node's CPU time per response, `held` is the longest event loop
stall, and `open` is the CPU usage while an unchanged page stays open. Use --home to reuse the
populated home across runs.
"""

import argparse
import contextlib
import math
import os
import re
import secrets
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

import trio

from akshi_mesh.features.approvals.service import TABLES as APPROVALS
from akshi_mesh.features.approvals.store import ApprovalStore
from akshi_mesh.features.dashboard import operations as dashboard
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.storage.audit_log import SCHEMA as AUDIT
from akshi_mesh.storage.audit_log import AuditLog
from bench.audit import some_record
from bench.catch_up import write_entries
from bench.local_node import local_node, temporary_directory
from bench.tasks import Driver
from identity.trust import Capability
from sandbox.rules.approvals import Approval, ApprovalState, Subject
from sync.storage.database import Database
from testnet.processes import NodeProcess, agent, mesh_journal

TASKS = 10_000
APPROVED = 1_000
RECORDS = 50_000
ENTRIES = 100_000
COPIES = 200  # copies of each task
ROUNDS = 5
IDLE_MS = 30  # The node counts as idle below this much CPU time per second.
CPU_MS_MAX = 200  # Target for one response.
POLL_S = 6.0  # Polling interval of an open page that does not change.
_CPU_MS = re.compile(r"cpu_ms\D+(\d+)")
AGENTS = ("echo", "clerk", "reader", "buyer")
PATHS = (
    *("/", "/approvals", "/agents", "/agents/echo", "/tasks", "/tasks?state=open"),
    *("/tasks?state=TASK_STATE_FAILED", "/tasks?text=hello", "/tasks?text=nowhere"),
    *("/tasks?agent=nobody", "/tasks/TASK", "/peers", "/journals", "/journals?q=milk"),
    *(
        "/journals/notes?q=milk",
        "/journals/notes?q=milk&mode=vector",
        "/journals/notes?q=milk&mode=hybrid",
    ),
    *("/journals/notes?q=nowhere", "/journals/notes?q=milk&by=DID", "/journals/notes?by=DID"),
    *("/audit", "/audit?text=nowhere", "/audit?text=echo", "/audit?verdict=refused"),
    *("/audit?verdict=money", "/audit?agent=nobody", "/spending", "/machine"),
)
CONFIG = mesh_journal("notes") + "".join(
    agent("echo").replace('name = "echo"', f'name = "{name}"', 1) for name in AGENTS
)
CONFIG += (
    # Keep the rate limit from affecting the results.
    "[dashboard]\nrate_limit = 60_000\nrate_limit_burst = 10_000\n"
)


@dataclass(frozen=True, slots=True)
class PageCost:
    """The measured cost of serving one dashboard page."""

    cpu_ms: float  # The first response or the mean of later ones, whichever is higher.
    held_ms: int  # CPU time of the worst reported event loop stall, or 0.
    open_percent: float


def fill(node: NodeProcess, share: float = 1) -> None:
    """Populate a new home with `share` of the tasks, approvals, audit records and entries."""
    # Run the node before adding entries, or it would spend minutes indexing them.
    trio.run(_send_tasks, node)
    database = Database.open(str(node.home.database_path), schemas=(*APPROVALS, *AUDIT))
    audit = AuditLog(database, draw=secrets.token_bytes, wall_ms=lambda: 0)
    with database.transaction():
        for number in range(round(APPROVED * share)):
            ApprovalStore(database).save(_approval(number))
        _copy_tasks(database, round(COPIES * share))
        for number in range(round(RECORDS * share)):
            audit.record(some_record(number))
    database.close()
    write_entries(node, round(ENTRIES * share), "buy milk")


def _approval(number: int) -> Approval:
    at_ms = time.time_ns() // 1_000_000 - number * 60_000
    subject = Subject(
        agent=AGENTS[number % len(AGENTS)],
        agent_did="did:key:zAgent",
        module_cid="bafy",
        capability=Capability.HTTP_FETCH,
        function="http.request",
        request_hash=bytes(32),
        originator="did:key:zOwner",
        policy_hash=bytes(32),
        nonce=number.to_bytes(32),
    )
    return Approval(
        id=secrets.token_hex(16),
        subject=subject,
        shown=b"\xa0",
        request_bytes=1,
        summary=f"POST to https://example.org/{number}",
        target="https://example.org",
        judged=(),
        task_id=secrets.token_bytes(32),
        number=0,
        quorum=1,
        asked_ms=at_ms,
        expires_ms=at_ms + 60_000,
        changed_ms=at_ms,
        state=ApprovalState.DENIED,
    )


async def _send_tasks(node: NodeProcess) -> None:
    async with local_node(node) as services:
        driver = Driver(services, services.did.public_key)
        for _ in range(TASKS // COPIES):
            await driver.run_one()


def _copy_tasks(database: Database, copies: int) -> None:
    """Duplicate the stored task rows with new IDs, which is faster than running more tasks."""
    own = {"number": "NULL", "id": "randomblob(32)", "message_key": "randomblob(32)"}
    own["message_id"] = "lower(hex(randomblob(16)))"
    for table in ("tasks_sent", "tasks_received"):
        names = [row[0] for row in database.rows(f"SELECT name FROM pragma_table_info('{table}')")]
        copied = ", ".join(own.get(name, name) for name in names)
        for _ in range(copies - 1):
            database.execute(
                f"INSERT INTO {table} SELECT {copied} FROM {table} LIMIT {TASKS // COPIES}"
            )


class Browser:
    """An HTTP client that is logged in to a node's dashboard."""

    def __init__(self, node: NodeProcess) -> None:
        self._node = node
        link = urlsplit(node.client.call(dashboard.open_).url)
        self._host = link.netloc
        self._cookie = ""
        headers, _ = self.get(link.path)
        self._cookie = headers["set-cookie"].partition(";")[0]

    def get(self, path: str, **headers: str) -> tuple[dict[str, str], bytes]:
        """Return a page's response headers and body. Both are empty for 304 Not Modified."""
        port = self._host.rpartition(":")[2]
        sent = {"Host": self._host, "Cookie": self._cookie, **headers}
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers=sent)
        try:
            with urllib.request.urlopen(request, timeout=60) as response:
                found = {name.lower(): value for name, value in response.headers.items()}
                return found, response.read()
        except urllib.error.HTTPError as refused:
            if refused.status != HTTPStatus.NOT_MODIFIED:
                raise
            return {}, b""

    def cost(self, path: str) -> PageCost:
        self._node.held.clear()
        began_ms = cpu_ms(self._node)
        headers, _ = self.get(path)
        first_ms = cpu_ms(self._node)
        for _ in range(ROUNDS):
            self.get(path)
        again_ms = cpu_ms(self._node)
        live = {"X-Akshi-Live": "1", "If-None-Match": headers.get("etag", "")}
        for _ in range(ROUNDS):
            self.get(path, **live)
        open_ms = (cpu_ms(self._node) - again_ms) / ROUNDS
        held = [int(found) for found in _CPU_MS.findall(" ".join(self._node.held))]
        return PageCost(
            max(first_ms - began_ms, (again_ms - first_ms) / ROUNDS),
            max(held, default=0),
            open_ms / POLL_S / 10,
        )


def cpu_ms(node: NodeProcess) -> float:
    """Return the CPU time of the node's process, excluding child processes."""
    assert node.process is not None, "the node must be running"
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) * 1_000 / os.sysconf("SC_CLK_TCK")


def wait_idle(node: NodeProcess) -> None:
    """Wait until the node uses almost no CPU, which shows that it has finished indexing."""
    seen_ms = -math.inf
    while (now_ms := cpu_ms(node)) - seen_ms >= IDLE_MS:
        seen_ms = now_ms
        time.sleep(1)


@contextlib.contextmanager
def _home(given: Path | None) -> Iterator[Path]:
    if given is not None:
        yield given
        return
    with temporary_directory() as path:
        yield path / "a"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.pages", description=__doc__)
    parser.add_argument(
        "--home", type=Path, metavar="DIR", help="keep the populated home in DIR for later runs"
    )
    parser.add_argument("paths", nargs="*", metavar="PATH", default=PATHS)
    options = parser.parse_args()
    with _home(options.home) as home:
        is_new = not home.exists()
        node = NodeProcess.create("a", home, CONFIG)
        if is_new:
            fill(node)
        node.launch()
        try:
            node.wait_ready()
            wait_idle(node)
            browser = Browser(node)
            task = node.client.call(tasks.list_, limit=1)[0]["id"]
            for path in options.paths:
                cost = browser.cost(path.replace("TASK", task, 1).replace("DID", node.did))
                mark = "ok   " if cost.cpu_ms <= CPU_MS_MAX else "SLOW "
                print(
                    f"{mark} {cost.cpu_ms:6.0f} ms  held {cost.held_ms:3} ms"
                    f"  open {cost.open_percent:4.1f} %  {path}",
                    flush=True,
                )
        finally:
            node.stop()


if __name__ == "__main__":
    main()
