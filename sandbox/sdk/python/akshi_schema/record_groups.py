"""Collect all pages of a total's groups, for the SDK, the clients and the command line."""

from collections.abc import Mapping
from typing import Any, Final

PAGE_GROUPS: Final = 10_000  # the most that a node returns
ATTEMPTS_MAX: Final = 3


class GroupCollector:
    """Send `request()` with the query, and pass each answer to `add` until that returns False.

    A page says whether the earlier ones are outdated. The collector then starts again, so that
    `groups` shows one moment. If the records keep changing, it finishes anyway and sets `warning`.
    """

    def __init__(self) -> None:
        self.groups: list[Any] = []
        self.warning: str | None = None
        self._after: str | None = None
        self._attempts = 1

    def request(self) -> dict[str, Any]:
        return {"limit": PAGE_GROUPS} | ({"after": self._after} if self._after else {})

    def add(self, page: Mapping[str, Any]) -> bool:
        """Take an answer, and return whether another request is needed."""
        if page.get("has_changed"):
            if self._attempts < ATTEMPTS_MAX:
                self._attempts += 1
                self.groups = []
                self._after = None
                return True
            self.warning = (
                "the records kept changing while the pages of groups were read, so a record that "
                "was written meanwhile may be missed or counted twice"
            )
        self.groups += page["groups"]
        self._after = page.get("after")
        return self._after is not None
