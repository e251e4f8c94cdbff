"""Records have the same bytes as in all earlier releases, on the wire and on disk."""

from collections.abc import Callable

import pytest

from akshi_mesh.features.approvals.remote import ApprovalAnswer, ApprovalNotice
from akshi_mesh.features.audit.reconcile import ReceiptPage, ReceiptQuestion, ReceiptRow
from akshi_mesh.features.secrets import vault
from identity.trust import CapRight, DailySpend, Scope
from sandbox.agents.trace import AnsweredCall, Trace
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.errors import Fault, FaultCode
from sandbox.rules.approvals import Approval, ApprovalState, Vote
from sandbox.rules.secrets import SecretBinding
from sync.messages import pack_hello
from sync.tasks import messages
from sync.tasks.messages import Disposition
from tests.sandbox.questions import AGENT_DID, REQUEST, question, subject
from tests.vectors.load import vectors

BYTES = vectors("records")["bytes"]
ONE, TWO, THREE = (bytes([n]) * 32 for n in (1, 2, 3))
TRACE = Trace(
    ONE,
    "reader",
    "did:key:z6Mk",
    '{"parts":[]}',
    "bafk",
    (
        AnsweredCall.of("task.now", TWO, "5"),
        AnsweredCall.of("http-fetch.fetch", THREE, Fault(FaultCode.INVALID, "no")),
    ),
    ("ok", "[]"),
)
SUBJECT = subject(
    body_hash=TWO, secret_names=("weather",), chain=("a", "b"), price="1 EUR", payee="example.com"
)
APPROVAL = Approval(
    id="apr-0011223344556677",
    subject=subject(),
    shown=REQUEST,
    request_bytes=len(REQUEST),
    summary="GET",
    target="api.example.com",
    judged=question().risk.fields,
    task_id=ONE,
    number=7,
    quorum=2,
    asked_ms=1_000,
    expires_ms=9_000,
    changed_ms=2_000,
    state=ApprovalState.WITHDRAWN,
    votes=(Vote(AGENT_DID, True, 2_000, "fine"),),
    why="the task ended",
)
RECORD = AuditRecord(5, AuditEvent.DONE, "reader", "self", ONE, -1, "f", "ok", "/a", TWO, 3, 9)
FACTS = (("subject", "did:key:z6Mk"), ("rights", "a2a:*"), ("risk", "x" * 300))
ROW = ReceiptRow(ONE, True, "completed", TWO, THREE, b"", b"", 1_700_000_000_000, "late")
SCOPE = Scope.of([CapRight.parse("filesystem:notes")], DailySpend(2_500_000, "EUR"))
BINDINGS = (
    SecretBinding.parse("weather", "https://api.example.com/v1", methods=("GET",), agent="reader"),
    SecretBinding.parse("weather", "http://localhost:8080", header="X-Key", format="{}"),
)
SECRET = vault.SecretEntry("weather", BINDINGS, 7, "s" * 20, (vault.Retired("t" * 20, 9),))


def boxed(lock: vault.VaultLock) -> bytes:
    return vault.dump([SECRET], lock, bytes(32), draw=bytes)


RECORDS: dict[str, Callable[[], bytes | None]] = {
    "trace": TRACE.encode,
    "subject": SUBJECT.encode,
    "approval": APPROVAL.encode,
    "answer to an approval": ApprovalAnswer(APPROVAL.id, SUBJECT.hash, False, "not now").encode,
    "news of an approval": ApprovalNotice(APPROVAL, "too late").encode,
    "audit record": RECORD.to_cbor,
    "audit record with facts": AuditRecord(
        5, AuditEvent.TRUST, "", "self", b"", 1, "", "added", "y" * 300, b"", facts=FACTS
    ).to_cbor,
    "audit question": ReceiptQuestion(after=ONE).to_cbor,
    "audit question for a receipt": ReceiptQuestion(receipt_of=ONE).to_cbor,
    "audit page": ReceiptPage((ROW,), ONE).to_cbor,
    "audit page with a receipt": ReceiptPage(receipt=b"").to_cbor,
    "audit page of a busy node": ReceiptPage(busy=True).to_cbor,
    "secrets box": lambda: boxed(vault.VaultLock(vault.KeyKind.KEYRING)),
    "secrets box with a passphrase": lambda: boxed(
        vault.VaultLock(vault.KeyKind.PASSPHRASE, bytes(16))
    ),
    "hello": lambda: pack_hello(bytes(16)),
    "task": lambda: messages.TaskBody("reader", "m1", (f"{AGENT_DID}/writer",), "{}").encode(),
    "task with a scope": lambda: messages.TaskBody("reader", "m1", (), "{}", SCOPE).encode(),
    "receipts": lambda: messages.ReceiptBody(
        (
            messages.Receipt(ONE, Disposition.ACCEPTED),
            messages.Receipt(TWO, Disposition.REFUSED, "no"),
        )
    ).encode(),
    "progress or result": lambda: messages.JsonBody("{}").encode(),
}


def test_every_record_has_a_vector() -> None:
    assert RECORDS.keys() == BYTES.keys()


@pytest.mark.parametrize("name", RECORDS)
def test_record_bytes_do_not_change(name: str) -> None:
    written = RECORDS[name]()
    assert written is not None
    assert written.hex() == BYTES[name]
