"""The same code gets the same results in a jail as outside it, on each route to the server.

The exceptions are `DIFFERENCES`, which are the rows of the table in docs/spec/services.md.
"""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

import pytest

from akshi_mesh.process.config_change import changing
from tests import installs
from tests.postgres import PASSWORD, PostgresServer, needs_postgres, running_postgres
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until
from tests.services import postgres_routes
from tests.sources import ROOT
from tests.stories.shop import GateSite, jailed_under

pytestmark = [pytest.mark.slow("services"), needs_postgres, postgres_routes.needs_pgbouncer]

HERE = Path(__file__).parent
REQUIREMENTS = ("psycopg[binary]", "asyncpg", "sqlalchemy")
SERVE = """
import asyncio, sys, agent
async def serve():
    while line := await asyncio.to_thread(sys.stdin.readline):
        print(await agent.run(line), flush=True)
asyncio.run(serve())
"""
PASSWORDS = {"clerk": PASSWORD, "watcher": PASSWORD, "zoe": "Größe-茶-Zx41\u00a0harbor-\u2168"}
SETUP = f"""
CREATE ROLE zoe LOGIN PASSWORD '{PASSWORDS["zoe"]}';
CREATE ROLE watcher LOGIN PASSWORD '{PASSWORD}';
CREATE ROLE reader; GRANT reader TO clerk;
CREATE SCHEMA tenant_a; CREATE SCHEMA tenant_b;
GRANT USAGE ON SCHEMA tenant_a, tenant_b TO clerk;
"""
ROUTES = ("direct", "slow link", "proxy", "session pooler", "transaction pooler")
POOLERS = ROUTES[3:]
SCHEMA = "SELECT current_schema(), current_setting('statement_timeout')"
TENANT = {"options": "-c search_path=tenant_a -c statement_timeout=5000"}
NAME = "SHOW application_name"
REFUSED = "OperationalError"


@dataclass
class Sides:
    """The agent in a jail and as a plain program, with the same login."""

    node: world.Node
    server: PostgresServer
    ports: dict[str, int]
    site: GateSite
    python: Path
    project: Path
    program: subprocess.Popen[str] | None = None

    @property
    def log(self) -> Path:
        return self.project.parent / "outside.log"

    @contextmanager
    def connected(self, route: str, user="clerk", query="", outside_query=None) -> Iterator[None]:
        """Give both sides a URL. `outside_query` replaces a `query` that libpq does not take."""
        place = f"127.0.0.1:{self.ports[route]}/shop"
        has_tls = route in ROUTES[:2]
        ca = ("--ca-file", str(self.server.ca_file)) if has_tls else ()
        grant = ("shop", "postgres:stock", "--url", f"postgresql://{user}@{place}?{query}", *ca)
        allowed = self.node.type("agents", "allow", *grant, stdin=PASSWORDS[user].encode())
        assert allowed.code == 0, allowed
        query = query if outside_query is None else outside_query
        url = f"postgresql://{user}:{quote(PASSWORDS[user])}@{place}?{query}"
        with (
            self.log.open("w") as log,
            subprocess.Popen(
                [self.python, "-B", "-c", SERVE],
                cwd=self.project,
                env={"DATABASE_URL": url},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            ) as self.program,
        ):
            yield

    def outside(self, *call):
        print(json.dumps(call), file=self.program.stdin, flush=True)
        line = self.program.stdout.readline()
        assert line, self.log.read_text()
        return json.loads(line)

    def jailed(self, *call):
        task = self.node.ask("self/shop", json.dumps(call))
        assert task["state"] == "TASK_STATE_COMPLETED", task["why"]
        return json.loads(task["text"])

    def same(self, *call):
        """Return the result of `call`, which must be the same on both sides."""
        result = self.outside(*call)
        assert self.jailed(*call) == result, self.jail_log()
        return result

    def jail_log(self) -> str:
        return self.node.must("agents", "logs", "shop", "--json").out


