"""A new agent does not get an earlier agent's data without confirmation."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from akshi_mesh.api.errors import WouldInherit
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.rights import refuse_inheritance


def test_leftover_database_raises_would_inherit(tmp_path: Path) -> None:
    node: Any = SimpleNamespace(
        home=SimpleNamespace(databases_path=tmp_path, workspaces_path=tmp_path),
        last_config=lambda: SimpleNamespace(journals=()),
        call=lambda operation, *_: True if operation is operations.was_another else [],
    )
    refuse_inheritance(node, "clerk", tmp_path / "clerk.py")
    (tmp_path / "clerk.db").touch()
    with pytest.raises(WouldInherit):
        refuse_inheritance(node, "clerk", tmp_path / "clerk.py")
