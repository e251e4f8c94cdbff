"""Show posts, such as reminders, while the terminal chat waits for input."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from akshi_mesh.cli import output
from akshi_mesh.cli.conversations import node_names, options_for
from akshi_mesh.cli.preview import print_post
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import UnreadPost
from akshi_mesh.presentation import human
from sandbox.formats.plain_text import truncate

PREVIEW_CHARS_MAX: Final = 300  # a few lines, since briefings can pile up while nobody chats


class PostPrinter:
    """Prints the open conversation's new posts, all reminders, and a preview of other posts.

    A messenger marks a post as read within moments of its arrival, so a post that arrives while
    the chat is open is printed even if it has been read.

    Errors are ignored: the node may be restarting, and the posts then stay unread.
    """

    def __init__(self, session: Session, target: str) -> None:
        self._session = session
        self._target = target
        self._after = 0  # the number of the last post that was handled
        self._opened_at: int | None = None  # the last post's number when the conversation opened
        self._reminders: list[UnreadPost] = []  # of other conversations; printed, but still unread

    def fetch(self) -> Sequence[UnreadPost]:
        with suppress(OperatorError):
            if self._opened_at is None:
                self._opened_at = self._session.call(tasks.last_post)
            return self._session.call(tasks.unread, after=self._after, read_after=self._opened_at)
        return ()

    def show(self, posts: Sequence[UnreadPost], name: str) -> None:
        """Print `posts`, given that the conversation `name` is open."""
        elsewhere: dict[tuple[str, str], UnreadPost] = {}  # the newest of each conversation
        self._after = posts[-1]["number"]
        with suppress(OperatorError):
            for post in posts:
                if post["context_id"] == name and post["target"] == self._address(name):
                    output.note(f"{self._target} wrote at {human.when(post['at_ms'])}:")
                    print_post(post["text"], post.get("reason", ""))
                    self._session.call(tasks.mark_read, self._target, name, post_id=post["id"])
                elif post.get("reason") == "reminder":
                    at = human.when(post["at_ms"])
                    output.note(f"reminder from {self._sender(post)} at {at}:")
                    print_post(post["text"], "reminder")
                    self._reminders.append(post)
                else:
                    elsewhere[post["target"], post["context_id"]] = post
            for post in elsewhere.values():
                self._preview(post)

    def mark_seen(self) -> None:
        """Mark the printed reminders of other conversations as read. Call it after any input.

        Until then they stay unread, so that an unattended terminal suppresses no notification.
        """
        with suppress(OperatorError):
            while self._reminders:
                post = self._reminders.pop()
                conversation = (post["target"], post["context_id"])
                self._session.call(tasks.mark_read, *conversation, post_id=post["id"])

    def open(self, name: str) -> int:
        """Mark the posts of the conversation `name` as read, and return how many were unread."""
        with suppress(OperatorError):
            self._opened_at = self._session.call(tasks.last_post)
            if unread := self._session.call(tasks.conversation, self._target, name).get("unread"):
                self._session.call(tasks.mark_read, self._target, name)
                return unread
        return 0

    def _preview(self, post: UnreadPost) -> None:
        sender = self._sender(post)
        output.note(f"{sender} wrote in another conversation at {human.when(post['at_ms'])}:")
        output.print_quoted(truncate(" ".join(post["text"].split()), PREVIEW_CHARS_MAX))
        words = shlex.join((sender, *options_for(self._session, post["context_id"])))
        output.hint(f"to open it: akshi-node chat {words}")

    def _sender(self, post: UnreadPost) -> str:
        did, _, agent = post["target"].partition("/")
        return f"{node_names(self._session)(did)}/{agent}"

    def _address(self, name: str) -> str:
        return self._session.call(tasks.conversation, self._target, name)["target"]
