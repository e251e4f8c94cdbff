"""What `channels add` says before it asks for trust or a token."""

from unittest.mock import Mock

import pytest

from akshi_mesh.assistant.channels import commands
from tests.akshi_mesh.features.agents.terminal import terminal


@pytest.mark.parametrize("options", [{}, {"untrusted": True}, {"yes": True}])
def test_owner_learns_what_even_an_untrusted_chat_can_read(monkeypatch, capsys, options):
    monkeypatch.setattr(commands, "_read_credential", Mock(side_effect=KeyboardInterrupt))
    with terminal("n"), pytest.raises(KeyboardInterrupt):
        commands.add(Mock(), "telegram", conversational=True, **options)
    said = " ".join(capsys.readouterr().err.split())
    assert all(data in said for data in ("private facts", "conversations", "whole files"))
    assert ("an untrusted chat can still" in said) == (not options)