@pytest.fixture(scope="module")
def sides():
    with ExitStack() as stack:
        server = stack.enter_context(running_postgres())
        server.sql(SETUP)
        ways = (
            postgres_routes.slow_link(server),
            postgres_routes.options_proxy(server),
            postgres_routes.pgbouncer(server, "session", PASSWORDS),
            postgres_routes.pgbouncer(server, "transaction", PASSWORDS),
        )
        ports = dict(zip(ROUTES, (server.port, *map(stack.enter_context, ways)), strict=True))
        site = stack.enter_context(GateSite())
        folder = stack.enter_context(world.directory())
        project = folder / "shop"
        project.mkdir()
        shutil.copy(HERE / "postgres_cases.py", project / "agent.py")
        shutil.copy(HERE / "postgres_agent.py", project)
        (project / "requirements.txt").write_text("\n".join(REQUIREMENTS))
        python = installs.install(folder / "venv", *REQUIREMENTS)
        node = world.node(folder, "node")
        stack.enter_context(world.running(node))
        node.must("agents", "add", str(project), "--tier", "2", "--url-env", "DATABASE_URL")
        with changing(node.process.config) as edit:
            edit.set((*edit.agent("shop"), "approval", "http_fetch"), True)
        node.must("agents", "allow", "shop", f"http_fetch:private POST {site.url}")
        yield Sides(node, server, ports, site, python, project)


@pytest.fixture(params=ROUTES)
def route(request, sides):
    with sides.connected(request.param):
        yield request.param


def test_order_that_waits_through_a_reload_is_sent_and_written_once(sides, route):
    def pending():
        return sides.node.must("approvals", "list", "--json").objects

    sides.server.sql("TRUNCATE orders")
    sides.site.posts.clear()
    call = ("order", f"{sides.site.url}/orders")
    task = sides.node.process.client.send("self/shop", json.dumps(call))
    wait_until(pending, "approval")
    with (sides.project / "agent.py").open("a") as source:
        source.write("# the next version\n")
    sides.node.must("agents", "reload", "shop", "--approve")
    sides.node.must("approvals", "approve", pending()[0]["id"])
    assert json.loads(task.result(wait_s=WAIT_S)) == sides.outside(*call) == ["approved"]
    assert (len(sides.site.posts), sides.server.sql("SELECT count(*) FROM orders")) == (2, "2")


def test_settings_have_the_same_effect(sides, route):
    settings = {"default_transaction_read_only": "on", "jit": "on", "app.city": r"Zür ich\ "}
    sql = "SELECT " + ", ".join(f"current_setting('{name}', true)" for name in settings)
    options = r"-c default_transaction_read_only=on --jit=on -capp.city=Zür\ ich\\\ "
    tenant = sides.same("row", SCHEMA, TENANT)
    in_options = sides.same("row", sql, {"options": options})
    as_parameters = sides.same("asyncpg_row", sql, {"server_settings": settings})
    assert sides.same("row", NAME, {"application_name": "a b"}) == ["a b"]
    if route in POOLERS:
        assert sides.same("refusal", {"jit": "off"}) == ["08P01", ["jit"]]
    else:
        assert tenant == ["tenant_a", "5s"]
        assert in_options == list(settings.values())
        assert as_parameters == (["off", "off", None] if route == "proxy" else in_options)


def wait_closed(pids, inode):
    """Wait until a driver has closed its socket. A task that asked would let the close pass."""

    def is_open():
        for link in (link for pid in pids for link in Path(f"/proc/{pid}/fd").glob("*")):
            with suppress(OSError):
                if link.readlink().name == f"socket:[{inode}]":
                    return True
        return False

    wait_until(lambda: not is_open(), "close")


def test_pool_reconnects_after_the_server_closes_between_tasks(sides, route):
    for run in (sides.outside, sides.jailed):
        backend, inode = run("open_pool")
        sides.server.sql(f"SELECT pg_terminate_backend({backend}, {int(WAIT_S * 1000)})")
        if route != "transaction pooler":  # which keeps its client, and replaces the server
            wait_closed([sides.program.pid, *jailed_under(sides.node.pid)], inode)
        assert run("use_pool") == 10


# A transaction pooler loses their temporary tables and prepared statements, outside the jail too.
@pytest.mark.parametrize("route", ROUTES[:-1], indirect=True)
def test_drivers_give_the_same_results(sides, route):
    names = ["psycopg3_transactions", "psycopg3_copy", "asyncpg_copy", "asyncpg_transactions"]
    if route not in POOLERS:  # which make up process IDs
        names.append("psycopg3_cancel")
    for name in (*names, "sqlalchemy_threads"):
        assert not isinstance(sides.same(name), str), name


