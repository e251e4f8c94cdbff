"""Log the node's notices, each of them once. See `api/notices.py`."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Literal

if TYPE_CHECKING:
    from akshi_mesh.features.journal.operations import Note

LOGGER: Final = "akshi_mesh.client.notices"


class NoticeLog:
    """Logs a client's notices. One is repeated only if it has ended, and then applies again."""

    def __init__(self) -> None:
        self._current: dict[tuple[str, str], set[str]] = {}  # subjects, by access and journal

    def update(
        self, access: Literal["read", "write"], journal: str, notices: "Sequence[Note]"
    ) -> None:
        """Log the new ones among `notices`, which are all that now apply to such an access."""
        if not notices:
            self._current.pop((access, journal), None)
            return
        import logging  # every command loads this module, and few of them log anything

        known = self._current.get((access, journal), set())
        self._current[access, journal] = {notice["subject"] for notice in notices}
        for notice in notices:
            if notice["subject"] not in known:
                text = "; ".join(filter(None, (notice["text"], notice["hint"])))
                logging.getLogger(LOGGER).warning("%s", text, extra={"notice": notice})
