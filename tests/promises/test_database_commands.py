"""The owner grants, inspects, rotates and removes a database, against a real PostgreSQL."""

import re
import tomllib
from contextlib import suppress
from pathlib import Path

import pytest

from akshi_mesh.features.dashboard import operations as dashboard
from tests.postgres import PASSWORD, needs_postgres, running_postgres
from tests.promises import world
from tests.promises.database_owner import AGENT, LOGGED_IN, add, allow, ask
from tests.stories.own_devices import browser

pytestmark = [pytest.mark.slow("processes"), needs_postgres]

NATIVE = ("--tier", "2", "--no-trial")
EAGER = f"{AGENT}URL = os.environ['DATABASE_URL']\n"  # it reads the variable as it starts
URL_ENV = ("--url-env", "DATABASE_URL")


@pytest.fixture(scope="module")
def server():
    with running_postgres() as server:
        yield server


@pytest.fixture(scope="module")
def node():
    with world.directory() as parent:
        node = world.node(parent, "shop")
        with world.running(node):
            yield node


@pytest.fixture
def stopped():
    with world.directory() as parent:
        node = world.node(parent, "stopped")
        assert add(node, "quoter", *NATIVE).code == 0
        yield node


def table_of(node, name):
    agents = tomllib.loads(node.process.config.read_text())["agents"]
    return next(agent for agent in agents if agent["name"] == name)


def secrets_of(node, agent):
    rows = node.must("secrets", "list", "--json").objects
    return [row["name"] for row in rows if row["agent"] == agent]


def test_reserved_variable_is_filled_by_the_grant_and_never_by_the_shell(node, server, monkeypatch):
    monkeypatch.setenv("DATABASE_URL", "postgresql://me:hunter2@elsewhere/db")
    source = f"{EAGER}EXAMPLE = 'postgresql://'"
    assert "--url-env DATABASE_URL" in add(node, "quoter", "--tier", "2", source=source).err
    added = add(node, "quoter", "--tier", "2", *URL_ENV, source=source)
    assert "agents allow quoter postgres:NAME" in added.err

    given = allow(node, "quoter", server.url(), "--retry")

    assert "role quoter can read 2 tables and change none" in given.err
    assert "$DATABASE_URL" in given.err
    assert LOGGED_IN in ask(node, "self/quoter")
    assert secrets_of(node, "quoter") == ["postgres.quoter.stock"]
    shown = node.must("agents", "show", "quoter").out
    assert f"quoter@127.0.0.1:{server.port}/shop" in shown.replace("localhost", "127.0.0.1")
    assert "postgres" in node.must("agents", "caps", "quoter").out
    for path in filter(Path.is_file, node.home.rglob("*")):
        with suppress(FileNotFoundError):  # the running node has deleted it
            assert not re.search(f"{PASSWORD}|hunter2".encode(), path.read_bytes()), path


def test_failed_login_has_its_remedy_in_status_until_a_login_works(node, server):
    server.sql("CREATE ROLE rotating LOGIN PASSWORD 'shop'")
    add(node, "rotating", *NATIVE)
    given = allow(node, "rotating", server.url("rotating"), *URL_ENV, password="shop")
    assert "fewer than 16 characters" in given.err
    assert node.must("task", "send", "self/rotating", "'Workshop'").out == "'Workshop'\n"

    server.sql("ALTER ROLE rotating PASSWORD 'tea'")
    assert "28P01" in ask(node, "self/rotating")
    remedy = "akshi-node secrets rotate postgres.rotating.stock"
    assert remedy in node.must("status").err
    assert remedy in node.must("agents", "show", "rotating").err
    with browser(node.process.client.call(dashboard.open_)) as web:
        assert "secrets rotate postgres.rotating.stock" in web.get("/agents/rotating").text

    rotated = node.type(*remedy.split()[1:], stdin=b"tea\n")
    assert "to log in to postgres:stock" in rotated.out
    assert LOGGED_IN in ask(node, "self/rotating")
    assert "rotating" not in node.must("status").err

    node.must("secrets", "revoke", "postgres.rotating.stock")
    assert "secrets restore postgres.rotating.stock" in node.must("status").err
    assert "still revoked" in allow(node, "rotating", None, password="tea").err
    assert LOGGED_IN not in ask(node, "self/rotating")
    node.must("secrets", "restore", "postgres.rotating.stock")
    assert LOGGED_IN in ask(node, "self/rotating")

    with browser(node.process.client.call(dashboard.open_)) as web:
        page = web.get("/agents/rotating").text
        assert 'name="right" value="postgres:stock"' in page
        form = {
            "csrf": re.search(r'name="csrf" value="([^"]*)"', page)[1],
            "right": "postgres:stock",
        }
        web.post("/agents/rotating/deny", data=form)
    assert secrets_of(node, "rotating") == []
    assert LOGGED_IN not in ask(node, "self/rotating")


