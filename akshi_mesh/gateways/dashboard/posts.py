"""Prepare the owner's unread posts, such as reminders that have come due, for every page."""

from typing import Final

from akshi_mesh.context.posts import POSTS_PER_QUERY
from akshi_mesh.features.task import operations
from akshi_mesh.gateways.dashboard.view import ShownPost, View
from sandbox.formats.plain_text import truncate

SHOWN_MAX: Final = 5
TEXT_CHARS_MAX: Final = 600  # about half of a phone's screen


async def unread_posts(view: View) -> list[ShownPost]:
    """Return the newest unread posts: reminders first, and then newest first."""
    if not view.node.get("unread_posts"):
        return []
    # `unread` returns one batch, oldest first. Search the latest posts first, so that a long
    # backlog does not hide a new reminder.
    after = max(0, await view.call(operations.last_post) - POSTS_PER_QUERY)
    posts = await view.call(operations.unread, after=after) or await view.call(operations.unread)
    newest_first = posts[::-1]
    ranked = sorted(newest_first, key=lambda post: post.get("reason") != "reminder")
    return [
        ShownPost(post, view.address_of(post["target"]), truncate(post["text"], TEXT_CHARS_MAX))
        for post in ranked[:SHOWN_MAX]
    ]
