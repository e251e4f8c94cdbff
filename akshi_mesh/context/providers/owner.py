"""The features that know the owner's devices and programs, and ask or notify the owner."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    import trio

    from akshi_mesh.api.operation import Caller
    from akshi_mesh.api.shapes import LastCopy
    from sandbox.rules.budget import SpendPolicy


@dataclass(frozen=True, slots=True)
class Waiting:
    """The content of a notification about a request that awaits the user, such as an approval.

    `is_open` is false once the request is resolved. Only `detailed` and `parts` can contain private
    data, and only if `is_private` is true.
    """

    id: str  # for commands, such as apr-3f0c9a1e5b7d2468
    who: str  # the requester
    place: str  # the name of the node
    what: str
    is_open: bool
    sentence: str = ""  # such as "clerk on bob wants to use the tool write_file of files"
    reason: str = ""  # such as "this tool may change things"
    parts: tuple[tuple[str, str], ...] = ()  # (name, value) pairs, for a short request
    node: str = "self"  # or the DID of the requesting node
    detailed: str = ""  # `sentence`, including the values that the agent chose
    is_private: bool = False
    is_held: bool = False  # shown in a chat, so the notification is deferred


class ApprovalText(NamedTuple):
    """An approval request in full, without control characters except newlines in `parts`."""

    heading: str  # what will happen
    parts: tuple[tuple[str, str], ...]  # every value that the heading does not state, with its name
    why: str
    sources: tuple[str, ...]  # what the task has read
    outline: str  # replaces all of the above where the request may not be shown
    button: str  # the label of the answer that approves it


class GroupJoined(NamedTuple):
    """The result of joining a device group: a message, and what else the owner should know."""

    message: str
    notes: tuple[str, ...] = ()


class DevicesProvider(Protocol):
    """The owner's device group."""

    def group_id(self) -> bytes | None:
        """Return the public half of the group's recovery key, or None without a group."""

    def role_of(self, key: bytes) -> str:
        """Return a peer's role in the group, or "" if it is not a member."""

    def is_unrestricted(self, key: bytes) -> bool:
        """Return whether a peer is a full device, and has all the rights of that role here."""

    def name_in_group(self, key: bytes) -> str | None:
        """Return a device's name, or None if it is not in the group."""

    def is_barred(self, key: bytes) -> bool:
        """Return whether a device is blocked here, or was removed as lost."""

    def is_retired(self, key: bytes) -> bool:
        """Return whether the owner removed a device, and said that it was not lost."""

    def check_join(self, group_id: bytes) -> None:
        """Raise Denied if this node cannot join the group."""

    async def join(self, sponsor: bytes, group_id: bytes) -> GroupJoined:
        """Join a group through its trusted member `sponsor`."""


class BackupsProvider(Protocol):
    def last_copy(self) -> LastCopy | None:
        """Return this node's newest sealed copy on another machine, if there is one."""


class ApprovalsProvider(Protocol):
    def may_vote(self, operator: str) -> bool:
        """Return whether the node with this DID may answer approval requests."""

    def has_open_request_from(self, peer: bytes) -> bool:
        """Return whether `peer` has a pending request that this node may answer."""

    def is_awaited_by(self, task_id: bytes) -> bool:
        """Return whether a task on this node has a pending request."""

    def waiting(self, *, one_by_one: bool = False) -> AsyncGenerator[Waiting]:
        """Yield the requests that need the user's attention, and then each change."""

    def describe(self, reference: str) -> ApprovalText:
        """Describe the request `NODE/ID`. Raises NotFound."""

    def purge(self, agent: str, task_id: bytes | None, why: str) -> None:
        """Withdraw a task's requests, and erase the content of `agent`'s closed, unused requests.

        This covers the owner's own tasks, and runs in the caller's transaction.
        """

    def forget_calls(self, task_id: bytes, after: int) -> None:
        """Let a task ask again for its calls after `after`, in the caller's transaction."""

    def public_fact(self, task_id: bytes, number: int) -> str | None:
        """Return the fact that a task's call `number` was approved to store as not private."""

    def private_fact(self, task_id: bytes, number: int) -> str | None:
        """Return the fact that a task's call `number` was approved to store as private."""


class NotifyProvider(Protocol):
    @property
    def is_on(self) -> bool:
        """Whether [notify] has a destination."""

    def announce_device(self, sentence: str) -> None:
        """Notify the owner that a device was added."""

    def announce_problem(self, who: str, sentence: str) -> None:
        """Notify the owner of a problem with `who`, in a sentence without private data."""

    def sinks_changed(self) -> None:
        """Report that one of `NodeHooks.notice_sinks` was turned on or off."""


class ReachProvider(Protocol):
    def will_tell(self, agent: str | None, device: bytes | None) -> bool:
        """Return whether the owner is notified of a post; see `OwnerReach.will_tell`."""

    def advertise(self) -> None:
        """Tell other nodes whether this node announces their posts, after that has changed."""


class DashboardProvider(Protocol):
    def configured_port(self) -> int | None: ...
    def url(self) -> str:
        """Return the URL for notifications, or "" if the dashboard has no stable address."""

    def uses_host(self, host: str) -> bool:
        """Return whether a browser may have the dashboard's cookie for `host`."""


class ClientsProvider(Protocol):
    def caller(self, token: str) -> Caller | None:
        """Return the API client with this token, or None if the token is invalid or expired."""

    def serving(self, client: str, request: trio.CancelScope) -> AbstractContextManager[None]:
        """Wrap a request of an API client, and cancel it if the client's token ends."""

    def budget(self, agent: str) -> SpendPolicy | None:
        """Return the budget of an API client, such as `client.editor`."""

    def writable_journals(self) -> set[str]:
        """Return the journals to which an API client may write."""

    def token_of(self, hop: str) -> bytes:
        """Return the token hash of `did:key:…/client.NAME`, or b"" for another node's client."""

    def is_exposed(self, target: str) -> bool:
        """Return whether any API client may send tasks to `did:key:…/AGENT`."""
