"""`agents reload` does not mistake an unresponsive node for a stopped one."""

from pathlib import Path
from typing import Any

import pytest

from akshi_mesh.cli.session import Session
from akshi_mesh.client import NoNode
from akshi_mesh.commands.agents.changes import reload
from akshi_mesh.config.model import Config
from akshi_mesh.features.agents import operations
from akshi_mesh.program import wiring
from identity.cid import wasm_cid
from sandbox.errors import UnknownAgent
from tests.akshi_mesh.features.secrets.world import new_home
from tests.sandbox.fakes import spec


def test_reload_approves_offline_only_when_node_is_stopped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    called = []

    def call(_: Session, operation: Any, /, agent: str, cid: str | None = None, **__) -> Any:
        called.append(operation.name)
        if operation is operations.reload:
            raise NoNode("the node does not answer within 180 s")
        return operations.ApprovedAgent(agent, cid or "")

    monkeypatch.setattr(Session, "call", call)
    monkeypatch.setattr(Session, "last_config", lambda _: Config(agents=(spec(name="echo"),)))
    session = Session(new_home(tmp_path), None, as_json=False, wiring=wiring)
    with session.home.lock("node"), pytest.raises(NoNode):
        reload(session, "echo", cid=wasm_cid(bytes(32)))
    assert called == ["agents_reload"]
    reload(session, "echo", cid=wasm_cid(bytes(32)))
    assert called == ["agents_reload", "agents_reload", "agents_approve"]
    assert "is approved, and will run when the node next starts" in capsys.readouterr().out
    with pytest.raises(UnknownAgent):
        reload(session, "ecko")
