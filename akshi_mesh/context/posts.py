"""The interfaces through which features reach the owner without being asked.

A *post* is a message that is added to a conversation without a question before it. The task feature
implements `Posts`. A *notice* reports an event outside any conversation, such as a failed task.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Literal, Protocol

from sandbox.rules.labels import Label
from sync.tasks.device_context import DeviceContext

Reason = Literal["reminder", "scheduled", "result", "failure", "changes"]
POSTS_PER_QUERY: Final = 50  # up to 2.4 MB of text


@dataclass(frozen=True, slots=True, kw_only=True)
class NewPost:
    """A message from a local agent for one of the owner's conversations.

    Attributes:
        key: Identifies the post. Adding the same key again has no effect. A peer that can guess
            the key can suppress the post, by sending one with the same ID first.
        label: The data flow label of `text`. None means untrusted and private.
        is_silent: Do not announce the post through notifications, or with a sound in a messenger.
    """

    key: bytes
    agent: str
    context: DeviceContext
    text: str
    label: Label | None
    reason: Reason
    is_silent: bool = False


@dataclass(frozen=True, slots=True)
class StoredPost:
    """A post, as this node stores it."""

    number: int  # the order of arrival on this node; never reused
    id: bytes
    peer: bytes  # the key of the agent's node
    agent: str
    context_id: str  # the ID with which this node continues the conversation
    text: str
    reason: Reason
    at_ms: int
    is_private: bool  # whether `text` may contain private data
    is_read: bool
    is_silent: bool = False


class Posts(Protocol):
    """The posts in the owner's conversations. Writes join the caller's transaction."""

    def add(self, post: NewPost) -> bytes:
        """Add a post to its conversation, on all of the owner's devices, and return its ID."""

    def id_of(self, key: bytes) -> bytes:
        """Return the ID that `add` gives to a post with this key."""

    def get(self, post_id: bytes) -> StoredPost | None:
        """Return a post, or None if it is no longer part of its conversation."""

    def last_number(self) -> int:
        """Return the number of the latest post, or 0."""

    async def wait_after(self, number: int) -> list[StoredPost]:
        """Wait until posts with a higher number are on disk, and return the oldest of them."""

    def mark_read(self, post_ids: Iterable[bytes]) -> None:
        """Mark posts as read on all of the owner's devices, which cancels their announcement."""

    def count_unread(self) -> int: ...

    def unannounced(self) -> list[StoredPost]:
        """Return the oldest unread posts that this node has to announce."""

    def mark_announced(self, post_ids: Iterable[bytes]) -> None:
        """Record that a notification about these posts was delivered."""


@dataclass(frozen=True, slots=True)
class OwnerNotice:
    """A notification without secrets or private data. A repeated notice has the same `key`."""

    key: str
    title: str
    text: str


class NoticeSink(Protocol):
    """A destination for notices, in addition to those in [notify]."""

    def is_on(self) -> bool: ...

    def agent_nodes(self) -> Iterable[bytes]:
        """Return the keys of the nodes that run an agent whose posts this sink delivers."""

    def put(self, notice: OwnerNotice) -> None:
        """Store `notice` for delivery."""
