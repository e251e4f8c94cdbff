"""Sign, prune and read the audit log of a running node."""

import math
import secrets
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import closing, suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.config.model import Config
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.audit import receipts
from akshi_mesh.features.audit.calls import CALLS, READ_MAX, CallsExchange
from akshi_mesh.features.audit.config import AuditConfig
from akshi_mesh.features.audit.operations import (
    AuditCheck,
    AuditExtent,
    AuditLine,
    ReconcileReport,
    SignedCheckpoint,
)
from akshi_mesh.features.audit.reader import (
    AuditCheckpoint,
    AuditFilter,
    AuditReader,
    LogChanged,
    checkpoint_of,
    origin_of,
    shown,
)
from akshi_mesh.features.audit.receipts import ReceiptStore
from akshi_mesh.features.audit.reconcile import Reconciler
from akshi_mesh.features.audit.size_limit import SizeLimit, note_pruned
from akshi_mesh.features.audit.true_ages import TrueAges
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.process.machine_clock import boot_id, now_with_sleep, settled_ms, wall_ms
from akshi_mesh.storage import audit_log
from akshi_mesh.storage.audit_log import AuditLog, as_store_error
from akshi_mesh.transport.errors import DialFailed
from identity.envelope import ID_BYTES, Kind
from identity.errors import AkshiError
from identity.keys import Did, SigningKey
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.errors import AuditUnavailable
from sandbox.pacing.ticks import wait_tick
from sync.clock import DAY_MS, Boot, is_correction
from sync.errors import StoreError
from sync.journal.messages import ForkFound
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.context.stopped_node import StoppedNode

log = structlog.get_logger()

REACH_S = 10.0  # the dial timeout
TABLES = (*audit_log.SCHEMA, *receipts.SCHEMA)
TICK_S = 1.0
BUSY_TICK_S = 1 / 64
PRUNE_PAUSE_S = 24 * 3_600.0
SIGN_PAUSE_S = 300.0  # older records cannot be truncated without detection
ROWS_A_TURN = 2_000  # rows to prune in one transaction, which takes about 20 ms


@dataclass(eq=False, repr=False)
class StoredAudit:
    """Reads the newest audit records, even if the node is stopped."""

    database: Database
    _: KW_ONLY
    agents: Collection[str] | None = ()  # the names of the configured agents; None if unknown
    name_of: Callable[[bytes], str] = lambda key: str(Did(key))
    _last_tail: tuple[object, list[tuple[int, AuditRecord]]] = field(default=(None, []), init=False)

    async def tail(
        self,
        *,
        limit: int,
        agent: str | None = None,
        events: Collection[str] | None = None,
        text: str | None = None,
        before: int | None = None,
        depth: int | None = None,
        any_of: Sequence[str] = (),
    ) -> list[AuditLine]:
        """Return the newest `limit` records, oldest first; see `AuditReader.tail`.

        Raises:
            BadRequest: there is no such event.
            NotFound: there is no such `agent`, and the log has no record of it.
        """
        try:
            kinds = None if events is None else {AuditEvent(event) for event in events}
        except ValueError as unknown:
            raise BadRequest(
                f"no such event: expected some of {', '.join(AuditEvent)}"
            ) from unknown
        wanted = AuditFilter(agent, kinds, text, tuple(any_of))
        # A selective filter scans the entire log, and an open dashboard page polls. Cache the last
        # result until a record is appended.
        cache_key = (limit, wanted, before, depth, AuditReader(self.database).size)
        if self._last_tail[0] != cache_key:
            tail = await self._read(
                lambda log: log.tail(limit=limit, wanted=wanted, before=before, depth=depth)
            )
            self._last_tail = (cache_key, tail)
        found = self._last_tail[1]
        is_narrower = any(option is not None for option in (events, text, before, depth))
        is_known = agent is None or self.agents is None or agent in self.agents
        if not (found or is_narrower or is_known):
            raise NotFound(f"agent {agent!r} not found", hint="akshi-node agents list")
        return [self._with_member(shown(*row)) for row in found]

    def _with_member(self, line: AuditLine) -> AuditLine:
        facts = line["facts"]
        for text in (facts.get("subject", ""), facts.get("peer", ""), line["originator"]):
            if text.startswith("did:"):
                with suppress(AkshiError):  # the log stays readable with a broken trust file
                    name = self.name_of(Did.parse(text.partition("/")[0]).public_key)
                    if "@" in name:
                        line["member"] = name
                        break
        return line

    async def _read[AnswerT](self, question: Callable[[AuditReader], AnswerT]) -> AnswerT:
        """Run the query function `question` in a thread with its own database connection."""

        def answer() -> AnswerT:
            with closing(self.database.reader()) as reader:
                return question(AuditReader(reader))

        return await trio.to_thread.run_sync(answer)


