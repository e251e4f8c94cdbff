"""Whether the owner will be told of a post, by this node or by another device."""

from types import SimpleNamespace

import pytest

from akshi_mesh.features.task.posts.reach import OwnerReach
from sync.messages import HELLO, unpack_hello
from tests.sync.engine_node import ALICE, BOB, Node

SERVER = ALICE.public_key
LAPTOP = BOB.public_key


def reach_of(node, *, devices=()):
    notify = SimpleNamespace(is_on=False)
    return OwnerReach(
        node.mesh, notify, [], own_devices=lambda: devices, devices_of=lambda _: devices
    )


@pytest.mark.parametrize(
    ("is_own_device", "has_messenger_for_server", "expected"),
    [(True, False, [True, True]), (False, True, [True, False]), (False, False, [False, False])],
)
def test_server_knows_which_posts_the_laptop_announces(
    is_own_device, has_messenger_for_server, expected
):
    server, laptop = Node(ALICE), Node(BOB)
    hellos = []
    laptop.mesh._output.send = lambda _peer, kind, body: kind != HELLO or hellos.append(body)
    at_server = reach_of(server, devices=[LAPTOP])
    at_laptop = reach_of(laptop, devices=[SERVER] if is_own_device else [])
    laptop.mesh.link_up(SERVER)

    def answers():
        at_laptop.advertise()
        with server.mesh.transaction():
            server.mesh.support.remember(LAPTOP, unpack_hello(hellos[-1]))
        assert not at_server.will_tell(None)  # the server's own notices stay on the server
        return [at_server.will_tell("assistant", device) for device in (LAPTOP, None)]

    assert answers() == [False, False]
    nodes = [SERVER] if has_messenger_for_server else []
    at_laptop.sinks = [SimpleNamespace(is_on=lambda: True, agent_nodes=lambda: nodes)]
    assert answers() == expected
    at_laptop.sinks = []
    assert answers() == [False, False]
