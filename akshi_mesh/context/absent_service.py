"""What the assistant's operations get as their service on a node without the assistant."""

from typing import NoReturn

from akshi_mesh.api.errors import NotFound
from akshi_mesh.errors import NO_ASSISTANT


class AbsentService:
    """Refuses every use. Not serving the operations would tell a client to upgrade the node."""

    def __getattr__(self, name: str) -> NoReturn:
        raise NotFound(NO_ASSISTANT)
