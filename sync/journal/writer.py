"""Write the entries of this node and of its agents, and sign them.

    stage ─▶ staged ──commit_staged──▶ released ─┐
               └──drop_staged──▶ gone            ├─▶ unsealed ──seal──▶ in the log, signed
    append ──────────────────────────────────────┘

One checkpoint signs a whole stretch of entries. `engine.py` adds the exchange with peers.
"""

from collections.abc import Callable, Iterator
from typing import Final

from identity.envelope import Author
from sync.clock import Moment
from sync.errors import JournalError
from sync.journal.entry import (
    BATCH_BYTES_MAX,
    BATCH_ENTRIES_MAX,
    EPOCH_BYTES,
    EPOCHS_PER_AUTHOR_MAX,
    NONCE_BYTES,
    Checkpoint,
    Entry,
    HybridClock,
    LogName,
    check_name,
    due_until,
)
from sync.journal.messages import (
    Entries,
)
from sync.journal.store import Batch, JournalStore, Log, Staged
from sync.merkle import Frontier, leaf_hash
from sync.messages import Randomness

STAGED_BYTES_MAX: Final = 16 << 20  # staged entries of one task; beyond this, an entry is refused
TASKS_COUNTED_MAX: Final = 1_024  # tasks whose size is cached; beyond this, all are counted again
RELEASED_MAX: Final = 128  # entries of ended tasks that one flush signs: 5 to 10 ms (measured)
RELEASED_BYTES_MAX: Final = 192 * 1024  # the same limit in bytes

_Unsealed = tuple[int, bytes]  # the time and the bytes of an entry


