"""Named nodes have their own configurations, and only the trust that a test gives them."""

import time
from functools import partial

import pytest

from akshi_mesh.client import NotCompleted
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from testnet.processes import agent, wait_for
from testnet.pytest_plugin import akshi_testnet  # noqa: F401 - a fixture

pytestmark = pytest.mark.slow("extended")


def test_named_nodes_have_only_the_given_trust(akshi_testnet, tmp_path):  # noqa: F811
    config = tmp_path / "runtime.toml"
    config.write_text(agent("echo"))
    mesh = akshi_testnet({"acme": config, "shop": None})
    shop = mesh["shop"].client
    assert [list(node.client.call(node_api.peers)) for node in mesh.nodes] == [[], []]

    mesh.trust("acme", "shop")
    assert not shop.call(node_api.peers)
    mesh.trust("shop", "acme")
    assert [node["linked"] for node in mesh.status()] == [["shop"], ["acme"]]
    with pytest.raises(NotCompleted):
        shop.ask("acme/echo", "hello")

    mesh.cut("acme")
    mesh.trust("acme", "shop", allow=["a2a:echo"])  # This must not wait for the link.
    mesh.heal()
    assert shop.ask("acme/echo", "hello") == "hello"
    with pytest.raises(OperatorError, match="echo"):
        shop.ask("self/echo", "hello")
    for peer in ("acme", "nobody"):
        with pytest.raises(UsageError, match=peer):
            mesh.trust("acme", peer)


@pytest.mark.parametrize(
    ("nodes", "config", "message"),
    [
        ({}, None, "1 to 32 nodes"),
        ({"self": None}, None, "not a valid name"),
        ({"a/b": None}, None, "not a valid name"),
        ({"acme": "missing.toml"}, None, "missing.toml"),
        ({"acme": None}, "runtime.toml", "their own configurations"),
    ],
)
def test_bad_arguments_are_refused(akshi_testnet, nodes, config, message):  # noqa: F811
    with pytest.raises(OperatorError, match=message):
        akshi_testnet(nodes, config=config)


def test_shifted_clock_runs_schedules_and_survives_a_restart(akshi_testnet, tmp_path):  # noqa: F811
    def hours_ahead(name):
        entry = mesh[name].client.append("log", "now")
        return round((entry["at_ms"] / 1000 - time.time()) / 3600)

    config = tmp_path / "runtime.toml"
    config.write_text(agent("echo") + 'schedule = { every = "12h", text = "tick" }\n')
    mesh = akshi_testnet({"acme": config, "shop": None})
    mesh.trust("acme", "shop", allow=["a2a:echo"])
    mesh.trust("shop", "acme")
    runs = partial(mesh["acme"].client.call, tasks.list_, limit=9)
    before = len(runs())

    mesh.shift_clock(13 * 3600)
    wait_for(lambda: len(runs()) > before, "the scheduled task")
    assert mesh["shop"].client.ask("acme/echo", "still linked", wait_s=120) == "still linked"

    mesh.shift_clock(-3600, "shop")
    mesh.restart("shop")
    assert (hours_ahead("acme"), hours_ahead("shop")) == (13, 12)

    mesh.set_clock_error(-5 * 3600, "acme")
    assert (hours_ahead("acme"), hours_ahead("shop")) == (8, 12)
    mesh.set_clock_error(0, "acme")
    assert hours_ahead("acme") == 13