@dataclass(eq=False, repr=False)
class AuditService(AuditLog, StoredAudit):
    """A running node's audit log, with methods to append, query, sign and verify records."""

    _: KW_ONLY
    signer: CheckpointSigner
    reconciler: Callable[[], Reconciler]  # lazy, because the reconciler depends on this log
    peer_of: Callable[[str], bytes | None]  # returns the key of a DID or a name; None for this node
    reach: Callable[[bytes], Awaitable[None]] | None = None  # tries to link to a member of a fleet
    calls: CallsExchange = field(init=False)  # `build` sets it
    last_check: AuditCheck | None = None  # the latest verification since the node started

    def __post_init__(self) -> None:
        self.database.create(TABLES)

    def extent(self) -> AuditExtent:
        """Return the sequence numbers of the oldest and newest unpruned records."""
        reader = AuditReader(self.database)
        return {"first": reader.pruned_through + 1, "last": reader.size}

    async def verify(self) -> AuditCheck:
        """Check the whole log, and remember the result."""
        public_key = self.signer.key.public_key

        def check(log: AuditReader) -> AuditCheck:
            records = log.size
            checkpoints = len(log.checkpoints())
            return {
                "at_ms": self.wall_ms(),
                "records": records,
                "checkpoints": checkpoints,
                "problems": log.check(public_key),
            }

        self.last_check = checked = await self._read(check)
        return checked

    async def calls_at(
        self, who: str, task_id: str, *, since_ms: int, until_ms: int
    ) -> list[AuditLine] | None:
        """Return the audit records that node `who` reports for a task, or None on no response."""
        if who == "self" or (peer := self.peer_of(who)) is None:
            return await self.of_tasks(
                [task_id], since_ms=since_ms, until_ms=until_ms, limit=READ_MAX
            )
        (wanted,) = _whole_ids([task_id])
        return await self.calls.ask(peer, wanted, since_ms=since_ms, until_ms=until_ms)

    async def of_tasks(
        self, task_ids: Sequence[str], *, since_ms: int, until_ms: int | None, limit: int
    ) -> list[AuditLine]:
        """Return the first `limit` records for these tasks.

        Raises:
            BadRequest: an ID is not a full task ID.
        """
        wanted = _whole_ids(task_ids)
        until_ms = self.wall_ms() if until_ms is None else until_ms

        def read(log: AuditReader) -> list[AuditLine]:
            found = log.about(wanted, since_ms=since_ms, until_ms=until_ms, limit=limit)
            return [shown(*row) for row in found]

        return await self._read(read)

    def record_past_event(self, event: AuditEvent, **record: Any) -> None:
        """Append an audit record for an event that has already happened.

        The event cannot be undone, so if the write fails, a warning is logged and nothing is
        raised.
        """
        try:
            self.note(event, **record)
        except AuditUnavailable as unavailable:
            log.warning("audit.unavailable", why=str(unavailable), hint=unavailable.hint)

    def note_fork(self, fork: ForkFound) -> None:
        """Audit that a journal's author signed two conflicting histories."""
        facts = (("journal", fork.journal), ("index", str(fork.index)))
        self.record_past_event(
            AuditEvent.TRUST, subject=str(Did(fork.author)), code="forked", facts=facts
        )

    def checkpoint(self) -> SignedCheckpoint:
        note = self.signer.checkpoint()
        return {"size": checkpoint_of(note).size, "note": note.decode()}

    async def reconcile(self, who: str, limit: int | None = None) -> ReconcileReport:
        peer = self.peer_of(who)
        if peer is None:
            raise BadRequest(
                "cannot reconcile the node with itself; specify a peer to compare audit logs with"
            )
        if self.reach is not None:
            await self.reach(peer)
        return await self.reconciler().reconcile(peer, limit)


@dataclass(eq=False, repr=False)
class CheckpointSigner:
    """Signs audit log checkpoints, making sure that the covered records are on disk."""

    database: Database
    key: SigningKey
    _: KW_ONLY
    wall_ms: Callable[[], int]

    def checkpoint(self) -> bytes:
        """Return a signed checkpoint of the whole log. Both are durable when this returns.

        Raises:
            LogChanged: the log contradicts the last checkpoint, so no new one is signed.
            StoreError: the node cannot write to its disk.

        Cost: the hashes of two tiles, a signature, and an fsync if there are new records.
        """
        reader = AuditReader(self.database)
        with self.database.transaction(fsync=True):
            size = reader.size
            before = reader.newest_checkpoint()
            if before is not None:
                signed = checkpoint_of(before)
                if signed.size > size:
                    raise _changed(f"{signed.size} records were signed, {size} are left")
                if reader.root(signed.size) != signed.root:
                    raise _changed(
                        f"the first {signed.size} records differ from those that were signed"
                    )
                if signed.size == size:
                    return before
            origin = origin_of(self.key.public_key)
            note = AuditCheckpoint(origin, size, reader.root(size)).signed(self.key)
            if size:
                self.database.execute(
                    "INSERT INTO audit_checkpoints VALUES (?, ?, ?)", (size, self.wall_ms(), note)
                )
        return note


