"""A removed name leaves only what is declared, and then behaves like a name that was never used.

Each test gives an owner a unique name and unique text on a real node, uses it, and removes it. It
then searches every table and every file, also outside the home.
"""

import json
import secrets
import socket
from contextlib import closing, suppress

import pytest

from akshi_mesh.api.errors import Denied, PositionLost
from akshi_mesh.client import connect
from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.mcp import operations as mcp
from akshi_mesh.features.records import operations as records
from akshi_mesh.features.secrets import operations as vault
from akshi_mesh.process.server_folders import server_data_folder
from akshi_mesh.storage.catalog import AGENT, CATALOG, CLIENT, JOURNAL, PEER, SCHEDULE, SECRET
from akshi_mesh.storage.leftovers import leftovers
from akshi_mesh.storage.stored_files import IN_HOME
from identity.keys import SigningKey
from sync.storage.database import Database
from tests.promises import world

pytestmark = pytest.mark.slow
DIARIST = """import akshi

def answer(task):
    print(task.text)
    akshi.journal.append("said", task.text)
    return "{}"
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory, pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_DATA_HOME", str(directory / "data"))
        helper = write_agent(directory, "helper", "done")
        config = world.agent("helper", helper, capabilities=["a2a", "journal"], peers=[])
        node = world.node(directory, "node", config)
        with world.running(node):
            yield node


@pytest.fixture
def silent_url():
    """The URL of a port that this test holds, and that refuses connections."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{held.getsockname()[1]}"


def unique():
    return f"zq{secrets.token_hex(7)}"


def write_agent(directory, file, reply):
    path = directory / f"{file}.py"
    path.write_text(DIARIST.format(reply))
    return path


def call(node, operation, *arguments, **options):
    return node.process.client.call(operation, *arguments, **options)


def places_with(node, marker):
    """Return the tables and files that have `marker`. A file of the home has its declared name."""
    with closing(Database.read_only(str(node.home / "node.db"))) as database:
        rows = {table: database.rows(f"SELECT * FROM {table}") for table in CATALOG}
    found = {table for table in rows if marker in str(rows[table])}
    for path in node.home.parent.rglob("*"):
        name = declared_name(node, path)
        if name in ("node.db", "node.db-*"):
            continue
        if marker in path.name or marker.encode() in content(path):
            found.add(name)
    return found


def content(path):
    try:
        return path.read_bytes() if path.is_file() else b""
    except FileNotFoundError:  # the node has just deleted it
        return b""


def declared_name(node, path):
    if not path.is_relative_to(node.home) or path in (node.home, node.home / "security"):
        return str(path)
    below = path.relative_to(node.home)
    names = [key for key in IN_HOME for part in (below, *below.parents) if part.full_match(key)]
    assert names, f"declare {below} in stored_files.py"
    return names[0]


def assert_only_leftovers(node, owner, name, text=None):
    def undeclared():
        return places_with(node, name) - leftovers(owner).keys()

    with suppress(AssertionError):  # some rows go at a service's next poll
        world.wait_until(lambda: not undeclared(), "end of the name")
    assert not undeclared()
    if text:
        assert places_with(node, text) == set()


def configure(node, text):
    """Add an agent by hand, which approves its code only if the name is new."""
    with (node.home / "runtime.toml").open("a") as file:
        file.write(f"\n{text}")
    node.must("reload")


def with_server(name, source, url):
    server = f'[[agents.mcp_servers]]\nname = "tools"\nurl = "{url}/mcp"\ntools = ["*"]\n'
    return world.agent(name, source, capabilities=["journal", "mcp"]) + server


def use_server(node, agent, url, text):
    """Sign in, confirm a tool as read-only, and store a file as a local server would."""
    client = mcp.OAuthClient(
        server_url=f"{url}/mcp",
        issuer=url,
        token_endpoint=f"{url}/token",
        client_id=text,
        auth_method="client_secret_post",
        resource="",
        scope="",
        renews=True,
    )
    tokens = mcp.OAuthTokens(access_token=unique(), refresh_token=unique(), client_secret=unique())
    call(node, mcp.finish_login, agent, "tools", client, tokens)
    tool = json.dumps({"name": "look", "description": text, "inputSchema": {"type": "object"}})
    call(node, mcp.pin, agent, "tools", [tool], reads=["look"])
    folder = server_data_folder(node.process.home, agent, "tools")
    folder.mkdir(parents=True)
    (folder / "memory.json").write_text(text)
    return folder


def secrets_of(node, name):
    return {secret.name for secret in call(node, vault.list_) if name in secret.name}


