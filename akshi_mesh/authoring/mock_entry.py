"""A journal entry of the mock host."""

import hashlib
from dataclasses import dataclass, field
from typing import Any


@dataclass(slots=True)
class MockEntry:
    """A journal entry. As on a node, it gets its author and time when it is committed."""

    id: str
    tag: str
    text: str
    originator: str | None
    author: str = ""
    at_ms: int = 0
    is_committed: bool = False
    is_handled: bool = False  # by the agent, as a consumer
    place: str = ""
    extras: dict[str, Any] = field(default_factory=dict)  # see `EntryContent.extras`

    def commit(self, author: str, at_ms: int, seq: int) -> None:
        self.place = f"{hashlib.sha256(author.encode()).hexdigest()[:32]}:{seq}"
        self.author = author
        self.at_ms = at_ms
        self.is_committed = True

    def as_json(self) -> dict[str, Any]:
        fields: dict[str, Any] = {"id": self.id, "tag": self.tag, "text": self.text}
        fields["originator"] = self.originator
        if self.is_committed:
            fields.update(author=self.author, at_ms=self.at_ms, place=self.place)
        return fields | self.extras
