"""A new agent in runtime.toml does not publish its journal by having a shared journal's name."""

import pytest

from akshi_mesh.features.node import operations as node_api
from identity.keys import SigningKey
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


def scribe(name, **options):
    return world.agent(name, "scribe", capabilities=["journal"], **options)


def agents_of(node):
    """Return each agent's status, once none is starting."""

    def infos():
        return {info["name"]: info for info in node.process.client.call(node_api.status)["agents"]}

    world.wait_until(lambda: all(info["state"] != "starting" for info in infos().values()), "start")
    return infos()


def test_new_agent_with_the_name_of_a_shared_journal_does_not_start():
    with world.directory() as at, world.running(node := world.node(at, "desk", scribe("old"))):
        names = ("old", "prices", "reloaded", "meant", "silent")
        rights = [word for name in names for word in ("--allow", f"journal:{name}")]
        node.must("trust", "add", str(SigningKey(bytes(32)).did), "--name", "bob", *rights)
        node.wait_agents_ready()
        with node.process.config.open("a") as config:
            config.write(scribe("prices") + scribe("meant") + world.agent("silent", "echo"))
            config.write('[[journals]]\nname = "meant"\nscope = "mesh"\n')
        for _ in range(2):  # the refusal does not count as having run
            node.start()
            agents = agents_of(node)
            assert {name for name, info in agents.items() if info["state"] != "ready"} == {"prices"}
            assert "shared with bob" in agents["prices"]["why"]
        assert node.type("agents", "reload", "prices").code != 0

        node.must("journal", "unshare", "prices", "--with", "bob")
        node.must("agents", "reload", "prices")
        node.wait_agents_ready()

        with node.process.config.open("a") as config:
            config.write(scribe("reloaded"))
        node.type("reload")
        assert agents_of(node).get("reloaded", {}).get("state") != "ready"
