"""Events of a running node, to which any feature may listen. Other calls use `providers`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from akshi_mesh.api.readiness import Lack
    from akshi_mesh.context.posts import NoticeSink
    from sandbox.agent_spec import AgentSpec


class RemovedDevice(NamedTuple):
    """A device that the owner removed from the device group, or that a removal dropped.

    `is_lost` is false only if the owner said that the device was retired.
    """

    key: bytes
    name: str
    is_lost: bool


class DeviceChange(NamedTuple):
    """Something that a device changed on this node, for the report of `devices remove`."""

    what: str  # such as "deployed the agent miner"
    undo: str  # the command that undoes it on this node


class NodeHooks:
    """Lists of listeners, to which a feature appends when it is built."""

    def __init__(self) -> None:
        # Each returns an agent's missing prerequisites.
        self.needs: list[Callable[[AgentSpec], Iterable[Lack]]] = []
        # More destinations for notices; see `NotifyProvider.sinks_changed`.
        self.notice_sinks: list[NoticeSink] = []
        # Called with the ID of an attended task and the number of its new confirmation.
        self.on_confirmation: list[Callable[[bytes, int], None]] = []
        # Called when a removal takes effect here. A crash can repeat a call.
        self.on_device_removed: list[Callable[[RemovedDevice], None]] = []
        # Each returns what the device with this key has changed here, and is still in effect.
        self.device_changes: list[Callable[[bytes], Iterable[DeviceChange]]] = []
        # Called with a journal's name, in each transaction of `journal remove` or of an erasure.
        self.on_journal_removed: list[Callable[[str], None]] = []
        # Called with an agent's name, in a round of erasure after a fact of its memory is deleted.
        self.on_fact_erased: list[Callable[[str], None]] = []
        # Called on a registrar when a member has joined or has started.
        self.on_member_seen: list[Callable[[], None]] = []
