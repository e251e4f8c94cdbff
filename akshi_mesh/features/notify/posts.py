"""Announce the posts that the owner has not read in an open chat.

The post's row is the durable outbox: it stays unannounced until a notification is delivered.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote

from akshi_mesh.context.posts import Posts, Reason, StoredPost
from akshi_mesh.features.notify.message import NotifyEvent
from identity.keys import Did

READ_WAIT_S: Final = 5.0  # time for an open chat on any device to mark a post as read
_WHAT: Final[dict[Reason, str]] = {
    "reminder": "has a reminder for you",
    "scheduled": "has a message for you",
    "result": "has a result for you",
    "failure": "could not finish a scheduled task",
    "changes": "made changes that you have not seen",
}


@dataclass(frozen=True, slots=True)
class PostAnnouncer:
    """Turns unread posts into notification events."""

    posts: Callable[[], Posts]
    me: bytes
    name_of: Callable[[bytes], str]

    def event_of(self, post: StoredPost, *, details: bool) -> NotifyEvent:
        """Describe `post`. Its text is left out if it may be private, unless `details` is set."""
        is_here = post.peer == self.me
        who = post.agent if is_here else f"{post.agent} on {self.name_of(post.peer)}"
        node = "self" if is_here else Did(post.peer)
        is_shown = details or not post.is_private
        return NotifyEvent(
            "post",
            post.id.hex(),
            post.agent,
            f"{who} {_WHAT[post.reason]}",
            f"/chat/{node}/{post.agent}?c={quote(post.context_id, '')}",
            parts=(("message", post.text),) if is_shown else (),
            is_private=is_shown and post.is_private,
        )
