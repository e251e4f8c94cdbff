"""A retailer's token for a supplier's agent keeps working when the supplier changes its agent."""

from contextlib import ExitStack

import pytest

from akshi_mesh.client import NotCompleted, connect
from tests.postgres import needs_postgres, running_postgres
from tests.promises import world
from tests.promises.database_owner import LOGGED_IN, add, allow
from tests.promises.world import WAIT_S

pytestmark = [pytest.mark.slow("processes"), needs_postgres]

NATIVE = ("--tier", "2", "--no-trial")
PLAIN = ("--no-labels", "--no-trial")
NOTE = "akshi.journal.append('note', 'x') and 'written'"


@pytest.fixture(scope="module")
def firms():
    with world.directory() as parent, running_postgres() as server:
        retailer = world.node(parent, "retailer", "[clients]\nport = 0\n")
        supplier = world.node(parent, "supplier")
        with world.running(retailer, supplier):
            assert add(supplier, "orders", *NATIVE).code == 0
            assert allow(supplier, "orders", server.url(), "--url-env", "DATABASE_URL").code == 0
            assert add(retailer, "desk", "--cap", "journal", *PLAIN).code == 0
            supplier.trust(retailer, "a2a:*", caps=("postgres:stock", "journal", "a2a"))
            retailer.trust(supplier, "a2a:desk", caps=("journal",))
            relay = add(supplier, "relay", "--cap", "a2a:retailer/desk", *PLAIN)
            assert relay.code == 0, relay
            retailer.wait_linked(supplier)
            yield retailer, supplier, server


@pytest.fixture
def new_client(firms):
    def create(name, *options):
        agents = ("--allow", "a2a:supplier/*", "--allow", "a2a:desk")
        made = firms[0].must("client", "add", name, *agents, *options)
        url = made.err.partition("MCP: ")[2].split()[0].removesuffix("/mcp")
        return stack.enter_context(connect(url=url, token=made.out.strip())), made.err

    with ExitStack() as stack:
        yield create


def test_supplier_adds_a_database_and_the_retailer_changes_nothing(firms, new_client):
    _, supplier, server = firms
    shop, _ = new_client("shop", "--cap", "peer:supplier")
    listing, _ = new_client("listing", "--cap", "postgres:stock")
    for client in (shop, listing):
        assert LOGGED_IN in client.ask("supplier/orders", "login()", wait_s=WAIT_S)

    given = allow(supplier, "orders", server.url(), "--url-env", "BOOKS_URL", name="books")
    assert given.code == 0, given
    supplier.must("trust", "add", "retailer", "--cap", "postgres:books")

    assert LOGGED_IN in shop.ask("supplier/orders", "login('BOOKS_URL')", wait_s=WAIT_S)
    with pytest.raises(NotCompleted, match=f"--cap=peer:{supplier.did}"):
        listing.ask("supplier/orders", "login()", wait_s=WAIT_S)


def test_token_gains_nothing_at_home_even_through_the_supplier(firms, new_client):
    retailer, _, _ = firms
    shop, _ = new_client("home", "--cap", "peer:supplier")
    with pytest.raises(NotCompleted, match="may not use journal"):
        shop.ask("self/desk", NOTE, wait_s=WAIT_S)
    back = f"ask('retailer/desk', {NOTE!r}).why or 'written'"
    assert "may not use journal" in shop.ask("supplier/relay", back, wait_s=WAIT_S)
    assert retailer.ask("supplier/relay", back)["text"] == "'written'"
    own = retailer.type(
        "client", "add", "x", "--allow", "a2a:desk", "--cap", f"peer:{retailer.did}"
    )
    assert own.code == 2


def test_client_add_suggests_it_and_warns_before_it_cancels_tasks(new_client):
    bare, notes = new_client("bare")
    assert "--cap peer:supplier" in notes
    with pytest.raises(NotCompleted, match="may not use postgres:"):
        bare.ask("supplier/orders", "1", wait_s=WAIT_S)
    bare.send("self/desk", "akshi.task.wait(600_000)")
    _, notes = new_client("bare", "--cap", "peer:supplier")
    assert "cancels its 1 unfinished task" in notes