class JournalWriter:
    """Writes entries for the authors whose keys this node holds."""

    def __init__(
        self,
        store: JournalStore,
        *,
        run: bytes,
        authors: Callable[[bytes], Author | None],
        random: Randomness,
        now: Moment,
    ) -> None:
        assert len(run) == EPOCH_BYTES
        self._store = store
        self._run = run
        self._authors = authors
        self._random = random
        self._clock: Final = HybridClock(store.last_time(due_until(now.wall_ms)))
        # False only when the database was checked and had nothing to sign, so that unrelated
        # transactions need not check again.
        self.may_have_unsealed = True
        self.has_more = False  # entries of ended tasks need another flush
        self._staged_bytes: dict[bytes, int] = {}
        self._staging: set[bytes] | None = None  # see `_staging_tasks`

    def append(
        self, journal: str, author: bytes, *, tag: str, text: str, originator: str, now: Moment
    ) -> str:
        """Store an entry; the next `flush` signs it and adds it to the journal.

        To see the entry in the view immediately, call `flush` in the same transaction.

        Returns:
            The entry's id.

        Raises:
            JournalError: the name or the entry is invalid, or the log of this author is full.
        """
        nonce = self._random.randbytes(NONCE_BYTES)
        return self._append(Staged(journal, author, nonce, originator, tag, text), None, now)

    def stage(
        self,
        journal: str,
        author: bytes,
        *,
        task_id: bytes,
        number: int,
        tag: str,
        text: str,
        originator: str,
        now: Moment,
    ) -> str:
        """Store an entry that only its task sees, until `commit_staged` or `drop_staged`.

        Staging the same call (task and number) again changes nothing.

        Returns, raises: as `append`.
        """
        nonce = self._random.randbytes(NONCE_BYTES)
        staged = Staged(check_name(journal), author, nonce, originator, tag, text)
        # Encode the entry now, so that one that is too large is refused while the task still runs.
        _entry(staged, task_id, self._clock.tick(now.wall_ms)).encode()
        self._check_epochs(journal, author)
        self._count_staged(task_id, len(text))
        self._staging_tasks().add(task_id)
        return self._store.stage(task_id, number, staged).nonce.hex()

    def _staging_tasks(self) -> set[bytes]:
        """Return the tasks that may have staged entries; most tasks have none."""
        if self._staging is None:
            self._staging = self._store.staging_tasks()
        return self._staging

    def _count_staged(self, task_id: bytes, size: int) -> None:
        held = self._staged_bytes.get(task_id, STAGED_BYTES_MAX) + size
        if held > STAGED_BYTES_MAX:  # or the size is not cached, or too high after a rollback
            held = self._store.staged_bytes(task_id) + size
        if held > STAGED_BYTES_MAX:
            raise JournalError(
                f"one task may write at most {STAGED_BYTES_MAX} bytes into journals",
                hint="write less in one task, or do the work in several",
            )
        if len(self._staged_bytes) >= TASKS_COUNTED_MAX:
            self._staged_bytes.clear()
        self._staged_bytes[task_id] = held

    def check_staged(self, task_id: bytes) -> None:
        """Raise the errors that `commit_staged` would raise, without changing anything."""
        if task_id not in self._staging_tasks():
            return
        for staged in self._store.staged(task_id):
            self._check_epochs(staged.journal, staged.author)

    def commit_staged(self, task_id: bytes) -> list[str]:
        """Release the staged entries of a task to the next flushes, in order; return their ids.

        The cost does not grow with the number of entries: each flush signs a few of them, and
        `has_more` tells that another flush is needed.
        """
        self._staged_bytes.pop(task_id, None)
        if task_id not in self._staging_tasks():
            return []
        self._staging_tasks().remove(task_id)
        ids = [nonce.hex() for nonce in self._store.commit(task_id)]
        self.may_have_unsealed |= bool(ids)
        return ids

    def drop_staged(self, task_id: bytes) -> None:
        """Drop the staged entries of a task that has failed."""
        self._staged_bytes.pop(task_id, None)
        self._staging_tasks().discard(task_id)
        self._store.drop_staged(task_id)

    def staged(self, task_id: bytes) -> list[Staged]:
        """Return the staged entries, which only the task itself sees."""
        return self._store.staged(task_id)

    def introduce(self, agent: bytes, *, node: bytes, attestation: bytes) -> None:
        """Store an attestation of one of our agents; peers get it before the agent's entries."""
        self._store.keep_attestation(agent, node, attestation, is_mutual=True)

    def accept_fork(self, author: bytes) -> None:
        """Show the author's later logs again: the operator has accepted the fork proofs."""
        self._store.accept_forks(author)

    def rolled_back(self) -> None:
        """Check for unsigned and staged entries again after a failed transaction."""
        self._staging = None
        self.may_have_unsealed = True

    def seal(self, now: Moment) -> Iterator[tuple[Log, Entries]]:
        """Sign all new entries; yield one checkpoint with its entries for each stretch."""
        if not self.may_have_unsealed:
            return
        self._release(now)
        waiting: dict[tuple[str, bytes], list[_Unsealed]] = {}
        for journal, author, time, data in self._store.unsealed():
            waiting.setdefault((journal, author), []).append((time, data))
        if not waiting:
            self.may_have_unsealed = False
            return
        self._store.forget_unsealed()
        for (journal, author), entries in waiting.items():
            log = self._own_log(journal, author)
            for stretch in _stretches(entries):
                log, message = self._seal_stretch(log, stretch, now)
                yield log, message

    def _release(self, now: Moment) -> None:
        """Append the next staged entries of ended tasks, within the limits of one flush."""
        released = self._store.release(entries_max=RELEASED_MAX, bytes_max=RELEASED_BYTES_MAX)
        self.has_more = len(released.entries) > 0 and not released.is_all
        for task_id, staged in released.entries:
            entry = _entry(staged, task_id, self._clock.tick(now.wall_ms))
            self._store.append(staged.journal, staged.author, entry)

    def _append(self, staged: Staged, task_id: bytes | None, now: Moment) -> str:
        check_name(staged.journal)
        assert self._authors(staged.author) is not None, "only own authors write here"
        self._check_epochs(staged.journal, staged.author)
        entry = _entry(staged, task_id, self._clock.tick(now.wall_ms))
        self._store.append(staged.journal, staged.author, entry)
        self.may_have_unsealed = True
        return entry.id

    def _check_epochs(self, journal: str, author: bytes) -> None:
        if self._store.own_log(journal, author, self._run) is not None:
            return
        if self._store.epochs(author) >= EPOCHS_PER_AUTHOR_MAX:
            raise JournalError(
                f"author {author.hex()} has {EPOCHS_PER_AUTHOR_MAX} epochs, no more are kept",
                hint="give the agent another name, or create a new node",
            )

    def _own_log(self, journal: str, author: bytes) -> Log:
        """Return the log of this run; create it for the first entry, with a new epoch."""
        log = self._store.own_log(journal, author, self._run)
        if log is not None:
            return log
        name = LogName(journal, author, self._run)
        if self._store.log(name.id) is not None:
            # The log of this run was forked by someone else with our key: continue under another
            # epoch.
            name = LogName(journal, author, self._random.randbytes(EPOCH_BYTES))
        return self._store.create(name, self._store.last_head(journal, author), self._run)

    def _seal_stretch(self, log: Log, stretch: list[_Unsealed], now: Moment) -> tuple[Log, Entries]:
        author = self._authors(log.name.author)
        assert author is not None, "only own authors write here"
        data = [data for _, data in stretch]
        leaves = [leaf_hash(entry) for entry in data]
        edge: Frontier = log.frontier.extended(leaves)
        statement = Checkpoint(log.name, edge.size, edge.root, log.previous).sealed(author, now)
        batch = Batch([time for time, _ in stretch], data, leaves, edge)
        grown = self._store.extend(log, batch, statement)
        return grown, Entries(log.id, log.size, tuple(data), statement.raw, None, None)


def _entry(staged: Staged, task_id: bytes | None, time: int) -> Entry:
    return Entry(time, staged.nonce, staged.originator, staged.tag, staged.text, task_id)


def _stretches(entries: list[_Unsealed]) -> Iterator[list[_Unsealed]]:
    """Split the entries into stretches that one signature may cover."""
    part: list[_Unsealed] = []
    size = 0
    for time, data in entries:
        if part and (len(part) == BATCH_ENTRIES_MAX or size + len(data) > BATCH_BYTES_MAX):
            yield part
            part, size = [], 0
        part.append((time, data))
        size += len(data)
    yield part
