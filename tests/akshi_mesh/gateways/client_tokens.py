"""Client services for gateway tests."""

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import trio

from akshi_mesh.api.operation import Caller
from akshi_mesh.features.client.config import ClientsConfig
from akshi_mesh.features.client.service import ClientService
from akshi_mesh.features.trust.manager import TrustManager
from identity.files import create_node_key
from identity.keys import SigningKey
from identity.trust import CapRight
from sync.storage.database import Database
from sync.storage.migrations import KEPT_DEFAULTS

NODE = str(SigningKey.from_seed(bytes(32)).did)
EDITOR = Caller(
    "editor",
    frozenset({"task:read", "task:write"}),
    agents=frozenset({CapRight("a2a", f"{NODE}/reader")}),
)


class OneClient:
    def caller(self, token: str) -> Caller | None:
        return EDITOR if token == "secret" else None

    def serving(self, *_: object) -> nullcontext[None]:
        return nullcontext()

    def is_exposed(self, target: str) -> bool:
        return EDITOR.may_send_to(target)


def clients_at(tmp_path: Path, clock: list[int], released: list[str]) -> ClientService:
    async def serve(*_: object, task_status: trio.TaskStatus[str]) -> None:
        task_status.started("")

    create_node_key(tmp_path)
    return ClientService(
        Database.open(":memory:", schemas=[KEPT_DEFAULTS]),
        TrustManager(tmp_path, now_ms=lambda: clock[0]),  # type: ignore[arg-type]
        SimpleNamespace(note=lambda *_, **__: None),  # type: ignore[arg-type]
        ClientsConfig(),
        me=NODE,
        agents=["reader"],
        push_key=bytes(32),
        release=released.append,
        settled_ms=lambda: clock[0],
        serve=serve,
    )