@pytest.mark.parametrize("is_removed_first", [False, True])
def test_purged_agent(node, silent_url, is_removed_first):
    name, text, theirs = unique(), unique(), unique()
    directory = node.home.parent
    configure(node, with_server(name, write_agent(directory, "first", "old"), silent_url))
    neighbor = f"{name[:-1]}-2"
    configure(node, with_server(neighbor, directory / "first.py", silent_url))
    folder = use_server(node, name, silent_url, text)
    use_server(node, neighbor, silent_url, theirs)
    their_places = places_with(node, theirs)
    node.must("task", "send", f"self/{name}", text, "--conversation", "chat")
    node.must("schedule", "add", name, text, "--every", "5h")
    if is_removed_first:
        node.must("agents", "remove", name, "--yes")
        assert folder.exists()
        assert len(secrets_of(node, name)) == 3
    for _ in range(2):
        node.must("agents", "remove", name, "--purge", "--yes")
    assert_only_leftovers(node, AGENT, name)
    assert secrets_of(node, name) == set()
    node.must("task", "remove", f"self/{name}", "--conversation", "chat", "--yes")
    assert places_with(node, text) == set()
    assert places_with(node, theirs) == their_places
    assert len(secrets_of(node, neighbor)) == 3

    configure(node, with_server(name, write_agent(directory, "second", "new"), silent_url))
    assert node.must("task", "send", f"self/{name}", "Hello").out.strip() == "new"
    assert call(node, mcp.begin_login, name, "tools").client is None


def test_removed_journal(node):
    name, record, text = unique(), unique(), unique()
    for number in range(3):
        call(node, records.update, name, f"{record}-{number}", {"note": text})
    call(node, records.delete, name, f"{record}-2")
    notes = node.process.client.records(name)
    position = notes.find(order_by="note").position
    node.must("journal", "remove", name, "--yes")
    assert_only_leftovers(node, JOURNAL, name, text)
    assert places_with(node, record) == set()
    assert record.encode() not in b"".join(map(content, node.home.glob("node.db*")))

    for number in range(5):
        call(node, records.update, name, f"new-{number}", {"note": "new"})
    assert len(notes.find(order_by="note")) == 5
    assert len(list(notes.watch(wait=False))) == 5
    with pytest.raises(PositionLost):
        list(notes.watch(after=position, wait=False))


def test_removed_client(node):
    name = unique()

    def add_client():
        allow = ["journal-write:orders", "a2a:helper"]
        new = call(node, clients.add, name, allow=allow, caps=["journal"])
        return connect(new.mcp_url.removesuffix("/mcp"), token=new.token)

    def append(client, text):
        return client.append("orders", text, idempotency_key="order-1")

    with add_client() as client:
        first = append(client, "first")
        client.send("self/helper", "Hello", message_id="order-1").result()
    with add_client() as client:  # a replaced token
        assert append(client, "first") == first
    node.must("client", "remove", name)
    assert_only_leftovers(node, CLIENT, name)

    with add_client() as client:
        assert append(client, "second") != first
        with pytest.raises(Denied, match="an earlier token"):  # it never gets the old result
            client.send("self/helper", "Hello", message_id="order-1")


def test_removed_peer(node):
    name = unique()
    old, new = (str(SigningKey(secrets.token_bytes(32)).did) for _ in range(2))
    node.must("trust", "add", old, "--name", name, "--allow", "a2a:helper")
    caller = world.agent(
        "caller", node.home.parent / "helper.py", capabilities=["a2a"], peers=[f"{name}/clerk"]
    )
    route = f'[[router.routes]]\nname = "far"\nprovider = "openai"\nmodel = "m"\nnode = "{name}"\n'
    configure(node, caller + route)
    removal = node.must("trust", "remove", name)
    assert f"agents deny caller a2a:{name}/clerk" in removal.err
    assert "models remove far" in removal.err
    assert_only_leftovers(node, PEER, name)

    for command in (("trust", "add", new), ("invite",)):
        refusal = node.type(*command, "--name", name)
        assert refusal.code
        assert f"{name}/clerk" in refusal.err
    node.must("invite", "--name", name, "--inherit")
    node.must("trust", "add", old, "--name", name)
    node.must("trust", "remove", name)
    node.must("trust", "add", new, "--name", name, "--inherit")
    assert node.must("trust", "show", name, "--json").objects[0]["allow"] == []
    node.must("agents", "deny", "caller", f"a2a:{name}/clerk")
    node.must("models", "remove", "far")
    assert "refers" not in node.must("trust", "remove", new).err
    node.must("trust", "add", old, "--name", name)


def test_removed_schedule(node):
    name, text = unique(), unique()

    def listed():
        found = node.must("schedule", "list", "--json").objects
        return next(schedule for schedule in found if name in str(schedule))

    node.must("schedule", "add", "helper", text, "--every", "5h", "--name", name)
    fresh = listed()
    node.must("schedule", "run", f"helper/{name}")
    node.must("schedule", "remove", f"helper/{name}")
    assert_only_leftovers(node, SCHEDULE, name)
    node.must("schedule", "add", "helper", text, "--every", "5h", "--name", name)
    times = {key for key in fresh if key.endswith("_ms") and fresh[key]}
    assert {key for key, value in listed().items() if value != fresh[key]} <= times


def test_removed_secret(node, silent_url):
    name, text = unique(), unique()
    call(node, vault.set_, name, text, endpoints=[f"{silent_url}/old"], agent="helper")
    node.must("secrets", "revoke", name, "--endpoint", f"{silent_url}/old")
    node.must("secrets", "remove", name)
    assert_only_leftovers(node, SECRET, name, text)
    (new,) = call(node, vault.set_, name, unique(), endpoints=[f"{silent_url}/new"])
    assert not new.agent
    assert "/old" not in str(new)
