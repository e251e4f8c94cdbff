"""The agent's own journal, and named journals."""

import io
import json
from collections.abc import Iterable
from typing import Any

from akshi_values import Entry
from wit_world.imports import http_fetch as _http_fetch
from wit_world.imports import journal as _journal

from akshi._host import runtime
from akshi._http import _JOURNALS
from akshi._turns import _async


class Journal:
    """A journal that `journal.open` returned."""

    def __init__(self, name: str) -> None:
        self.name = name

    def append(self, tag: str, text: str, *, files: Iterable[Any] = ()) -> str:
        """Append an entry, and return its ID. It is only committed if the task succeeds.

        Each of `files` is an `akshi.File(data)`, or an item from `task.files`.
        """
        if not files:
            return str(self._ask("append", tag=tag, text=text)["id"])
        from akshi._entry_files import upload

        if isinstance(files, str | bytes | dict):
            raise TypeError("files must be a list")
        sources = [upload(self.name, file) for file in files]
        return str(self._ask("file-append", tag=tag, text=text, files=sources)["id"])

    def open(self, entry: Entry | str, index: int = 0) -> io.BufferedReader:
        """Open a file of an entry or a place. The fault "unavailable" means it has not arrived."""
        from akshi._entry_files import open_file

        place = entry if isinstance(entry, str) else entry.place or f"staged:{int(entry.id, 16)}"
        return open_file(self.name, place, index)

    def read(self, after: str = "", limit: int = 100) -> tuple[list[Entry], str | None]:
        """Return a page of entries, and the `after` cursor for the next page (None at the end)."""
        answer = self._ask("read", after=after, limit=limit)
        return [Entry.read(entry) for entry in answer["entries"]], answer["next"]

    def find(self, query: str, *, mode: str = "hybrid", limit: int = 10) -> list[Entry]:
        """Search the journal. `mode` is "keyword", "vector" (semantic) or "hybrid" (both)."""
        answer = self._ask("find", query=query, mode=mode, limit=limit)
        return [Entry.read(entry) for entry in answer["entries"]]

    def latest(self, tag: str = "*") -> dict[str, Entry]:
        """Return the last committed entry of each tag that matches `tag`, where `*` is any text."""
        found: dict[str, Entry] = {}
        after: str | None = ""
        while after is not None:
            page = self._ask("latest", tag=tag, after=after)
            found.update((entry.tag, entry) for entry in map(Entry.read, page["entries"]))
            after = page["next"]
        return found

    def _ask(self, path: str, **fields: object) -> Any:
        body = json.dumps({"journal": self.name, **fields})
        request = {"url": f"{_JOURNALS}/{path}", "method": "POST", "body": body}
        return json.loads(json.loads(runtime.call(_http_fetch.fetch, json.dumps(request)))["body"])


class journal:
    """The agent's append-only journal. This needs the `journal` capability."""

    @staticmethod
    def open(name: str) -> Journal:
        """Return the journal `name`. Using it needs `journal:NAME` instead of `journal`."""
        return Journal(name)

    @staticmethod
    def append(tag: str, text: str) -> str:
        """Append an entry, and return its ID. It is only committed if the task succeeds."""
        return str(json.loads(runtime.call(_journal.append, tag, text))["id"])

    @staticmethod
    def read(after: str = "", limit: int = 100) -> tuple[list[Entry], str | None]:
        """Return a page of entries, and the `after` cursor for the next page (None at the end)."""
        answer = json.loads(runtime.call(_journal.read, after, limit))
        return [Entry.read(entry) for entry in answer["entries"]], answer["next"]

    @staticmethod
    def search(query: str, limit: int = 10) -> list[Entry]:
        """Search the journal by keyword, and return the best matches first."""
        answer = json.loads(runtime.call(_journal.search, query, limit))
        return [Entry.read(entry) for entry in answer["entries"]]

    @staticmethod
    def find(query: str, *, mode: str = "hybrid", limit: int = 10) -> list[Entry]:
        """Search the journal. `mode` is "keyword", "vector" (semantic) or "hybrid" (both)."""
        request = json.dumps({"query": query, "mode": mode, "limit": limit})
        answer = json.loads(runtime.call(_journal.find, request))
        return [Entry.read(entry) for entry in answer["entries"]]

    append_async = staticmethod(_async(append))
    read_async = staticmethod(_async(read))
    search_async = staticmethod(_async(search))
    find_async = staticmethod(_async(find))