def _changed(why: str) -> LogChanged:
    return LogChanged(f"the audit log was changed: {why}")


@dataclass(eq=False, repr=False)
class Retention:
    """Deletes the contents of audit records that are older than the retention period.

    Their Merkle leaf hashes are kept, so the log can still be verified. Each deletion is itself
    recorded in the log.
    """

    database: Database
    log: AuditLog
    _: KW_ONLY
    days: int
    settled_ms: Callable[[], int]  # a clock that ignores short jumps into the future
    ages: TrueAges
    # All records up to here are expired or future-dated.
    _read_through: int = field(default=0, init=False)
    _due_through: int = field(default=0, init=False)  # the last expired record among them
    _skipped_ms: int = field(default=0, init=False)  # the earliest future date among them

    @property
    def before_ms(self) -> int:
        """Return the time before which records are pruned."""
        return self.settled_ms() - self.days * DAY_MS

    def turn(self) -> bool:
        """Delete the contents of one batch of expired audit records.

        Return True if more may remain.

        Raises:
            StoreError, AuditUnavailable: the node cannot write to its disk, and nothing was pruned.
        """
        reader = AuditReader(self.database)
        first = reader.pruned_through
        has_more = self._due_through > first or self._read_on(reader)
        through = min(self._due_through, first + ROWS_A_TURN)
        if through <= first:
            return has_more
        with self.database.transaction(fsync=True):
            note_pruned(self.log, first + 1, through, dropped=reader.dropped_through)
            # An UPDATE would free no pages, because SQLite does not merge them when rows shrink.
            span = (first + 1, through)
            leaves = self.database.rows(
                "SELECT seq, leaf FROM audit WHERE seq BETWEEN ? AND ?", span
            )
            self.database.execute("DELETE FROM audit WHERE seq BETWEEN ? AND ?", span)
            for row in leaves:
                self.database.execute("INSERT INTO audit VALUES (?, ?, x'', x'')", row)
            self.database.execute("INSERT OR REPLACE INTO audit_pruned VALUES (1, ?)", (through,))
        return has_more or through < self._due_through

    def _read_on(self, reader: AuditReader) -> bool:
        """Scan the next batch of audit records to find the last one that has expired.

        Return True if the scan should continue. A record that is dated in the future, because the
        clock was wrong, expires together with the next record that has a plausible time.
        """
        now_ms = self.settled_ms()
        before_ms = self.before_ms
        if self._skipped_ms and not is_correction(now_ms, self._skipped_ms):
            # The clock was behind, so the skipped records are not old.
            self._read_through = self._skipped_ms = 0
        start = self._read_through = max(self._read_through, reader.pruned_through)
        for kept in reader.kept(start + 1, start + ROWS_A_TURN):
            if kept.record is None:
                break
            until_ms = kept.record.until_ms + self.ages.behind_ms(kept.seq)
            if until_ms < before_ms:
                self._due_through = kept.seq
            elif not is_correction(now_ms, until_ms):
                break
            elif not 0 < self._skipped_ms < until_ms:
                self._skipped_ms = until_ms
            self._read_through = kept.seq
        return self._read_through - start == ROWS_A_TURN


