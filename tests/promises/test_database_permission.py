"""No sender and no deployed code reaches a database until its owner names it."""

import json

import pytest

from akshi_mesh.api.errors import ControlError
from akshi_mesh.client import NotCompleted, connect
from akshi_mesh.features.agents import operations
from akshi_mesh.process.uploads import Uploads
from tests.postgres import needs_postgres, running_postgres
from tests.promises import world
from tests.promises.database_owner import LOGGED_IN, add, allow, ask

pytestmark = [pytest.mark.slow("processes"), needs_postgres]

NO_CAP = "may not use postgres:stock"
DELEGATE = "ask('self/quoter', 'login()')"
URL_ENV = ("--url-env", "DATABASE_URL")


def assert_refused(said):
    assert NO_CAP in said
    assert LOGGED_IN not in said


@pytest.fixture(scope="module")
def server():
    with running_postgres() as server:
        yield server


@pytest.fixture(scope="module")
def shop(server):
    with world.directory() as parent:
        node = world.node(parent, "shop", "[clients]\nport = 0\n")
        add(node, "quoter", "--tier", "2", "--no-trial")
        add(node, "front", "--tier", "2", "--no-trial", "--cap", "a2a:self/*")
        assert allow(node, "quoter", server.url(), *URL_ENV).code == 0
        with world.running(node):
            yield node


@pytest.fixture
def peer(shop, request):
    node = world.node(shop.home.parent, request.node.name.split("_")[1])
    with world.running(node):
        yield node


def test_peer_needs_the_permission_in_its_entry_scope_and_subtasks(shop, peer):
    shop.trust(peer, "a2a:*", address=False, caps=("a2a", "database"))
    peer.trust(shop)
    assert "--cap postgres:stock" in ask(peer, "shop/quoter")
    assert_refused(ask(peer, "shop/quoter", "login()", "--scope", "postgres:stock"))
    assert_refused(ask(peer, "shop/front", DELEGATE))

    shop.must("trust", "add", peer.did, "--cap", "postgres:stock")
    assert LOGGED_IN in ask(peer, "shop/quoter", "login()", "--scope", "postgres:stock")
    assert LOGGED_IN in ask(peer, "shop/front", DELEGATE)
    assert_refused(ask(peer, "shop/quoter", "login()", "--scope", "a2a"))
    assert_refused(ask(peer, "shop/front", DELEGATE, "--scope", "a2a"))

    text = "print('begun', flush=True), __import__('time').sleep(250)"
    task = peer.process.client.send("shop/quoter", text)
    world.wait_until(lambda: "begun" in shop.must("agents", "logs", "quoter").out, "the task")
    shop.must("trust", "remove", peer.did, "--cap", "postgres:stock")
    with pytest.raises(NotCompleted, match=NO_CAP):
        task.result(wait_s=world.WAIT_S)


def test_holder_of_a_grant_needs_the_permission(shop, peer):
    def use_grant(cap):
        terms = ("--allow", "a2a:quoter", "--until", "1h", "--cap", cap)
        token = shop.home.parent / "token"
        token.write_text(shop.must("grant", "make", peer.did, *terms).out)
        peer.must("grant", "use", str(token))

    use_grant("database")
    peer.trust(shop)
    assert_refused(ask(peer, "shop/quoter"))
    use_grant("postgres:stock")
    world.wait_until(lambda: LOGGED_IN in ask(peer, "shop/quoter"), "the second grant")


def test_device_lacks_the_permission_until_it_is_named(shop, peer):
    line = shop.must("devices", "add", "laptop", "--own-name", "shop").out
    assert peer.join(line, "--accept").code == 0
    world.wait_until(lambda: NO_CAP in ask(peer, "shop/quoter"), "the device's role")

    shop.must("trust", "add", "laptop", "--cap", "postgres:stock")
    assert LOGGED_IN in ask(peer, "shop/quoter")


@pytest.mark.parametrize("database", ["stock", "orders"])
def test_client_needs_the_permission(shop, database):
    terms = ("--allow", "a2a:*", "--cap", "a2a", "--cap", f"postgres:{database}")
    (made,) = shop.must("client", "add", database, *terms, "--json").objects
    with connect(made["mcp_url"].removesuffix("/mcp"), token=made["token"]) as client:
        for target, text in (("self/quoter", "login()"), ("self/front", DELEGATE)):
            try:
                said = client.ask(target, text)
            except NotCompleted as failure:
                said = str(failure)
            assert (LOGGED_IN in said, NO_CAP in said) == (database == "stock", database != "stock")


def test_deployer_needs_approval_to_replace_or_remove_the_agent(shop, peer, server):
    def pack(version):
        path = shop.home.parent / f"guest-{version}.akshi"
        peer.must("agents", "pack", "guest", "--version", version, "--out", str(path))
        return path

    def approve(why):
        def requests():
            found = shop.must("approvals", "list", "--json").objects
            return [request for request in found if why in json.dumps(request)]

        world.wait_until(requests, why)
        shop.must("approvals", "approve", requests()[0]["id"])

    def versions():
        agents = shop.must("agents", "list", "--json").objects
        return [agent["version"] for agent in agents if agent["name"] == "guest"]

    shop.trust(peer, address=False)
    peer.trust(shop)
    shop.must("deploy", "allow", peer.name, "--agent", "guest", "--tier", "2", "--mount")
    add(peer, "guest", "--tier", "2", "--no-trial")
    peer.must("agents", "deploy", str(pack("1")), "--to", "shop")
    assert "labels are now on" in allow(shop, "guest", server.url(), *URL_ENV).err
    assert LOGGED_IN in ask(shop, "self/guest")

    # A deployment that was reviewed before the grant must be reviewed again.
    second = pack("2")
    client = shop.process.client
    upload = Uploads(shop.process.home).put(second.read_bytes())
    with pytest.raises(ControlError, match="new database"):
        client.call(operations.update, upload, deployer=peer.did, tier=2)
    with pytest.raises(ControlError, match="new database"):
        client.call(operations.remove, "guest", deployer=peer.did)

    peer.type("agents", "deploy", str(second), "--to", "shop", "--wait", "0")
    approve("the new code gets your database postgres:stock")
    world.wait_until(lambda: versions() == ["2"], "the update")
    peer.type("agents", "remove", "guest", "--to", "shop", "--wait", "0", "--yes")
    approve("the agent has your database postgres:stock")
    world.wait_until(lambda: not versions(), "the removal")