def test_bad_grant_changes_nothing(stopped, server):
    server.sql(f"CREATE ROLE boss LOGIN SUPERUSER PASSWORD '{PASSWORD}'")
    add(stopped, "wasm", "--no-trial")
    before = stopped.process.config.read_text()
    url = server.url()
    attempts = {
        "has a password": allow(stopped, "quoter", url.replace("quoter@", "quoter:hunter2@")),
        "with --url": stopped.type("agents", "allow", "quoter", "postgresql://q:hunter2@h/db"),
        "needs an address": allow(stopped, "quoter", None),
        "password": allow(stopped, "quoter", url, password="hunter2"),
        "no password of quoter": allow(stopped, "quoter", url, password=""),
        "CREATE ROLE": allow(stopped, "quoter", server.url("boss")),
        "agents reload wasm --approve --tier 2": allow(stopped, "wasm", url),
        "one database": allow(stopped, "quoter", url, name="*"),
        "PATH is reserved": allow(stopped, "quoter", url, "--url-env", "PATH"),
        "no such file": allow(stopped, "quoter", url, "--ca-file", "absent.pem"),
        "--write does not apply": allow(stopped, "quoter", url, "--write"),
        "of its own": allow(stopped, "quoter", url, "journal"),
        "only applies to postgres": stopped.type("agents", "allow", "quoter", "journal", "--retry"),
        "has no database": stopped.type("agents", "deny", "quoter", "postgres:stock"),
        "add the agent first": add(stopped, "other", *NATIVE, "--cap", "postgres:stock"),
        "--url-env only applies": add(stopped, "other", "--no-trial", *URL_ENV),
    }

    for words, attempt in attempts.items():
        assert attempt.code == 2, attempt
        assert words in attempt.err, attempt
        assert "hunter2" not in attempt.err
        assert "\\n" not in attempt.err  # a hint is one line, so that it can be copied
    assert stopped.process.config.read_text() == before
    assert secrets_of(stopped, "quoter") == []


def test_rules_come_and_go_with_their_database(stopped, server):
    allow(stopped, "quoter", server.url())
    assert "labels" not in table_of(stopped, "quoter")
    stopped.must("agents", "labels", "quoter", "--on")
    assert table_of(stopped, "quoter")["labels"]["allow"] == ["use postgres:stock"]
    widest = "agents labels quoter --allow 'use postgres:stock to *'"
    assert widest in stopped.must("agents", "allow", "quoter", "journal:notes").err

    second = allow(stopped, "quoter", server.url("clerk"), "--retry", name="orders")
    assert "'use postgres:orders' lets" in second.err
    assert "may write twice" in second.err
    assert widest in second.err
    stopped.must("agents", "labels", "quoter", "--allow", "use postgres:stock to *")

    stopped.must("agents", "deny", "quoter", "postgres:stock")
    assert table_of(stopped, "quoter")["labels"]["allow"] == ["use postgres:orders"]
    assert secrets_of(stopped, "quoter") == ["postgres.quoter.orders"]


def test_turning_labels_on_names_the_rule_that_a_second_source_needs(stopped, server):
    allow(stopped, "quoter", server.url())
    stopped.must("agents", "allow", "quoter", "journal:notes")
    turn_on = ("agents", "labels", "quoter", "--on")

    assert "agents labels quoter --allow 'use postgres:stock to *'" in stopped.must(*turn_on).err
    assert "hint" not in stopped.must(*turn_on, "--allow", "use postgres:stock to *").err


def test_retry_stays_unless_the_url_is_given_again(stopped, server):
    allow(stopped, "quoter", server.url(), "--retry", *URL_ENV)
    allow(stopped, "quoter", None)
    assert table_of(stopped, "quoter")["postgres"][0]["retry"]

    allow(stopped, "quoter", server.url("clerk"))
    (grant,) = table_of(stopped, "quoter")["postgres"]
    assert (grant.get("retry"), grant["url_env"]) == (None, "DATABASE_URL")


def test_edited_url_does_not_get_the_password(node, server):
    add(node, "edited", *NATIVE)
    allow(node, "edited", server.url("clerk"), *URL_ENV, name="mine")
    config = node.process.config
    config.write_text(config.read_text().replace("//clerk@", "//quoter@"))  # same password
    node.must("reload")

    assert LOGGED_IN not in ask(node, "self/edited")
    assert "secrets set postgres.edited.mine" in node.must("status").err
    node.type("secrets", "set", "postgres.edited.mine", stdin=PASSWORD.encode())
    assert LOGGED_IN in ask(node, "self/edited")


@pytest.mark.job("services")
def test_restored_backup_logs_in_and_agents_dev_uses_the_grant(stopped, server, monkeypatch):
    server.sql("CREATE ROLE restored LOGIN PASSWORD 'shop'")
    allow(stopped, "quoter", server.url("restored"), *URL_ENV, password="shop")
    passphrase = stopped.home.parent / "passphrase"
    passphrase.write_text("correct horse battery staple")
    passphrase.chmod(0o600)
    monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
    backup = str(stopped.home.parent / "backup")
    stopped.must("backup", backup)
    home = stopped.home.parent / "new"
    restored = world.typed(home, "restore", backup, "--keep-access")
    assert restored.code == 0, restored

    (agent,) = tomllib.loads((home / "runtime.toml").read_text())["agents"]
    source = str(home / agent["source"])
    ran = world.typed(home, "agents", "dev", source, "login()", "--check")
    assert LOGGED_IN in ran.out, ran


@pytest.mark.job("services")
def test_program_and_package_can_read_a_reserved_variable_as_they_start(node, server):
    folder = node.home.parent / "program"
    folder.mkdir()
    program = EAGER.replace("import akshi", "import akshi_agent") + "akshi_agent.serve(answer)"
    (folder / "main.py").write_text(program)
    (folder / ".env").write_text("DATABASE_URL=postgresql://localhost/shop\n")
    native = ("--tier", "2", "--command", "python3 main.py", "--copy-env", ".env")
    assert "reserves it" in node.must("agents", "add", str(folder), *native, *URL_ENV).err

    assert add(node, "packed", *NATIVE, source=EAGER).code == 0
    package = str(node.home.parent / "packed.akshi")
    node.must("agents", "pack", "packed", "--version", "1", "--out", package)
    node.must("agents", "add", package, "--name", "installed", "--tier", "2", *URL_ENV)

    for agent in ("program", "installed"):
        assert allow(node, agent, server.url()).code == 0
        assert LOGGED_IN in ask(node, f"self/{agent}")
