"""The documents as a question sees them: the index, and the files that have changed since."""

from collections.abc import Collection, Iterable, Sequence
from itertools import chain

import akshi

from sandbox.builtin.documents.folders import DirectoryListing, ListedName, State, stamp_of, walk
from sandbox.builtin.documents.index import Index
from sandbox.builtin.documents.passages import Passage
from sandbox.builtin.documents.reading import TextRead, read_piece
from sandbox.builtin.documents.words import terms_of

# Each question lists folders up to this size. In larger ones, it looks only at the files it finds.
SMALL_NAMES_MAX, SMALL_DIRECTORIES_MAX = 3_000, 200
READ_S, BESIDE_READING_S = 10.0, 1.0  # for changed files; the second while the index grows
FRESH_CHARS_MAX = 2_000_000
PROBLEMS_MAX = 2_000


class Documents:
    """The folders `names`, for one question.

    Attributes:
        fresh: the passages of changed files, which the index lacks.
        outdated: the paths whose passages in the index are wrong.
        files, waiting: the number of all documents, and of those that nobody has read yet.
        is_counted: `files` is known; not so before the first reading of a large folder.
        trouble: why the question was not searched by its meaning.
    """

    def __init__(self, names: Sequence[str], subjects: Collection[str]) -> None:
        self.index = Index(names)
        self.fresh: list[Passage] = []
        self.outdated: set[str] = set()
        counts = self.index.counts
        self.files, self.waiting, self.is_counted = counts.files, counts.waiting, True
        self.trouble = ""
        self._subjects = subjects
        self._problems: dict[str, str] = {}
        self._chars = 0
        self._seconds = BESIDE_READING_S if counts.waiting else READ_S
        if counts.names <= SMALL_NAMES_MAX and counts.directories <= SMALL_DIRECTORIES_MAX:
            self._read(self._changed())

    @property
    def problems(self) -> dict[str, str]:
        """The files and folders that were not read, or not whole, with the reason."""
        known = self.index.problems(PROBLEMS_MAX).items()
        return {path: why for path, why in known if path not in self.outdated} | self._problems

    def has_changed(self, paths: Iterable[str]) -> bool:
        """Return whether any of these files differs from the index, and read those that do."""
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
            if (stamp := stamp_of(now.bytes, now.modified_ms)) != self.index.stamp_of(path):
                self.outdated.add(path)
                self.waiting += 1
                changed.append(ListedName(path, stamp, now.bytes))
        self._read(changed)
        return len(self.outdated) > before

    def _changed(self) -> list[ListedName]:
        gone, changed, names = self.index.digests(), list[ListedName](), 0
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
        self._problems |= {one.path: one.problem for one in new if one.state == State.NAMED}
        return [entry for entry in new if entry.state == State.WAITING]

    def _read(self, entries: Sequence[ListedName]) -> None:
        """Read files for some seconds: first those named by the question, then small ones."""
        end_ms = akshi.task.now() + 1_000 * self._seconds if entries else 0
        for entry in sorted(entries, key=lambda one: (not self.is_named(one.path), one.size)):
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
        """Return whether a path has a word of the question."""
        return any(term in self._subjects for term in terms_of(path.split("/", 2)[2]).split())
