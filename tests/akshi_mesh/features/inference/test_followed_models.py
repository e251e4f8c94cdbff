"""A device's models appear on the other devices. The nodes are real, and the provider is a mock."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from akshi_mesh.commands.invite import reachability
from akshi_mesh.features.inference import operations
from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import recovery_code
from tests.akshi_mesh.features.inference.shared_models import route
from tests.akshi_mesh.gateways.served_models import Served
from tests.obedient_model import obedient_model
from tests.promises import world

pytestmark = pytest.mark.slow("extended")
FIVE = ["one", "two", "three", "four", "five"]


def listed(node):
    return {info["name"]: info for info in node.must("models", "list", "--json").objects}


def add_model(mesh, name, *options):
    mesh.server.must(
        "models", "add", mesh.url, "--name", name, "--model", name, "--no-test", *options
    )


def test_laptop_follows_the_servers_models_from_joining_until_its_removal(monkeypatch):
    with ExitStack() as stack:
        provider = stack.enter_context(obedient_model())
        directory = stack.enter_context(world.directory())
        url = f"http://127.0.0.1:{provider.server_port}/v1"
        routes = "".join(route(name, f'base_url = "{url}"\n', name) for name in FIVE)
        server = world.node(directory, "server", f'[router]\ndefault_route = "two"\n{routes}')
        laptop = world.node(directory, "laptop", "[clients]\nport = 0\n")
        stack.enter_context(world.running(server, laptop))
        mesh = SimpleNamespace(server=server, laptop=laptop, url=url, provider=provider)

        code = join_and_accept_the_offer(mesh, monkeypatch)
        client = Served(laptop, None, stack).client("app", "inference:*")
        assert [model.id for model in client.models.list()] == [f"server.{name}" for name in FIVE]
        for name in FIVE:
            messages = [{"role": "user", "content": "Hello"}]
            reply = client.chat.completions.create(model=f"server.{name}", messages=messages)
            assert reply.choices[0].message.content == "Hello"
            assert provider.requests[-1]["model"] == name
        assert listed(laptop)["server.two"]["is_default"]

        add_model(mesh, "six")
        world.wait_until(lambda: "server.six" in listed(laptop), "the sixth model")
        check_price_increase(mesh)
        check_existing_agent_keeps_its_model(mesh)

        laptop.process.stop()
        assert "server.six" in listed(laptop)
        laptop.start()
        assert remove(laptop, code, "server", "--yes").code == 0
        assert listed(laptop) == {}
        laptop.must("models", "remove", "server/*")


def join_and_accept_the_offer(mesh, monkeypatch):
    added = mesh.server.must("devices", "add", "laptop", "--own-name", "server")
    questions = []
    with monkeypatch.context() as patch:
        patch.setattr(reachability, "may_ask", lambda *_, **__: True)
        patch.setattr("click.confirm", lambda text, **_: questions.append(text) or "models" in text)
        joined = mesh.laptop.join(added.out, "--accept")
    assert joined.code == 0, joined
    assert "one, two, three, four, five" in questions[-1]
    return recovery_code(added)


def check_price_increase(mesh):
    add_model(mesh, "six", "--replace", "--price-in", "1USD", "--price-out", "2USD")
    mesh.laptop.must("models", "add", "server/*")
    sent = len(mesh.provider.requests)
    assert listed(mesh.laptop)["server.six"]["price_in"] is None
    assert "models add server/six --replace" in mesh.laptop.type("models", "test", "server.six").out
    assert len(mesh.provider.requests) == sent
    mesh.laptop.must("models", "add", "server/six", "--replace")
    six = listed(mesh.laptop)["server.six"]
    assert (six["price_out"], six["problem"]) == ("2.00USD", "")


def check_existing_agent_keeps_its_model(mesh):
    laptop = mesh.laptop
    assert "models remove 'server/*'" in laptop.type("models", "remove", "server.one").err
    laptop.must("models", "remove", "server/*")
    assert listed(laptop) == {}
    (source,) = laptop.process.client.call(operations.sources)
    assert source.node == "server"
    laptop.must("agents", "add", "assistant")
    assert "--default" in laptop.must("models", "add", "server/*").err
    assert not any(info["is_default"] for info in listed(laptop).values())
    laptop.must("models", "add", "server/*", "--default")
    assert listed(laptop)["server.two"]["is_default"]
