"""Log the node's notices, each of them once. See `api/notices.py`."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Literal

from akshi_mesh.api.notices import OF_QUERY

if TYPE_CHECKING:
    from akshi_mesh.features.journal.operations import Note

LOGGER: Final = "akshi_mesh.client.notices"
QUERIES_MAX: Final = 1_000  # remembered notices about single queries


class NoticeLog:
    """Logs a client's notices. One is repeated only if it has ended, and then applies again."""

    def __init__(self) -> None:
        self._current: dict[tuple[str, str], set[str]] = {}  # subjects, by access and journal
        self._of_queries: set[tuple[str, str]] = set()  # another read does not end these

    def update(
        self, access: Literal["read", "write"], journal: str, notices: Sequence[Note]
    ) -> None:
        """Log the new ones among `notices`, which are all that now apply to such an access."""
        if not notices:
            self._current.pop((access, journal), None)
            return
        import logging  # every command loads this module, and few of them log anything

        known = self._current.get((access, journal), set())
        self._current[access, journal] = {notice["subject"] for notice in notices}
        for notice in notices:
            key = (journal, notice["subject"])
            if notice["subject"] not in known and key not in self._of_queries:
                if notice["subject"].startswith(OF_QUERY) and len(self._of_queries) < QUERIES_MAX:
                    self._of_queries.add(key)
                text = "; ".join(filter(None, (notice["text"], notice["hint"])))
                logging.getLogger(LOGGER).warning("%s", text, extra={"notice": notice})
