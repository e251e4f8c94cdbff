"""Prepare the owner's unread posts, such as reminders that have come due, for every page."""

from typing import Final

from akshi_mesh.features.task import operations
from akshi_mesh.gateways.dashboard.view import ShownPost, View
from sandbox.formats.plain_text import truncate

SHOWN_MAX: Final = 5
LISTED_MAX: Final = 50  # the most posts that `operations.unread` returns, starting with the oldest
TEXT_CHARS_MAX: Final = 600  # about half of a phone's screen


async def unread_posts(view: View) -> list[ShownPost]:
    """Return the newest unread posts: reminders first, and then newest first."""
    if not view.node.get("unread_posts"):
        return []
    # Search the latest posts first, so that a long unread backlog does not hide a new reminder.
    after = max(0, await view.call(operations.last_post) - LISTED_MAX)
    posts = await view.call(operations.unread, after=after) or await view.call(operations.unread)
    posts = sorted(posts, key=lambda post: post.get("reason") == "reminder")  # reminders go last
    return [
        ShownPost(post, view.address_of(post["target"]), truncate(post["text"], TEXT_CHARS_MAX))
        for post in reversed(posts[-SHOWN_MAX:])
    ]
