"""Decide whose facts a task can read and change.

A fact is stored under the sender that wrote it. Shared memory only widens what the owner's tasks
read, so turning it on or off moves nothing. A fact also names the other nodes that caused its task,
and leaves the owner's prompts when one of them stops being the owner's device.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from identity.keys import Did
from sandbox.ports import TaskRun
from sync.tasks.store import TaskStore

if TYPE_CHECKING:
    from akshi_mesh.context.trusted_nodes import TrustedNodes


class MemoryScope(NamedTuple):
    """Which facts a task has, and how it stores one.

    Attributes:
        writer: The principal under which the task stores facts.
        members: The principals whose facts it has.
        causes: The DIDs of the other nodes that caused the task.
        accepted: A fact is hidden if any node but these caused it.
    """

    writer: str
    members: tuple[str, ...]
    causes: tuple[str, ...] = ()
    accepted: tuple[str, ...] = ()


def own_scope(task: TaskRun) -> MemoryScope:
    """Return the scope that has only the facts of the task's sender."""
    principal = task.principal or task.sender
    return MemoryScope(principal, (principal,))


@dataclass(frozen=True, slots=True)
class OwnerMemory:
    """Joins the memories of this node's user and of the group's full devices.

    Attributes:
        is_shared: returns whether the agent with this name has `shared_memory`.
        is_owner: returns False for a task that an agent, an API client or a peer sent.
        role_of: returns a node's role in the device group.
        schedule_creator: returns the node whose schedule started a task, if one did.
    """

    me: str
    trust: TrustedNodes
    is_shared: Callable[[str], bool]
    is_owner: Callable[[TaskRun], bool]
    role_of: Callable[[bytes], str]
    tasks: TaskStore
    schedule_creator: Callable[[bytes], bytes | None]

    def is_direct(self, task: TaskRun) -> bool:
        """Return whether the owner sent `task` themselves, and not through a schedule."""
        return self.is_owner(task) and self.schedule_creator(task.id) is None

    def scope(self, task: TaskRun) -> MemoryScope:
        causes = self._causes(task)
        devices = self._devices()
        accepted = (*causes, *(str(Did(key)) for key in devices))
        return self._principals(task, devices)._replace(causes=causes, accepted=accepted)

    def scope_of_chat(self, agent: str, device: bytes) -> MemoryScope:
        """Return the scope of a message that the owner writes on `device`."""
        writer = str(Did(device))
        devices = self._devices()
        shared = self._members(devices) if self.is_shared(agent) else ()
        accepted = tuple(str(Did(key)) for key in devices)
        return MemoryScope(writer, shared if writer in shared else (writer,), accepted=accepted)

    def _devices(self) -> list[bytes]:
        keys = (entry.public_key for entry in self.trust.store if entry.approves)
        return [key for key in keys if self.trust.is_own_device(key)]

    def _members(self, devices: list[bytes]) -> tuple[str, ...]:
        return (self.me, *(str(Did(key)) for key in devices if self.role_of(key) == "full"))

    def _principals(self, task: TaskRun, devices: list[bytes]) -> MemoryScope:
        if not (self.is_shared(task.agent) and self.is_owner(task)):
            return own_scope(task)
        members = self._members(devices)
        # This node sends a scheduled run, but on behalf of the device that asked for it.
        creator = self.schedule_creator(task.id)
        writer = task.originator if creator is None else str(Did(creator))
        # The two differ if one device continues another's conversation. Both can read the reply.
        is_gone = task.sender in {str(Did(key)) for key in self.trust.former_devices()}
        if writer in members and (task.sender in members or is_gone):
            return MemoryScope(writer, members)
        return own_scope(task)

    def _causes(self, task: TaskRun) -> tuple[str, ...]:
        """Return the other nodes that sent, scheduled or delegated a task or its local parents."""
        nodes = {hop.partition("/")[0] for hop in (task.originator, *task.chain)}
        # A chain starts with the device that began the conversation, which need not be the sender.
        task_id: bytes | None = task.id
        while task_id and (received := self.tasks.received.get(task_id)):
            nodes.add(str(Did(self.schedule_creator(task_id) or received.peer)))
            sent = self.tasks.sent.get(task_id)
            task_id = sent.origin_task if sent else None
        return tuple(sorted(nodes - {self.me}))
