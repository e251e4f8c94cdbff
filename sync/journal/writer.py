"""Write and sign the journal entries of this node and its agents.

A task's entries stay private ("staged") until the task succeeds. New entries are then signed
("sealed") in batches, with one signature per batch:

    stage ─▶ staged ──commit_staged──▶ committed ──seal──┐
               └──drop_staged──▶ deleted                 ├─▶ in the log, signed
    append ─▶ unsealed ────────────────────────────seal──┘

`JournalEngine.flush` calls `seal`, which takes all appended entries but only a bounded number of
committed ones. An author starts a new log (an "epoch") for a journal in each run of the node.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from identity.envelope import Author
from sync.clock import Moment
from sync.errors import JournalError
from sync.journal.consumers import JournalConsumers
from sync.journal.entry import (
    BATCH_BYTES_MAX,
    BATCH_ENTRIES_MAX,
    EPOCH_BYTES,
    NONCE_BYTES,
    Checkpoint,
    Entry,
    EntryPlace,
    HybridClock,
    LogName,
    check_name,
    due_until,
)
from sync.journal.messages import Entries
from sync.journal.quota import (
    ENTRY_OVERHEAD_BYTES,
    LOG_OVERHEAD_BYTES,
    RAISE_QUOTA,
    Quota,
    counted_bytes,
)
from sync.journal.store import JournalStore
from sync.journal.tables.pending import Staged
from sync.journal.tables.rows import Batch, Log
from sync.merkle import leaf_hash
from sync.messages import Randomness

STAGED_BYTES_MAX: Final = 16 << 20  # staged text per task; each character counts as one byte
RELEASED_MAX: Final = 128  # staged entries signed per flush: 5 to 10 ms (measured)
RELEASED_BYTES_MAX: Final = 192 * 1024  # the same limit in bytes
_Unsealed = tuple[int, bytes]  # (timestamp, encoded entry)


class NewEntry(NamedTuple):
    """An entry to append. `mark` is from `content.py`. Random bytes complete `nonce`."""

    tag: str
    text: str
    mark: str = ""
    nonce: bytes = b""


class JournalWriter:
    """Appends to the logs of local authors. Call its methods in a database transaction.

    `run` is 16 fresh random bytes that identify the logs written during this run of the node.
    `authors` returns the signer for a key of this node or its agents, and None for any other key.
    `quota_mb` is the storage limit for each author, in MiB.
    """

    def __init__(
        self,
        store: JournalStore,
        *,
        run: bytes,
        authors: Callable[[bytes], Author | None],
        random: Randomness,
        now: Moment,
        quota_mb: int,
    ) -> None:
        assert len(run) == EPOCH_BYTES
        self.store = store
        self._run = store.arrivals.run = run
        self.consumers = JournalConsumers(store.database, store.files)
        self._authors = authors
        self._random = random
        self.clock: Final = HybridClock(store.entries.last_time(due_until(now.wall_ms)))
        # False only when the database was checked and had nothing to sign, so that unrelated
        # transactions need not check again.
        self.may_have_unsealed = True
        self.has_more = False  # finished tasks still have entries for the next flush
        self._quota_mb = quota_mb
        self._staged_bytes = Quota(STAGED_BYTES_MAX, store.pending.staged_bytes)
        self._written_bytes = Quota(quota_mb << 20, self._count_written_bytes)
        self._staging: set[bytes] | None = None  # see `_staging_tasks`

    def append(
        self, journal: str, author: bytes, *, tag: str, text: str, originator: str, now: Moment
    ) -> str:
        """Store one entry as `append_entries` does, and return its ID."""
        (entry_id,) = self.append_batch(
            journal, author, tag=tag, texts=[text], originator=originator, now=now
        )
        return entry_id

    def append_batch(
        self,
        journal: str,
        author: bytes,
        *,
        tag: str,
        texts: Sequence[str],
        originator: str,
        now: Moment,
    ) -> list[str]:
        """Store one entry per text as `append_entries` does."""
        entries = [NewEntry(tag, text) for text in texts]
        return self.append_entries(journal, author, entries, originator, now)

    def append_entries(
        self, journal: str, author: bytes, entries: Sequence[NewEntry], originator: str, now: Moment
    ) -> list[str]:
        """Store `entries` for the next `seal` to sign, and return their IDs.

        To make the entries visible immediately, call `JournalEngine.flush` in the same transaction.

        Raises:
            JournalError: the name or an entry is invalid. The caller must then roll back the
                transaction.
        """
        check_name(journal)
        assert self._authors(author) is not None, "only local authors can append"
        self.may_have_unsealed = True
        ids: list[str] = []
        for tag, text, mark, given_nonce in entries:
            nonce = given_nonce + self._random.randbytes(NONCE_BYTES - len(given_nonce))
            entry = Entry(self.clock.tick(now.wall_ms), nonce, originator + mark, tag, text)
            try:
                self.store.pending.append(journal, author, entry)
            except JournalError as failure:
                if len(entries) == 1:
                    raise
                where = f"text {len(ids) + 1} of {len(entries)}"
                raise JournalError(f"the batch was refused at {where}: {failure}") from failure
            ids.append(entry.id)
        return ids

    def mac(self, author: bytes, message: bytes) -> bytes:
        """Return a tag of `message` under a secret of the local `author`."""
        signer = self._authors(author)
        assert signer is not None, "only local authors have a secret"
        return signer.mac(message)

    def last_places(self, journal: str, author: bytes, count: int) -> list[EntryPlace]:
        """Return the places of the last `count` entries that `author` has just sealed."""
        log = self._own_log(journal, author)
        return [EntryPlace(log.id, seq) for seq in range(log.size - count, log.size)]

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
        part: int = 0,
    ) -> str:
        """Store an entry that only its task can see until `commit_staged`, and return its ID.

        This is idempotent for a given task, call number and `part`. Raises JournalError like
        `append`, and when the task or its agent exceeds a quota.
        """
        nonce = self._random.randbytes(NONCE_BYTES)
        staged = Staged(check_name(journal), author, nonce, originator, tag, text)
        # Encode the entry now, so that one that is too large is refused while the task still runs.
        encoded = _entry(staged, task_id, self.clock.tick(now.wall_ms)).encode()
        self._claim_quotas(task_id, staged, encoded)
        self._staging_tasks().add(task_id)
        return self.store.pending.stage(task_id, number, staged, part).nonce.hex()

    def _staging_tasks(self) -> set[bytes]:
        """Return the tasks that may have staged entries. Most have none."""
        if self._staging is None:
            self._staging = self.store.pending.staging_tasks()
        return self._staging

    def _claim_quotas(self, task_id: bytes, staged: Staged, encoded: bytes) -> None:
        if not self._staged_bytes.claim(task_id, len(staged.text)):
            raise JournalError(
                f"one task may write at most {STAGED_BYTES_MAX} bytes into journals",
                hint="write less, or split the work into several tasks",
            )
        # The database counts only signed entries, so each running task may exceed the quota.
        if not self._written_bytes.claim(staged.author, counted_bytes(encoded)):
            raise JournalError(
                f"this agent's journal reached its quota of {self._quota_mb} MiB; {RAISE_QUOTA}"
            )

    def _count_written_bytes(self, author: bytes) -> int:
        entry_bytes = self.store.written_bytes(author, overhead_bytes=ENTRY_OVERHEAD_BYTES)
        return entry_bytes + self.store.log_count(author) * LOG_OVERHEAD_BYTES

    def commit_staged(self, task_id: bytes) -> list[str]:
        """Queue a task's staged entries for signing, in order, and return their IDs.

        Each `seal` signs a bounded batch, and `has_more` indicates that another call is needed. If
        a consumer started the task, its entries now count as handled.
        """
        self.consumers.commit(task_id, has_appended=task_id in self._staging_tasks())
        self._staged_bytes.forget(task_id)
        if task_id not in self._staging_tasks():
            return []
        self._staging_tasks().remove(task_id)
        ids = [nonce.hex() for nonce in self.store.pending.commit(task_id)]
        if ids:
            self.may_have_unsealed = True
        return ids

    def drop_staged(self, task_id: bytes) -> None:
        """Discard the staged entries of a task that has failed."""
        self._staged_bytes.forget(task_id)
        self._staging_tasks().discard(task_id)
        self.store.pending.drop_staged(task_id)

    def rewind_staged(self, task_id: bytes, number: int) -> None:
        """Discard the entries that a task staged after its host call `number`."""
        self._staged_bytes.forget(task_id)
        self._staging = None
        self.store.pending.drop_staged(task_id, after=number)

    def drop_staged_by(self, task_id: bytes, numbers: Iterable[int]) -> None:
        """Discard the entries that a task staged with its host calls `numbers`."""
        self._staged_bytes.forget(task_id)
        self._staging = None
        self.store.pending.drop_staged_by(task_id, numbers)

    def introduce(self, agent: bytes, *, node: bytes, attestation: bytes) -> None:
        """Store the signed statement that `node` runs the local agent `agent`.

        Peers receive this attestation before the agent's journal entries.
        """
        self.store.authors.keep_attestation(agent, node, attestation, is_mutual=True)

    def accept_fork(self, author: bytes) -> None:
        """Record that the operator accepts the conflicting log histories that `author` has signed.

        The author's later logs, which were hidden because of the conflict, become visible again.
        """
        self.store.forks.accept(author)

    def rolled_back(self) -> None:
        """Invalidate the cached state of unsigned and staged entries after a rollback."""
        self._staging = None
        self.may_have_unsealed = True

    def seal(self, now: Moment) -> Iterator[tuple[Log, Entries]]:
        """Sign the new entries. If some remain for the next call, set `has_more`.

        For each batch, yield the updated log and the message to send to peers.
        """
        if not self.may_have_unsealed:
            return
        self._release(now)
        waiting: dict[tuple[str, bytes], list[_Unsealed]] = {}
        for journal, author, time, data in self.store.pending.unsealed():
            waiting.setdefault((journal, author), []).append((time, data))
        if not waiting:
            self.may_have_unsealed = False
            return
        self.store.pending.forget_unsealed()
        # Fsync before sending. Otherwise a peer could keep entries that this node loses in a crash
        # and then writes again.
        self.store.database.require_flush()
        for (journal, author), entries in waiting.items():
            log = self._own_log(journal, author)
            for batch in _batches(entries):
                log, message = self._seal_batch(log, batch, now)
                yield log, message

    def _release(self, now: Moment) -> None:
        """Move the next batch of committed entries to the unsealed ones."""
        released = self.store.pending.release(
            entries_max=RELEASED_MAX, bytes_max=RELEASED_BYTES_MAX
        )
        self.has_more = not released.is_all
        for task_id, staged in released.entries:
            entry = _entry(staged, task_id, self.clock.tick(now.wall_ms))
            self.store.pending.append(staged.journal, staged.author, entry)

    def _own_log(self, journal: str, author: bytes) -> Log:
        """Return the log to which `author` appends `journal` entries, creating it on first use."""
        log = self.store.own_log(journal, author, self._run)
        if log is not None:
            return log
        name = LogName(journal, author, self._run)
        if self.store.log(name.id) is not None:
            # Another holder of our key forked the current log, so continue under a new epoch.
            name = LogName(journal, author, self._random.randbytes(EPOCH_BYTES))
        return self.store.create(name, self.store.last_head(journal, author), self._run)

    def _seal_batch(self, log: Log, entries: list[_Unsealed], now: Moment) -> tuple[Log, Entries]:
        author = self._authors(log.name.author)
        assert author is not None, "only local authors can append"
        data = [encoded for _, encoded in entries]
        leaves = [leaf_hash(encoded) for encoded in data]
        frontier = log.frontier.extended(leaves)
        checkpoint = Checkpoint(log.name, frontier.size, frontier.root, log.previous)
        statement = checkpoint.sealed(author, now)
        batch = Batch([time for time, _ in entries], data, leaves, frontier)
        grown = self.store.extend(log, batch, statement)
        return grown, Entries(log.id, log.size, tuple(data), checkpoint=statement.raw)


def _entry(staged: Staged, task_id: bytes, time: int) -> Entry:
    return Entry(time, staged.nonce, staged.originator, staged.tag, staged.text, task_id)


def _batches(entries: list[_Unsealed]) -> Iterator[list[_Unsealed]]:
    """Split journal entries into batches, each small enough to be signed as one unit."""
    part: list[_Unsealed] = []
    size = 0
    for time, data in entries:
        if part and (len(part) == BATCH_ENTRIES_MAX or size + len(data) > BATCH_BYTES_MAX):
            yield part
            part = []
            size = 0
        part.append((time, data))
        size += len(data)
    yield part
