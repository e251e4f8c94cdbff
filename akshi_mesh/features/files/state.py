"""What the parts of the file service share."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from sandbox.pacing.signal import Signal
from sync.journal.tables.files import FileTable
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.api.operation import Caller
    from sandbox.rules.secrets import Search
    from sync.journal.engine import JournalEngine


@dataclass(eq=False, repr=False, kw_only=True)
class FileState:
    database: Database
    journals: JournalEngine
    path: Path
    quota_mb: int
    name_of: Callable[[bytes], str]
    now_ms: Callable[[], int]
    flushed: Callable[[], Awaitable[None]]  # waits until all commits are on disk
    all_secrets: Callable[[], Search]
    strong_secrets: Callable[[], Search]  # refusing a guessable one would confirm a guess
    on_unlinked: Callable[[], None] = lambda: None
    sweep_due: Signal = field(default_factory=Signal)

    @property
    def table(self) -> FileTable:
        return self.journals.store.files


def owner_of(caller: Caller) -> str:
    return "" if caller.client is None else f"client:{caller.client}"
