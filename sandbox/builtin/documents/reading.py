"""Update the index incrementally, within the time limit of one task.

    list all directories ─▶ read pending files, smallest first ─▶ embed their passages

The next task continues any remaining work, even in the middle of a file.
"""

# ruff: noqa: S608 - only constants and numbers are interpolated; strings are parameters

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import groupby

import akshi

from sandbox.builtin.documents import changes, meaning
from sandbox.builtin.documents.folders import NO_DOCUMENT, DirectoryListing, State, problem_of, walk
from sandbox.builtin.documents.index import ROWS_AT_ONCE, Index, rows
from sandbox.builtin.documents.passages import Passage, passages_of

PROGRESS_MS = 2_000
PROBLEM_CHARS_MAX = 600
# These keep a task within the node's limits on host calls and stored results.
STEPS_MAX = 10_000
KEPT_BYTES_MAX = 6 << 20
BATCH_CHARS = 200_000
BATCH_FILES = 200
_SHORT_CHARS = 250  # Stop halving a passage that the embedding model rejects at this length.


@dataclass
class TextRead:
    """One chunk of a file. `after` is the cursor for the next chunk, or empty at the end."""

    state: State
    problem: str = ""
    after: str = ""
    passages: list[Passage] = field(default_factory=list)
    may_work_later: bool = False


def read_piece(path: str, after: str = "", problem: str = "") -> TextRead:
    """Extract the next chunk of text from the file `path`, starting at the cursor `after`.

    `problem` holds the warnings from earlier chunks. The result has them, plus any new ones.
    """
    try:
        document = akshi.files.text(path, after=after)
    except akshi.Fault as fault:
        return TextRead(
            State.REFUSED, problem_of(fault, path), after, [], fault.code == "unavailable"
        )
    if document.kind == "other":
        return TextRead(State.LEFT_OUT, NO_DOCUMENT)
    notes = (note for note in dict.fromkeys(map(str, document.notes)) if note not in problem)
    problem = ". ".join(filter(None, [problem, *notes]))
    if len(problem) > PROBLEM_CHARS_MAX:
        problem = problem[:PROBLEM_CHARS_MAX] + "…"
    state = State.READ if document.next is None else State.WAITING
    return TextRead(state, problem, document.next or "", list(passages_of(path, document)))


