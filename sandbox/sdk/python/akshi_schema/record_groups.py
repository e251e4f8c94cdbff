"""Collect all pages of a total's groups, for the SDK, the clients and the command line."""

from collections.abc import Mapping
from typing import Any, Final

PAGE_GROUPS: Final = 10_000  # the most that a node returns
ATTEMPTS_MAX: Final = 5


class GroupsChanging(Exception):
    """No attempt got all pages of one moment, so a record might be missed or counted twice."""

    hint: Final = "try again, or add a condition or a minimum count to get fewer groups"

    def __str__(self) -> str:
        return "could not read all groups: the records kept changing between their pages"


class GroupCollector:
    """Send `request()` with the query, and pass each answer to `add` until that returns False.

    A page says whether the earlier ones are outdated. The collector then starts again, so that
    `groups` shows one moment. If the records keep changing, `add` raises GroupsChanging.
    """

    def __init__(self) -> None:
        self.groups: list[Any] = []
        self._after: str | None = None
        self._attempts = 1

    def request(self) -> dict[str, Any]:
        return {"limit": PAGE_GROUPS} | ({"after": self._after} if self._after else {})

    def add(self, page: Mapping[str, Any]) -> bool:
        """Take an answer, and return whether another request is needed."""
        if page.get("has_changed"):
            if self._attempts == ATTEMPTS_MAX:
                raise GroupsChanging
            self._attempts += 1
            self.groups = []
            self._after = None
            return True
        self.groups += page["groups"]
        self._after = page.get("after")
        return self._after is not None
