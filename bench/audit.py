"""Measure how fast the audit log is appended to, verified and exported.

Records are appended in batches with one transaction and one fsync each, as on a busy node.
Verification hashes every record and rebuilds the Merkle tree. The export writes all files.
"""

import secrets
import tempfile
import time
from pathlib import Path

from akshi_mesh.features.audit.export import export_directory
from akshi_mesh.features.audit.reader import AuditReader
from akshi_mesh.features.audit.service import CheckpointSigner
from akshi_mesh.storage.audit_log import SCHEMA, AuditLog
from bench.figure import NO_GOAL, Promise, Sample
from identity.keys import SigningKey
from sandbox.audit import AuditEvent, AuditRecord
from sync.storage.database import Database

RECORDS = 20_000
GROUP = 128  # records that share one commit and one fsync
KEY = SigningKey.from_seed(bytes(32))


def some_record(number: int) -> AuditRecord:
    return AuditRecord(
        at_ms=1_700_000_000_000 + number,
        event=AuditEvent.ALLOWED,
        agent="reader",
        originator=str(KEY.did),
        task_id=bytes(32),
        number=number,
        function="http-fetch.fetch",
        code="",
        detail="https://api.example.com/v1/things",
        request_hash=bytes(32),
        facts=(("tier", "medium"), ("score", "30"), ("host", "api.example.com")),
    )


def _filled(path: Path) -> tuple[Database, float]:
    """Create an audit log with `RECORDS` records. Return its database and the elapsed seconds."""
    database = Database.open(str(path / "node.db"), schemas=SCHEMA)
    log = AuditLog(database, draw=secrets.token_bytes, wall_ms=lambda: 0)
    began = time.perf_counter()
    for first in range(0, RECORDS, GROUP):
        with database.transaction(fsync=True):
            for number in range(first, min(first + GROUP, RECORDS)):
                log.record(some_record(number))
    return database, time.perf_counter() - began


def measure_append() -> Sample:
    """Measure the microseconds needed to construct and append one audit record."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory)
        database, took_s = _filled(path)
        database.close()
        return Sample(took_s / RECORDS * 1e6)


def measure_verify() -> Sample:
    """Measure how many audit log records are verified per second."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory)
        database, _ = _filled(path)
        CheckpointSigner(database, KEY, wall_ms=lambda: 0).checkpoint()
        began = time.perf_counter()
        problems = AuditReader(database).check(KEY.public_key)
        took_s = time.perf_counter() - began
        assert problems == [], problems
        database.close()
        return Sample(RECORDS / took_s)


def measure_export() -> Sample:
    """Measure how many audit log records are exported per second."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory)
        database, _ = _filled(path)
        note = CheckpointSigner(database, KEY, wall_ms=lambda: 0).checkpoint()
        began = time.perf_counter()
        export_directory(AuditReader(database), note, path / "log")
        took_s = time.perf_counter() - began
        database.close()
        return Sample(RECORDS / took_s)


APPEND = Promise("audit_append_us", "us", must=NO_GOAL, stretch=NO_GOAL, measure=measure_append)
VERIFY = Promise(
    "audit_verify_per_s", "1/s", 100_000, 300_000, measure_verify, bigger_is_better=True
)
EXPORT = Promise(
    "audit_export_per_s", "1/s", 100_000, 300_000, measure_export, bigger_is_better=True
)
