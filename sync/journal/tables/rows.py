"""The values that describe a stored log and its entries."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from sync.journal.entry import LogName, Previous
from sync.merkle import Frontier


@dataclass(frozen=True, slots=True)
class Log:
    """The stored state of one author's append-only log.

    If the author signed two conflicting histories, `frozen_at` is the index at which they split.
    """

    row: int
    id: bytes
    name: LogName
    frontier: Frontier
    previous: Previous | None
    frozen_at: int | None
    disputed: bool  # frozen, and our entries may not match the fork's common prefix
    total_bytes: int
    visible: int
    whole_from: int = 0  # the end of the last gap
    removed: int = 0  # leading entries that were deleted and must not be fetched again

    @property
    def size(self) -> int:
        return self.frontier.size

    @property
    def root(self) -> bytes:
        return self.frontier.root


@dataclass(frozen=True, slots=True)
class Hole:
    """A gap in a log, described by the Merkle frontiers before and after the missing entries."""

    before: Frontier
    after: Frontier

    @property
    def start(self) -> int:
        return self.before.size

    @property
    def end(self) -> int:
        return self.after.size


class LogState(NamedTuple):
    """The summary of a log that two nodes compare during reconciliation.

    A node builds one for each log when it starts, and a frozen dataclass is several times slower.
    """

    journal: str
    author: bytes
    size: int
    root: bytes
    previous: Previous | None
    frozen_at: int | None
    disputed: bool
    vouched_by: bytes | None = None
    whole_from: int = 0
    is_of_member: bool = False
    is_partial: bool = False  # a tombstone, an erasure or a fork may hide some of its entries


@dataclass(frozen=True, slots=True)
class Batch:
    """Consecutive log entries, their timestamps and hashes, and the Merkle frontier after them."""

    times: Sequence[int]
    entries: Sequence[bytes]
    leaves: Sequence[bytes]
    frontier: Frontier
    has_erasures: bool = False  # stored erasures, valid or not, name some of the entries

    @property
    def start(self) -> int:
        return self.frontier.size - len(self.entries)


@dataclass(frozen=True, slots=True)
class Stretch:
    """A range of log entries to send, with the signed checkpoint or fork proof that verifies it."""

    entries: tuple[bytes, ...]
    checkpoint: bytes | None
    proof: bytes | None
    base: Frontier | None = None  # the starting frontier, if the range follows a gap
