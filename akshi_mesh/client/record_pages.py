"""Join the pages of a list of records, while others may change the records between two pages."""

from collections.abc import Callable

from akshi_mesh.features.records.operations import RecordInfo, RecordPage


class PagedList[T]:
    """Until it `is_complete`, request the page that follows `after`, and `add` it.

    Before the list ends, it reads the node's catch-up pages, which replace or remove the records
    that have changed since the first page. If that leaves fewer than `limit`, the list continues.
    `convert` returns None for a record to leave out.
    """

    def __init__(
        self, convert: Callable[[RecordInfo], T | None], order_by: str, limit: int | None
    ) -> None:
        self.after: str | None = None
        self.is_complete = False
        self._convert = convert
        self._is_descending = order_by.startswith("-")
        self._limit = limit
        self._found: dict[str, tuple[str, T]] = {}  # the sort key and the record, by unique ID
        self._is_catching_up = False
        self._rest: str | None = None  # the cursor of the next ordinary page

    def add(self, page: RecordPage) -> None:
        for key_id in page.get("outdated", ()):
            self._found.pop(key_id, None)
        for (key, key_id), info in zip(page["keys"], page["records"], strict=True):
            self._found.pop(key_id, None)
            if (record := self._convert(info)) is not None:
                self._found[key_id] = (key, record)
        if self._is_catching_up:
            catch_up = page["after"]
        else:
            self._rest = page["after"]
            catch_up = page.get("catch_up") if self._has_enough() else None
        self._is_catching_up = catch_up is not None
        self.after = catch_up or self._rest
        self.is_complete = catch_up is None and self._has_enough()

    def _has_enough(self) -> bool:
        return self._rest is None or (self._limit is not None and len(self._found) >= self._limit)

    def records(self) -> list[T]:
        ids = sorted(
            self._found,
            key=lambda key_id: (self._found[key_id][0], key_id),
            reverse=self._is_descending,
        )
        return [self._found[key_id][1] for key_id in ids[: self._limit]]
