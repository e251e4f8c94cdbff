"""Extend deployments that target a tag to nodes that get the tag later."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, NoReturn

import trio

from akshi_mesh.context.providers.mesh import Member
from akshi_mesh.features.deploy.sender import DeploySender
from akshi_mesh.process.containment import contained
from sandbox.pacing.signal import Signal

POLL_S: Final = 60.0  # how often to query the registrar if no change is reported
GATHER_S: Final = 2.5  # batches joins, and outlasts the member list's 2 s cache


@dataclass(eq=False, repr=False)
class TagWatcher:
    """Extends each deployment that targets a node tag to the nodes that get that tag later.

    `members_with` returns all nodes with a given tag.
    """

    sender: DeploySender
    me: bytes
    members_with: Callable[[str], Awaitable[Sequence[Member]]]  # returns the nodes with a tag
    _changed: Signal = field(default_factory=Signal)

    def poll_soon(self) -> None:
        self._changed.notify()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        task_status.started()
        while True:
            await trio.sleep(GATHER_S)
            self._changed.clear()
            for tag in {tag for rollout in self.sender.rollouts.values() for tag in rollout.tags}:
                with contained("deploy.delayed"):
                    found = await self.members_with(tag)
                    names = {member.key: member.name for member in found if member.key != self.me}
                    await self.sender.include(tag, names)
            with trio.move_on_after(POLL_S):
                await self._changed.wait()