@pytest.mark.parametrize("route", ROUTES)
def test_pasted_url_and_password_that_is_not_ascii_work(sides, route):
    query = "connect_timeout=20&application_name=my%20shop"
    with sides.connected(route, "zoe", f"{query}&pgbouncer=true", outside_query=query):
        assert sides.same("row", NAME, {}) == ["my shop"]


@pytest.mark.parametrize("route", ROUTES[:3])
def test_options_in_the_url_apply(sides, route):
    with sides.connected(route, query=f"options={quote(TENANT['options'])}"):
        assert sides.same("row", SCHEMA, {}) == ["tenant_a", "5s"]


@pytest.mark.parametrize("route", ROUTES[:2])
@pytest.mark.parametrize("mode", ["require", "disable"])
def test_driver_may_choose_its_sslmode(sides, route, mode):
    with sides.connected(route):
        assert sides.same("row", "SELECT 1", {"sslmode": mode}) == [1]
        assert sides.same("asyncpg_row", "SELECT 1", {"ssl": mode}) == [1]


@pytest.mark.parametrize("route", ROUTES)
def test_role_in_a_predefined_one_is_refused_until_the_hint_is_run(sides, route):
    with sides.connected(route, "watcher"):
        sides.server.sql("GRANT pg_monitor TO watcher")
        assert sides.jailed("row", "SELECT 1", {}) == REFUSED
        shown = sides.node.type("status")
        revoke = 'REVOKE "pg_monitor" FROM "watcher";'
        assert revoke in shown.out + shown.err
        sides.server.sql(revoke)
        assert sides.same("row", "SELECT 1", {}) == [1]


def test_driver_in_the_jail_can_verify_the_node(sides):
    with sides.connected("direct"):
        arguments = {"sslmode": "verify-full", "sslrootcert": "system"}
        assert sides.jailed("row", "SELECT 1", arguments) == [1]


@dataclass(frozen=True)
class Difference:
    call: tuple
    outside: object
    jailed: object
    user: str = "clerk"
    query: str = ""
    grant: str = ""  # a role that the user has for this call


WHO = "SELECT current_user::text, current_database()"
OWN_CA = object()
DIFFERENCES = {
    "Names another user or database": Difference(
        ("row", WHO, {"user": "quoter", "dbname": "postgres"}),
        ["quoter", "postgres"],
        ["clerk", "shop"],
    ),
    "Sets `role` when it connects": Difference(
        ("row", WHO, {"options": "-c role=reader"}), ["reader", "shop"], REFUSED
    ),
    "Passes a setting that `--url` also has": Difference(
        ("row", SCHEMA, TENANT),
        ["tenant_a", "5s"],
        ["tenant_b", "5s"],
        query="options=--search_path%3Dtenant_b",
    ),
    "Requires channel binding": Difference(
        ("row", "SELECT 1", {"channel_binding": "require"}), [1], REFUSED
    ),
    "Verifies the server with its own CA file": Difference(
        ("row_with_own_ca", OWN_CA), [1], REFUSED
    ),
    "Reads the text of a failed login": Difference(
        ("failed_login",),
        ["22023", 'invalid value for parameter "TimeZone": "Nowhere/Land"'],
        [
            "22023",
            "akshi-node: the database server rejected one of the settings "
            "client_encoding, timezone",
        ],
    ),
    "Uses a role that is in `pg_monitor`": Difference(
        ("row", "SELECT 1", {}), [1], REFUSED, user="watcher", grant="pg_monitor"
    ),
}


@pytest.mark.parametrize("name", DIFFERENCES)
def test_documented_difference_is_real(sides, name):
    case = DIFFERENCES[name]
    call = [sides.server.ca_file.read_text() if part is OWN_CA else part for part in case.call]
    with sides.connected("direct", case.user, case.query), ExitStack() as stack:
        if case.grant:
            sides.server.sql(f"GRANT {case.grant} TO {case.user}")
            stack.callback(sides.server.sql, f"REVOKE {case.grant} FROM {case.user}")
        assert (sides.outside(*call), sides.jailed(*call)) == (case.outside, case.jailed)


def test_specification_lists_exactly_these_differences():
    page = (ROOT / "docs/spec/services.md").read_text()
    heading = "## PostgreSQL: differences from a direct connection\n"
    section = page.partition(heading)[2].partition("\n#")[0]
    rows = [line.split(" | ")[0][2:] for line in section.splitlines() if line.startswith("|")]
    assert rows[2:] == list(DIFFERENCES)
