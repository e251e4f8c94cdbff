"""A CLI session backed by one in-process service instead of a node."""

from pathlib import Path
from typing import Any

import pytest
import trio

from akshi_mesh.api.operation import OWNER, Operation
from akshi_mesh.cli.session import Session
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring


def session_over(
    service: object, monkeypatch: pytest.MonkeyPatch, *, as_json: bool = False
) -> Session:
    """Return a session whose `call` runs each operation on `service`."""

    def call(_: Session, operation: Operation[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        return trio.run(operation.run, service, OWNER, operation.bind(*args, **kwargs))

    monkeypatch.setattr(Session, "call", call)
    return Session(Home(Path("/nowhere"), Path("/nowhere")), None, as_json, wiring=wiring)
