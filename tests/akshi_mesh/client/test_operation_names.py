"""A client explains that an operation is an object, and not its name."""

import pytest

from akshi_mesh.client import Client
from akshi_mesh.process.home import Home


async def test_name_in_place_of_an_operation_is_refused_with_an_example(tmp_path):
    socket_path = Home(tmp_path, tmp_path).socket_path
    blocking = Client(socket_path, token="unused")
    asynchronous = blocking._twin

    with pytest.raises(TypeError, match=r"'node\.status'.*import operations"):
        blocking.call("node.status")
    with pytest.raises(TypeError, match=r"'node\.status'.*import operations"):
        await asynchronous.call("node.status")
    with pytest.raises(TypeError, match=r"'task\.watch'.*import operations"):
        asynchronous.events("task.watch")