class IndexUpdate:
    """One task's update of the index. Call `changes.begin` first, to acquire the write lock.

    Attributes:
        is_stuck: A transient failure occurred, so a later retry may succeed.
        lacks_vectors: Time ran out before every passage had an embedding.
    """

    def __init__(self, names: Sequence[str], *, are_all: bool = False) -> None:
        changes.set_folders(names, are_all=are_all)
        self.is_stuck = False
        self.lacks_vectors = True
        self._index = Index(names)
        self._settings = self._index.settings
        self._seen = f"folder IN ({','.join(map(str, self._index.ids.values()))})"
        self._now_ms = self._told_ms = self._end_ms = akshi.task.now()
        self._steps = self._kept_bytes = self._batch_chars = 0
        self._batch: list[tuple[int, int, TextRead]] = []  # with the ids of folder and entry

    def use_model(self, model: str) -> None:
        """Select the embedding model, or none, discarding embeddings from any other model."""
        if model != self._settings.model:
            changes.drop_vectors()
            self._settings.model = model
            self._settings.baseline = None

    def forget_problems(self) -> None:
        changes.forget_problems(self._index.ids.values())

    def run(self, seconds: float) -> None:
        self._settings.is_full = False
        self._settings.trouble = ""
        try:
            self._list()
            self._end_ms = akshi.task.now() + round(1_000 * seconds)
            if self._read() and self._settings.model:
                self._embed()
        except changes.IndexFull:
            self._settings.is_full = True
        changes.end(self._settings)

    def _has_time(self, progress: str) -> bool:
        """Return whether indexing may continue within this task's time and size limits.

        Each call counts as one step. The message `progress` is periodically sent to the user.
        """
        self._steps += 1
        self._now_ms = akshi.task.now()
        if self._now_ms - self._told_ms >= PROGRESS_MS:
            self._told_ms = self._now_ms
            akshi.task.progress(progress)
        has_room = self._steps <= STEPS_MAX and self._kept_bytes <= KEPT_BYTES_MAX
        return self._now_ms < self._end_ms and has_room

    def _list(self) -> None:
        """Scan the folders, and update the index's list of files to match.

        In each directory, outdated entries are deleted before new ones are added, to free space.
        Raises IndexFull if some entries did not fit.
        """
        gone = self._index.digests()
        is_full = False
        for name, folder in self._index.ids.items():
            for listing in walk(name):
                if gone.pop(listing.path, None) != listing.digest:
                    outdated, new = self._index.changes(listing)
                    changes.remove(outdated)
                    try:
                        changes.add_entries(folder, listing, new)
                    except changes.IndexFull:
                        is_full = True
        for path in gone:
            changes.remove(self._index.changes(DirectoryListing(path, ()))[0])
            changes.execute("DELETE FROM directories WHERE path = ?", path)
        changes.execute(
            f"UPDATE entries SET state = {State.WAITING:d}, problem = ''"
            f" WHERE problem <> '' AND state < 4 AND state = {State.REFUSED:d} AND {self._seen}"
        )
        changes.queue_older_formats()
        if is_full:
            raise changes.IndexFull

    def _read(self) -> bool:
        """Index the queued files until time runs out. Return True if all of them were indexed."""
        counting = (
            f"SELECT count(*), total(state > 0) FROM entries WHERE state < 3 AND {self._seen}"
        )
        files, done = map(int, rows(counting)[0])
        columns = "folder, id, path, after, problem"
        where = f"state = 0 AND {self._seen} ORDER BY size, id LIMIT {ROWS_AT_ONCE}"
        while waiting := rows(f"SELECT {columns} FROM entries WHERE {where}"):
            for folder, id, path, after, problem in waiting:
                piece = TextRead(State.WAITING, problem, after)
                done = done + 1
                while piece.state is State.WAITING:
                    has_time = self._has_time(f"reading file {done} of {files}: {path[1:]}")
                    if not has_time and self._steps > 1:
                        self._flush()
                        return False
                    piece = read_piece(path, piece.after, piece.problem)
                    self._add(folder, id, piece)
            self._flush()
        return True

    def _add(self, folder: int, entry: int, piece: TextRead) -> None:
        self.is_stuck = self.is_stuck or piece.may_work_later
        self._batch.append((folder, entry, piece))
        self._batch_chars += sum(len(passage.text) for passage in piece.passages)
        is_begun = piece.state is State.WAITING  # An entry must not appear twice in one batch.
        if is_begun or self._batch_chars >= BATCH_CHARS or len(self._batch) >= BATCH_FILES:
            self._flush()

    def _flush(self) -> None:
        batch = self._batch
        self._batch = []
        self._batch_chars = 0
        for folder, group in groupby(sorted(batch, key=lambda item: item[0]), lambda item: item[0]):
            pieces = {entry: piece for _, entry, piece in group}
            found = [
                (entry, passage) for entry, piece in pieces.items() for passage in piece.passages
            ]
            changes.drop_replaced_passages(list(pieces))
            changes.add_passages(folder, found)
            changes.note_read(
                [(id, p.state, p.problem, p.after, len(p.passages)) for id, p in pieces.items()]
            )

    def _embed(self) -> None:
        passages = int(rows(f"SELECT total(passages) FROM entries WHERE {self._seen}")[0][0])
        done = rows("SELECT count(*) FROM vectors")[0][0]
        try:
            for folder in self._index.ids.values():
                while some := changes.without_vectors(folder, meaning.TEXTS_MAX):
                    if self._settings.baseline is None:
                        self._settings.baseline = meaning.baseline()
                    vectors = _vectors_of([text for _, text in some])
                    changes.add_vectors(
                        [(id, vector) for (id, _), vector in zip(some, vectors, strict=True)]
                    )
                    done += len(some)
                    self._kept_bytes += sum(4 * len(text) for _, text in some)
                    self._kept_bytes += sum(6 * len(vector or b"") for vector in vectors)
                    if not self._has_time(f"making vectors: {done} of {passages} passages"):
                        return
            self.lacks_vectors = False
        except akshi.Fault as fault:
            if fault.code == "cancelled":
                raise
            self._settings.trouble = fault.why
            self.is_stuck = True


def _vectors_of(texts: Sequence[str]) -> Sequence[bytes | None]:
    """Return an embedding for each string. Raises Fault.

    A string that the model rejects is halved and retried, and gets None if even a short one fails.
    """
    try:
        return meaning.vectors_of(texts)
    except akshi.Fault as fault:
        if fault.code != "invalid":
            raise
    if len(texts) > 1:
        return [*_vectors_of(texts[: len(texts) // 2]), *_vectors_of(texts[len(texts) // 2 :])]
    if len(texts[0]) > _SHORT_CHARS:
        return _vectors_of([texts[0][: len(texts[0]) // 2]])
    meaning.baseline()  # raises if the model refuses each text
    return [None]