@dataclass(eq=False, repr=False)
class AuditMaintenance:
    """Logs node start and stop, and signs and prunes the audit log.

    It also restores the space that is reserved for writes when the disk is full.
    """

    audit: AuditLog
    checkpoint_signer: CheckpointSigner
    retention: Retention
    reserve: DiskReserve
    receipts: ReceiptStore
    _: KW_ONLY
    did: str
    size_limit: SizeLimit | None = None

    def __post_init__(self) -> None:
        # These use trio's clock, because a backward jump of the wall clock would delay them.
        self._sign_at_s = self._prune_at_s = self._limit_at_s = -math.inf

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Maintain the log until cancelled, then record the shutdown and sign the log.

        Raises:
            StoreError: the disk is not writable at startup.
        """
        with as_store_error():
            self.audit.note(AuditEvent.NODE, subject=self.did, code="started")
        task_status.started()
        try:
            while True:
                await wait_tick(BUSY_TICK_S if self._turn() else TICK_S)
        finally:
            self._sign_off()

    def _turn(self) -> bool:
        """Run one batch of due maintenance. Return True if there is more to do."""
        now_s = trio.current_time()
        try:
            self.retention.ages.watch()
            if now_s >= self._sign_at_s:
                self.reserve.fill()
                self.checkpoint_signer.checkpoint()
                self._sign_at_s = now_s + SIGN_PAUSE_S
            self.receipts.turn()
            if now_s >= self._prune_at_s and not self.retention.turn():
                self.receipts.prune(self.retention.ages.surely_before_ms(self.retention.before_ms))
                self._prune_at_s = now_s + PRUNE_PAUSE_S
            if now_s >= self._limit_at_s and self.size_limit is not None:
                return self.size_limit.turn()
        except LogChanged as changed:
            self._sign_at_s = now_s + SIGN_PAUSE_S
            log.error("audit.changed", why=str(changed), hint=changed.hint)
        except (StoreError, AuditUnavailable) as error:
            self._sign_at_s = self._prune_at_s = self._limit_at_s = now_s + SIGN_PAUSE_S
            log.error("audit.unavailable", why=str(error))
        return False

    def _sign_off(self) -> None:
        """Record the node's shutdown in the audit log, and sign the log.

        Failures are only logged.
        """
        try:
            self.audit.note(AuditEvent.NODE, subject=self.did, code="stopped")
            self.checkpoint_signer.checkpoint()
        except LogChanged as changed:
            log.error("audit.changed", why=str(changed), hint=changed.hint)
        except (StoreError, AuditUnavailable) as error:
            log.error("audit.unavailable", why=str(error))


async def _reach_member(node: NodeContext, peer: bytes) -> None:
    if node.trust.may_dial(peer) and not node.trust.has_entry(peer):
        with trio.move_on_after(REACH_S), suppress(DialFailed):  # the request reports the failure
            await node.links.reach(peer)


def _whole_ids(task_ids: Sequence[str]) -> list[bytes]:
    try:
        found = [bytes.fromhex(task_id) for task_id in task_ids]
    except ValueError as malformed:
        raise BadRequest(str(malformed)) from malformed
    if any(len(task_id) != ID_BYTES for task_id in found):
        raise BadRequest(f"a task ID must have {2 * ID_BYTES} hex digits")
    return found


def build(node: NodeContext) -> tuple[AuditService, ReceiptStore]:
    """Create a running node's audit service, and its store of signed task results and receipts."""

    def peer_of(who: str) -> bytes | None:
        peer = node.trust.find(who)
        return None if peer == node.me else peer

    def use(config: Config) -> None:
        retention.days = config.identity.audit_retention_days
        size_limit.keep = config.section(AuditConfig).keep

    database = node.database
    signer = CheckpointSigner(database, node.key, wall_ms=wall_ms)
    service = AuditService(
        database,
        signer=signer,
        reconciler=lambda: reconciler,
        peer_of=peer_of,
        reach=partial(_reach_member, node),
        agents=node.agent_keys,
        name_of=node.name_of,
        draw=secrets.token_bytes,
        wall_ms=wall_ms,
        reserve=node.reserve,
        cleaned=node.cleaned,
    )
    store = ReceiptStore(database, service, me=node.me, wall_ms=wall_ms)
    node.task_erased.append(store.erase)
    node.receipts = store
    reconciler: Reconciler = Reconciler(
        node.key,
        database,
        store,
        node.router.send,
        network=node.network,
        nonce=node.nonce,
        wall_ms=wall_ms,
    )
    days = node.config.identity.audit_retention_days
    ages = TrueAges(database, Boot(boot_id(), now_with_sleep))
    retention = Retention(database, service, days=days, settled_ms=settled_ms, ages=ages)
    keep = node.config.section(AuditConfig).keep
    size_limit = SizeLimit(service, store, exported_path=node.home.exported_path, keep=keep)
    node.warnings.append(size_limit.warnings)
    maintenance = AuditMaintenance(
        service, signer, retention, node.reserve, store, did=str(node.did), size_limit=size_limit
    )
    node.router.handle(Kind.RECONCILE, Kind.RECONCILED, by=reconciler.take)
    node.router.on_fork.fill(service.note_fork)
    node.early_runs.append(maintenance.run)
    node.follow(use)
    service.calls = _calls(node, service)
    return service, store


def _calls(node: NodeContext, service: AuditService) -> CallsExchange:
    exchange = CallsExchange(
        service.of_tasks,
        send=lambda peer, body: node.links.send(peer, CALLS, body),
        is_own_device=lambda peer: node.trust.is_own_device(peer),  # built later
    )
    node.router.on_message[CALLS] = exchange.take
    node.runs.append(exchange.run)
    return exchange


def build_offline(node: StoppedNode) -> StoredAudit:
    """Build the audit reader for a stopped node. Works even if runtime.toml is invalid."""
    node.database.create(audit_log.SCHEMA)
    return StoredAudit(node.database, agents=None, name_of=node.name_of)
