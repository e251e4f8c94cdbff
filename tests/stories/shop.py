"""A node whose agents use a real PostgreSQL, a peer, and a site that keeps tasks waiting."""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from akshi_mesh.client import NotCompleted
from tests.http_server import LoopbackServer, QuietHandler
from tests.postgres import PASSWORD, PostgresServer, running_postgres
from tests.promises import world
from tests.promises.world import WAIT_S, children, wait_until

AGENT = Path(__file__).parents[1] / "attacks" / "database_agent.py"
CAP = "postgres:stock"
TEA = repr("SELECT quantity FROM stock WHERE item = 'tea'")
PID = "pool().sql('SELECT pg_backend_pid()')"
_PYTHON = """
[[agents]]
name = "{name}"
source = "../{name}.py"
tier = 2
"""
_PROGRAM = """
[[agents]]
name = "{name}"
source = "../{name}"
tier = 2
command = ["{python}", "{name}.py"]
"""
_SETTINGS = """
url_env = ["DATABASE_URL"]
share_originators = true
capabilities = {{ http_fetch = true }}
endpoints.allowed = ["private {site}"]
approval.http_fetch = false
limits.wall_clock_s = 600
"""


class GateSite(LoopbackServer):
    """Answers a GET of `/wait/NAME` once the test calls `open`, and any other GET at once."""

    def __init__(self) -> None:
        super().__init__(_GateHandler)
        self.gates: dict[str, threading.Event] = {}
        self.posts: list[str] = []

    def waiting(self, name: str) -> str:
        """Return an agent's code that waits at the gate `name`."""
        return f"get('{self.url}/wait/{name}')"

    def wait_reached(self, name: str) -> None:
        wait_until(lambda: name in self.gates, f"task at {name}")

    def open(self, name: str) -> None:
        self.gates[name].set()


class _GateHandler(QuietHandler):
    def do_GET(self) -> None:
        if self.path.startswith("/wait/"):
            self.server.gates.setdefault(self.path[6:], threading.Event()).wait()
        self.send_body(200, b"salary")

    def do_POST(self) -> None:
        self.server.posts.append(self.path)
        self.do_GET()


@dataclass
class DatabaseShop:
    node: world.Node
    peer: world.Node
    server: PostgresServer
    site: GateSite

    def allow(self, agent: str, *options: str, name: str = "stock", user: str = "clerk") -> None:
        arguments = ("agents", "allow", agent, f"postgres:{name}", "--url", self.server.url(user))
        done = self.node.type(*arguments, *options, stdin=PASSWORD.encode())
        assert done.code == 0, done

    def own(self, code: str, agent: str = "clerk") -> str:
        task = self.node.ask(f"self/{agent}", code)
        return task["text"] or task["why"]

    def orders(self, item: str) -> int:
        return int(self.server.sql(f"SELECT count(*) FROM orders WHERE item = '{item}'"))

    def has_backend(self, condition: str) -> bool:
        sql = f"SELECT 1 FROM pg_stat_activity WHERE usename = 'clerk' AND {condition}"
        return bool(self.server.sql(sql))

    def wait_closed(self, pid: str) -> None:
        wait_until(lambda: not self.has_backend(f"pid = {int(pid)}"), "closed connection")

    def wait_running(self, marker: str) -> str:
        """Wait until a statement with `marker` sleeps in the server, and return its pid."""
        condition = f"wait_event = 'PgSleep' AND query LIKE '%{marker}%'"
        pids = []
        sql = f"SELECT pid FROM pg_stat_activity WHERE {condition}"
        wait_until(lambda: pids.extend(self.server.sql(sql).split()) or pids, f"statement {marker}")
        return pids[0]

    def status(self) -> str:
        shown = self.node.type("status")
        return shown.out + shown.err

    def log(self, agent: str) -> str:
        return self.node.must("agents", "logs", agent, "--json").out

    def records(self, task_id: str) -> list[dict]:
        lines = self.node.must("audit", "tail", "-n", "200", "--json").objects
        return [
            line
            for line in lines
            if line["task_id"] == task_id and line["function"] == "postgres.use"
        ]


def jailed_under(pid):
    """Return the descendants of `pid` that have a database's URL in their environment."""
    found = []
    for child in children(pid):
        with suppress(FileNotFoundError, ProcessLookupError):
            is_agent = b"DATABASE_URL=" in Path(f"/proc/{child}/environ").read_bytes()
            found += [child] * is_agent + jailed_under(child)
    return found


def insert(item: str, wait: str = "") -> str:
    """Return a quoted INSERT. With `wait`, it first sleeps in the server for ten minutes."""
    return repr(f"INSERT INTO orders (item) SELECT '{item}'{wait and ' FROM pg_sleep(600)'}")


def ended(task) -> dict:
    """Return the final state of a task that must not complete."""
    with pytest.raises(NotCompleted) as failed:
        task.result(wait_s=WAIT_S)
    return failed.value.task


@contextmanager
def running_shop(**agents: str) -> Iterator[DatabaseShop]:
    """Run the nodes, with `agents` and their further settings.

    The agent `program` is a native program, and `overlapping` is asynchronous.
    """
    with world.directory() as at, running_postgres() as server, GateSite() as site:
        config = ""
        for name, settings in agents.items():
            is_program = name.startswith("program")
            folder = at / name if is_program else at
            folder.mkdir(exist_ok=True)
            ending = "answer = answer_later\n" if name == "overlapping" else ""
            (folder / f"{name}.py").write_text(AGENT.read_text() + ending)
            kind = _PROGRAM if is_program else _PYTHON
            python = Path(sys.executable).resolve()
            config += kind.format(name=name, python=python) + _SETTINGS.format(site=site.url)
            config += f"{settings}\n"
        node = world.node(at, "shop", config)
        peer = world.node(at, "peer")
        try:
            with world.running(node, peer):
                node.trust(peer, "a2a:*", caps=("http_fetch", CAP))
                peer.trust(node)
                shop = DatabaseShop(node, peer, server, site)
                for name in agents:
                    shop.allow(name, "--url-env", "DATABASE_URL")
                yield shop
        finally:
            for gate in site.gates.values():
                gate.set()
