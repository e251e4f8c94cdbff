"""A small in-memory audit log for tests."""

import hashlib
import itertools

from akshi_mesh.features.audit.export import log_files
from akshi_mesh.features.audit.reader import AuditReader
from akshi_mesh.features.audit.receipts import SCHEMA as RECEIPTS_SCHEMA
from akshi_mesh.features.audit.receipts import ReceiptStore
from akshi_mesh.features.audit.service import CheckpointSigner, Retention
from akshi_mesh.features.audit.true_ages import TrueAges
from akshi_mesh.storage.audit_log import SCHEMA, AuditLog
from identity.keys import SigningKey
from sandbox.audit import AuditEvent, AuditRecord
from sync.clock import Boot, Moment
from sync.storage.database import Database

KEY = SigningKey.from_seed(bytes(range(32)))
NOW_MS = 1_700_000_000_000


def record(number: int, agent: str = "echo", event: AuditEvent = AuditEvent.ALLOWED) -> AuditRecord:
    return AuditRecord(
        at_ms=1_000 + number,
        event=event,
        agent=agent,
        originator="did:key:z6Mk",
        task_id=bytes(32),
        number=number,
        function="task.now",
        code="",
        detail="",
        request_hash=bytes(32),
    )


class SmallLog:
    """An audit log with its signer and pruner. The clock only moves when the test moves it."""

    def __init__(self, path: str = ":memory:", *, days: int = 30) -> None:
        self.now_ms = NOW_MS
        salts = (hashlib.sha256(b"%d" % n).digest()[:16] for n in itertools.count())
        self.database = Database.open(path, schemas=(*SCHEMA, *RECEIPTS_SCHEMA))
        self.log = AuditLog(self.database, draw=lambda _: next(salts), wall_ms=lambda: self.now_ms)
        self.checkpoint_signer = CheckpointSigner(self.database, KEY, wall_ms=lambda: self.now_ms)
        self.jumped_ms = 0  # the part of `now_ms` that did not pass
        self.days = days
        self.start("first")
        self.book = AuditReader(self.database)
        self.receipts = ReceiptStore(
            self.database, self.log, me=KEY.public_key, wall_ms=lambda: self.now_ms
        )

    def start(self, boot: str) -> None:
        """Begin a run of the node in the machine's boot with this ID."""

        def clock() -> Moment:
            return Moment((self.now_ms - self.jumped_ms) / 1_000, self.now_ms)

        self.ages = TrueAges(self.database, Boot(boot, clock))
        self.ages.watch()
        self.retention = Retention(
            self.database, self.log, days=self.days, settled_ms=lambda: self.now_ms, ages=self.ages
        )

    def jump(self, by_ms: int) -> None:
        self.now_ms += by_ms
        self.jumped_ms += by_ms

    def add(self, count: int) -> None:
        with self.database.transaction():
            for number in range(count):
                self.log.record(record(number))

    def note(self, count: int) -> None:
        """Append records stamped with the current time."""
        with self.database.transaction():
            for number in range(count):
                self.log.note(AuditEvent.AGENT, subject=f"agent-{number}", code="started")

    def files(self) -> dict[str, bytes]:
        return dict(log_files(self.book, self.checkpoint_signer.checkpoint()))
