"""How the node's chat commands read an unclear argument."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from akshi_mesh.assistant.chat.node_commands import NodeCommands
from sandbox.builtin import ASSISTANT


@pytest.fixture
def commands():
    spec = SimpleNamespace(name="assistant", builtin=ASSISTANT, labels=None, model="home")
    routes = [SimpleNamespace(name=name, model="qwen3", price_in=None) for name in ("home", "host")]
    node = Mock(call=AsyncMock(return_value=routes), cleaned=str, agents={"assistant": spec})
    node.models.prompt_names.return_value = ["home", "host"]
    node.models.usual_names.return_value = []
    node.ports.notes.undo = AsyncMock(return_value=None)
    return NodeCommands(node, spec, requester=bytes(32), is_trusted=True)


async def test_model_that_several_routes_serve_selects_the_last_as_in_0_7(commands):
    await commands.answer("model", "Qwen3")
    assert commands.node.call.call_args.kwargs == {"model": "host"}


async def test_route_name_wins_over_the_providers_name(commands):
    commands.node.models.prompt_names.return_value.append("qwen3")
    await commands.answer("model", "Qwen3")
    assert commands.node.call.call_args.kwargs == {"model": "qwen3"}


async def test_undo_with_a_blank_argument_leaves_an_older_change_alone(commands):
    commands.node.ports.notes.older_change.return_value = "added milk"
    await commands.answer("undo", " ")
    commands.node.ports.notes.undo.assert_not_called()
