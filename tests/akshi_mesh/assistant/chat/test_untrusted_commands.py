"""An untrusted chat's command is refused before it reads or changes anything on the node."""

from types import SimpleNamespace

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.assistant.chat.node_commands import NodeCommands
from sandbox.builtin import ASSISTANT


@pytest.mark.parametrize(
    ("name", "argument"),
    [
        ("model", "large"),
        ("model", "default"),
        ("reminders", "cancel r1"),
        ("reminders", ""),  # this agent cannot see its schedules
        ("memory", "forget 1"),
        ("resume", "0" * 64),
        ("cost", ""),
        ("undo", ""),
    ],
)
async def test_untrusted_chat_is_refused(name, argument):
    spec = SimpleNamespace(name="assistant", builtin=ASSISTANT, timezone="")
    commands = NodeCommands(node=None, spec=spec, requester=bytes(32), is_trusted=False)
    with pytest.raises(Denied, match="this chat is untrusted"):
        await commands.answer(name, argument)
