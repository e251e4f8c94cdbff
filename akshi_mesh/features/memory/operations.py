"""Operations to list, mark and delete the facts that assistants have stored."""

from dataclasses import dataclass
from typing import Annotated, Final, Literal, Protocol

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import Argument
from akshi_mesh.api.shapes import AddOutcome

STILL_IN_CONVERSATIONS: Final = (
    "Conversations that mention a private fact still contain it, and the assistant can search "
    "them. To delete them, search for it on the dashboard's Chat page, open each result, and "
    'choose "Rename or delete".'
)


@dataclass(frozen=True, slots=True)
class StoredFact:
    """A fact that an assistant remembers across conversations.

    Attributes:
        sender: who sent the task that stored the fact: a node's name, or NODE/NAME for an agent
            or API client. Each sender has separate facts, unless the agent has `shared_memory`.
        is_private: whether a task that reads the fact has read private data.
    """

    id: int
    agent: str
    sender: str
    text: str
    at_ms: int
    is_private: bool


@dataclass(frozen=True, slots=True)
class CopiedFact:
    """A fact as another device stored it. `principal` and `causes` are the DIDs of its senders."""

    principal: str
    text: str
    at_ms: int
    is_private: bool
    causes: tuple[str, ...] = ()


class FactKeeper(Protocol):
    """The service behind these operations, which `assistant/memory/service.py` implements."""

    def facts(self, agent: str | None) -> list[StoredFact]: ...

    async def remove(self, fact_id: int) -> StoredFact: ...

    def mark(self, fact_id: int, *, is_private: bool) -> StoredFact: ...

    async def clear(self, agent: str) -> list[StoredFact]: ...

    def add_copied(
        self, agent: str, device: bytes, fact: CopiedFact, *, is_preview: bool
    ) -> AddOutcome: ...


operations = Operations("memory")


@operations.reads(offline=True)
async def list_(
    memory: FactKeeper, *, agent: Annotated[str | None, "Only this agent's facts."] = None
) -> list[StoredFact]:
    """List the stored facts, oldest first.

    Example: akshi-node memory list
    """
    return memory.facts(agent)


@operations.changes(offline=True, urgent=True, erases=True)
async def remove(
    memory: FactKeeper, fact_id: Annotated[int, Argument("ID", help="From `memory list`.")]
) -> StoredFact:
    """Delete one fact.

    Example: akshi-node memory remove 3
    """
    return await memory.remove(fact_id)


@operations.changes(offline=True, urgent=True)
async def mark(
    memory: FactKeeper,
    fact_id: Annotated[int, Argument("ID", help="From `memory list`.")],
    kind: Annotated[Literal["private", "ordinary"], Argument("KIND", help="private or ordinary.")],
) -> StoredFact:
    """Make a fact private, or ordinary so that it may reach any website.

    Example: akshi-node memory mark 3 private
    """
    return memory.mark(fact_id, is_private=kind == "private")


@operations.changes(offline=True, urgent=True, erases=True)
async def clear(memory: FactKeeper, agent: str) -> list[StoredFact]:
    """Delete all of an agent's facts, for every sender.

    Example: akshi-node memory clear assistant
    """
    return await memory.clear(agent)


@operations.changes()
async def add_copied(
    memory: FactKeeper, agent: str, device: bytes, fact: CopiedFact, *, is_preview: bool
) -> AddOutcome:
    """Add a fact from a copy of `device`. With `is_preview`, only return what would happen."""
    return memory.add_copied(agent, device, fact, is_preview=is_preview)
