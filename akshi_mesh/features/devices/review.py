"""Stop what a lost device left running, and report what it changed on each reachable device.

Features report their own changes through `NodeHooks.device_changes`. This module adds the
conversations, which only the task store knows. Spec: docs/spec/devices.md §4.
"""

import shlex
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NoReturn

import trio

from akshi_mesh.context.hooks import DeviceChange
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.approvals import operations as approvals_operations
from akshi_mesh.features.devices.exchange import (
    CHANGE_BYTES_MAX,
    CHANGES_MAX,
    DEVICES,
    ChangeReport,
    GroupMessage,
    ReportedChange,
)
from akshi_mesh.features.devices.operations import ChangeInfo, DeviceReview
from akshi_mesh.features.devices.state import GroupState
from akshi_mesh.process.containment import contained
from identity.keys import Did
from sandbox.formats.plain_text import replace_unprintable, truncate
from sandbox.pacing.signal import Signal
from sync.tasks.conversations import has_messages, received_key
from sync.tasks.device_context import DeviceContext
from sync.tasks.rows import read_provenance
from sync.tasks.usage import conversations_used_by

ANSWER_S: Final = 20.0  # a device scans its audit log for the answer
RESEND_S: Final = 2.0  # a request is lost if its link is full or is being replaced
REQUESTS_MAX: Final = 64  # unanswered requests from other devices; they ask again


@dataclass(frozen=True, slots=True)
class _UsedConversation:
    agent: str
    context: DeviceContext
    chain: tuple[str, ...]
    is_named: bool
    tasks: int
    last_ms: int

    @property
    def key(self) -> bytes:
        return received_key(self.context.device, self.agent, self.context.name, self.chain)


