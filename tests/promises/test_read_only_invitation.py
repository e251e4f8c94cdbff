"""A node that was invited as a reader stays one, whoever writes on it and whatever restarts."""

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.client import connect
from akshi_mesh.features.journal import operations as journals
from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("processes")

AGENT = """
import akshi

def answer(task):
    try:
        eval(task.text)
    except akshi.Fault as fault:
        return f"{fault.code}: {fault}"
    return "written"
"""
AGENT_WRITES = (
    "akshi.journal.open('prices').append('tea', '0')",
    "akshi.records('prices').update('tea', {'eur': 0})",
)


def texts(node):
    page = node.process.client.call(journals.read, "prices")
    return [entry["text"] for entry in page["entries"]]


def test_reader_is_refused_offline_after_both_nodes_have_restarted():
    with world.directory() as parent:
        hub = world.node(parent, "hub")
        shop = world.node(parent, "shop", "[clients]\nport = 0\n")
        with world.running(hub, shop):
            line = hub.must("invite", "--name", "shop", "--read-only", "prices").out
            hub.process.kill()
            hub.start(listen=hub.address)
            joined = shop.join(line, "--name", "hub")
            assert "there, this node may: reader:prices" in joined.out
            for node in (hub, shop):
                (listed,) = node.must("invite", "list", "--json").objects
                assert set(listed["allow"]) - {"downstream:prices"} == {"reader:prices"}
            hub.process.kill()
            shop.process.kill()
            shop.start(listen=shop.address)

            refused = shop.type("journal", "append", "prices", "tea 0")
            assert refused.code == 3
            (app,) = shop.must(
                "client", "add", "app", "--allow=journal-write:prices", "--json"
            ).objects
            url = app["mcp_url"].removesuffix("/mcp")
            with connect(url=url, token=app["token"]) as client, pytest.raises(Denied):
                client.call(journals.append, "prices", "tea 0")
            source = parent / "clerk.py"
            source.write_text(AGENT)
            shop.must("agents", "add", str(source), "--no-trial")
            shop.must("agents", "allow", "clerk", "journal:prices", "--write")
            for write in AGENT_WRITES:
                said = shop.must("task", "send", "self/clerk", write).out
                assert said.startswith("not-allowed")
                assert "read-only" in said

            hub.start(listen=hub.address)
            hub.must(*refused.err.partition("run: akshi-node ")[2].split())
            wait_until(
                lambda: shop.type("journal", "append", "prices", "tea 4").code == 0, "a write"
            )
            wait_until(lambda: texts(hub) == texts(shop) == ["tea 4"], "the same entries")
