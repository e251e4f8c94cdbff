"""The documents that a question searches: the index, plus files changed since indexing."""

from collections.abc import Collection, Iterable, Sequence
from itertools import chain

import akshi

from sandbox.builtin.documents.folders import (
    DirectoryListing,
    ListedName,
    State,
    is_same_version,
    stamp_of,
    walk,
)
from sandbox.builtin.documents.index import Index
from sandbox.builtin.documents.passages import Passage
from sandbox.builtin.documents.reading import TextRead, read_piece
from sandbox.builtin.documents.words import terms_of

# Folders up to this size are rescanned for every question. In larger folders, only the files that
# match the question are checked for changes.
SMALL_NAMES_MAX = 3_000
SMALL_DIRECTORIES_MAX = 200
# Time for reading changed files. The shorter limit applies during background indexing.
READ_S = 10.0
BESIDE_READING_S = 1.0
FRESH_CHARS_MAX = 2_000_000
PROBLEMS_MAX = 2_000


class Documents:
    """A view of the folders in `names`, for answering one question.

    Attributes:
        fresh: Passages from changed files that are not indexed yet.
        outdated: Paths whose indexed passages are stale.
        files: The total number of documents.
        waiting: The number of documents that have not been read yet.
        is_counted: Whether `files` is accurate. False before a large folder's first scan.
        trouble: Why semantic search failed, or an empty string.
    """

    def __init__(self, names: Sequence[str], subjects: Collection[str]) -> None:
        self.index = Index(names)
        self.fresh: list[Passage] = []
        self.outdated: set[str] = set()
        counts = self.index.counts
        self.files = counts.files
        self.waiting = counts.waiting
        self.is_counted = True
        self.trouble = ""
        self._subjects = subjects
        self._problems: dict[str, str] = {}
        self._chars = 0
        self._seconds = BESIDE_READING_S if counts.waiting else READ_S
        if counts.names <= SMALL_NAMES_MAX and counts.directories <= SMALL_DIRECTORIES_MAX:
            self._read(self._changed())

    @property
    def problems(self) -> dict[str, str]:
        """The paths that could not be read completely, with the reason for each."""
        known = self.index.problems(PROBLEMS_MAX).items()
        return {path: why for path, why in known if path not in self.outdated} | self._problems

    def has_changed(self, paths: Iterable[str]) -> bool:
        """Return whether any of the files in `paths` is newly found to differ from the index.

        The text of the changed files is read into `fresh`.
        """
        changed: list[ListedName] = []
        before = len(self.outdated)
        for path in sorted(set(paths) - self.outdated):
            try:
                now = akshi.filesystem.read_piece(path, 0, 1)
            except akshi.Fault as fault:
                if fault.code == "cancelled":
                    raise
                self.outdated.add(path)
                continue
            stamp = stamp_of(now.bytes, now.modified_ms)
            if not is_same_version(stamp, self.index.stamp_of(path) or ""):
                self.outdated.add(path)
                self.waiting += 1
                changed.append(ListedName(path, stamp, now.bytes))
        self._read(changed)
        return len(self.outdated) > before

    def _changed(self) -> list[ListedName]:
        gone = self.index.digests()
        changed = list[ListedName]()
        names = 0
        for number, listing in enumerate(chain.from_iterable(map(walk, self.index.names))):
            if gone.pop(listing.path, None) != listing.digest:
                changed += self._compare(listing)
            names += len(listing.files)
            if names > 2 * SMALL_NAMES_MAX or number > 2 * SMALL_DIRECTORIES_MAX:
                self.is_counted = False
                return changed
        for path in gone:
            self._compare(DirectoryListing(path, ()))
        return changed

    def _compare(self, listing: DirectoryListing) -> list[ListedName]:
        outdated, new = self.index.changes(listing)
        self.outdated |= {entry.path for entry in (*outdated.values(), *new)}
        for sign, entries in ((-1, outdated.values()), (1, new)):
            self.files += sign * sum(entry.state < State.NAMED for entry in entries)
            self.waiting += sign * sum(entry.state == State.WAITING for entry in entries)
        self._problems |= {item.path: item.problem for item in new if item.state == State.NAMED}
        return [entry for entry in new if entry.state == State.WAITING]

    def _read(self, entries: Sequence[ListedName]) -> None:
        """Read the files in `entries` until time runs out or FRESH_CHARS_MAX characters are read.

        Files whose paths contain a keyword from the question go first. Within each group, smaller
        files go first.
        """
        end_ms = akshi.task.now() + 1_000 * self._seconds if entries else 0
        for entry in sorted(entries, key=lambda file: (not self.is_named(file.path), file.size)):
            piece = TextRead(State.WAITING)
            while piece.state is State.WAITING:
                if self._chars > FRESH_CHARS_MAX or akshi.task.now() > end_ms:
                    return
                piece = read_piece(entry.path, piece.after, piece.problem)
                self.fresh += piece.passages
                self._chars += sum(len(passage.text) for passage in piece.passages)
            self.waiting -= 1
            if piece.state is State.LEFT_OUT:
                self.files -= 1
            elif piece.problem:
                self._problems[entry.path] = piece.problem

    def is_named(self, path: str) -> bool:
        """Return whether a file's path contains a keyword from the question."""
        return any(term in self._subjects for term in terms_of(path.split("/", 2)[2]).split())