@dataclass(eq=False, repr=False)
class DeviceReviews:
    """Asks the group's devices what a former member changed, and answers their questions."""

    state: GroupState
    node: NodeContext
    _requests: dict[tuple[bytes, bytes], None] = field(default_factory=dict)  # (asker, device)
    _reports: dict[tuple[bytes, bytes], ChangeReport | None] = field(default_factory=dict)
    _requested: Signal = field(default_factory=Signal)
    _reported: Signal = field(default_factory=Signal)
    _one_at_a_time: trio.Lock = field(default_factory=trio.Lock)

    async def run(self) -> NoReturn:
        """Answer other devices' requests, one at a time, until cancelled."""
        while True:
            while not self._requests:
                await self._requested.wait()
            asker, key = next(iter(self._requests))
            with contained("device.not_reviewed"):
                self._send(asker, report=_report(key, await self._changes(key)))
            del self._requests[asker, key]

    def receive(self, peer: bytes, message: GroupMessage) -> None:
        if message.report and (peer, message.report.key) in self._reports:
            self._reports[peer, message.report.key] = message.report
            self._reported.notify()
        key = message.review
        if not (key and self.node.trust.is_own_device(peer) and peer in self.state.members()):
            return
        is_former = key in self.state.removed or key in self.state.known
        if is_former and not self.node.trust.has_entry(key) and len(self._requests) < REQUESTS_MAX:
            self._requests[peer, key] = None
            self._requested.notify()
        elif not is_former and key != self.node.me and not self.node.trust.has_entry(key):
            self._send(peer, report=ChangeReport(key, (), 0))  # it was never trusted here

    def stop_jails(self, key: bytes) -> None:
        """Kill the programs in the workspaces that tasks of the device `key` have used."""
        for used in self._conversations(key):
            workspace = self.node.workspace.directory_of(used.agent, used.key)
            if workspace and (program := self.node.programs.program_in(workspace)):
                program.kill()

    async def review(self, key: bytes) -> list[DeviceReview]:
        """Return what the former member `key` changed on this node, and on each other member."""
        node = self.node
        others = [other for other in self.state.members() if other not in (node.me, key)]
        async with self._one_at_a_time:
            self._reports = {(other, key): None for other in others}
            own = await self._changes(key)
            with trio.move_on_after(ANSWER_S):
                await self._collect(key, others)
            reviews = [DeviceReview("self", tuple(map(_info, own)))]
            reviews += [self._review_of(other, self._reports[other, key]) for other in others]
            self._reports = {}
        return reviews

    async def _collect(self, key: bytes, others: Sequence[bytes]) -> None:
        def awaited() -> list[bytes]:
            silent = (other for other in others if self._reports[other, key] is None)
            return [other for other in silent if not self._why_not_asked(other)]

        while awaited():
            for other in awaited():
                self._send(other, review=key)
            with trio.move_on_after(RESEND_S):
                while awaited():
                    await self._reported.wait()

    def _why_not_asked(self, peer: bytes) -> str:
        if not self.node.links.is_linked(peer):
            return "it is offline"
        return ""

    def _review_of(self, peer: bytes, report: ChangeReport | None) -> DeviceReview:
        name = self.node.name_of(peer)
        if report is None:
            return DeviceReview(name, error=self._why_not_asked(peer) or "it did not answer")
        return DeviceReview(name, tuple(map(_info, report.changes)), report.omitted)

    def _send(
        self, peer: bytes, *, review: bytes = b"", report: ChangeReport | None = None
    ) -> None:
        if group := self.state.group:
            message = GroupMessage(group.id, review=review, report=report)
            self.node.router.send(peer, DEVICES, message.encode())

    async def _changes(self, key: bytes) -> list[DeviceChange]:
        """Return the changes, with conversations last, so that many of them hide nothing else."""
        changes = []
        for rule in await self.node.call(approvals_operations.rules_by, str(Did(key))):
            changes.append(DeviceChange(f"allowed {rule.agent} always: {rule.rule}", rule.undo))
        for changes_of in self.node.hooks.device_changes:
            changes += changes_of(key)
        for used in self._conversations(key):
            if used.is_named and not used.chain and self._is_stored(used):
                changes.append(self._conversation_change(used))
        return changes

    def _is_stored(self, used: _UsedConversation) -> bool:
        """Return whether a conversation still has a history or a workspace."""
        workspace = self.node.workspace.directory_of(used.agent, used.key)
        has_history = has_messages(self.node.database, used.key)
        return has_history or (workspace is not None and workspace.exists())

    def _conversation_change(self, used: _UsedConversation) -> DeviceChange:
        device, name = used.context
        known = self.state.known.get(device)
        starter = known.name if known else self.node.name_of(device)
        last = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(used.last_ms // 1_000))
        what = (
            f"sent {used.tasks} message{'' if used.tasks == 1 else 's'} to {used.agent} in the "
            f"conversation {name!r} of {starter}, last at {last}"
        )
        undo = f"akshi-node task remove self/{used.agent} --conversation {shlex.quote(name)}"
        return DeviceChange(
            what, undo if device == self.node.me else f"{undo} --device {Did(device)}"
        )

    def _conversations(self, key: bytes) -> Iterator[_UsedConversation]:
        """Yield the named conversations and the workspaces that the device used, newest first."""
        coding = [name for name, spec in self.node.agents.items() if spec.workspace]
        rows = conversations_used_by(self.node.database, key, unnamed_of=coding)
        for peer, agent, provenance, name, is_named, tasks, last_ms in rows:
            chain, _ = read_provenance(provenance)
            named = None if chain else DeviceContext.parse(name)
            context = named or DeviceContext(peer, name)
            yield _UsedConversation(agent, context, chain, bool(is_named), tasks, last_ms)


def _report(key: bytes, changes: Sequence[DeviceChange]) -> ChangeReport:
    """Fit `changes` into a message. A change is omitted rather than have its command cut short."""
    fitting = [change for change in changes if len(change.undo.encode()) <= CHANGE_BYTES_MAX]
    reported = tuple(
        ReportedChange(truncate(change.what, CHANGE_BYTES_MAX // 4), change.undo)
        for change in fitting[:CHANGES_MAX]
    )
    return ChangeReport(key, reported, len(changes) - len(reported))


def _info(change: DeviceChange | ReportedChange) -> ChangeInfo:
    """Remove control characters: a thief chose parts of these texts."""
    return ChangeInfo(replace_unprintable(change.what, "�"), replace_unprintable(change.undo, "�"))
