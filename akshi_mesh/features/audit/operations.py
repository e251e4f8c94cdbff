"""Operations that read, verify and sign the audit log, and compare it with a peer's."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, NotRequired, TypedDict

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import ApiOnly, Option

if TYPE_CHECKING:
    from akshi_mesh.features.audit.service import AuditService, StoredAudit

PATIENT_S = 3_600.0  # timeout for operations that read the entire log
TASKS_MAX = 64  # per request


class AuditLine(TypedDict):
    """An audit record, representing `count` identical events from `at_ms` to `until_ms`.

    docs/spec/audit.md lists the events and their `facts`.

    Attributes:
        number: the host call's position within its task, or -1 if the event is not a call.
        code: the error code of a failed call, the kind of change (such as `started`), or empty.
        member: the name of the fleet member that the record is about, or that sent the task.
    """

    seq: int
    at_ms: int
    until_ms: int
    event: str
    agent: str
    originator: str
    task_id: str
    number: int
    function: str
    code: str
    detail: str
    request_hash: str
    count: int
    facts: dict[str, str]
    member: NotRequired[str]


class AuditExtent(TypedDict):
    """The sequence numbers of the oldest and newest records in the audit log.

    If the log has no records, `last` is less than `first`.
    """

    first: int
    last: int


class AuditCheck(TypedDict):
    """The result of verifying the audit log. `problems` is empty if no tampering was found."""

    at_ms: int
    records: int
    checkpoints: int
    problems: list[str]


class SignedCheckpoint(TypedDict):
    """A signed Merkle root of the first `size` audit records, all of which are on disk.

    `note` is the checkpoint's text, in the C2SP signed note format.
    """

    size: int
    note: str


class ListedFinding(TypedDict):
    """A task on which two nodes' audit logs disagree."""

    task_id: str
    verdict: str
    why: str
    at_ms: int


class ReconcileReport(TypedDict):
    """The result of comparing this node's signed task receipts with a peer's.

    Attributes:
        agreed: the number of tasks on which both nodes agree.
        one_sided: the number of tasks for which one node lacks the record or a signature.
        contradictory: the number of tasks whose records conflict.
        first: the first entry of `findings`, or None.
        findings: up to 50 disputed tasks: contradictory ones first, and then by age.
    """

    peer: str
    agreed: int
    one_sided: int
    contradictory: int
    first: ListedFinding | None
    findings: list[ListedFinding]


operations = Operations("audit")


@operations.reads(offline=True)
async def tail(
    audit: StoredAudit,
    *,
    limit: Annotated[
        int,
        Option("-n", "--limit", min=1, max=10_000, default=20, help="Maximum number of records."),
    ],
    agent: Annotated[
        str | None, Option(metavar="AGENT", help="Only show this agent's records.")
    ] = None,
    events: Annotated[
        list[str] | None,
        Option("--event", metavar="EVENT", help="Only show this event type. Repeatable."),
    ] = None,
    text: Annotated[
        str | None,
        Option(metavar="TEXT", help="Only show records containing this text or task ID."),
    ] = None,
    before: Annotated[
        int | None, Option(metavar="SEQ", help="Only show records with a lower `seq`.")
    ] = None,
    depth: Annotated[
        int | None, ApiOnly("Scan at most this many records; each takes 5 µs.")
    ] = None,
    any_of: Annotated[
        Sequence[str], ApiOnly("Only records that also contain one of these texts.")
    ] = (),
) -> list[AuditLine]:
    """Print the newest records of the audit log, oldest first.

    Example: akshi-node audit tail --agent reader
    """
    return await audit.tail(
        limit=limit,
        agent=agent,
        events=events,
        text=text,
        before=before,
        depth=depth,
        any_of=any_of,
    )


@operations.reads()
async def extent(audit: AuditService) -> AuditExtent:
    """Return the range of records in the audit log."""
    return audit.extent()


@operations.reads(timeout_s=PATIENT_S)
async def verify(audit: AuditService) -> AuditCheck:
    """Verify all records, hashes and signatures in the audit log."""
    return await audit.verify()


@operations.reads()
async def last_check(audit: AuditService) -> AuditCheck | None:
    """Return the result of the last `audit verify` since the node started."""
    return audit.last_check


@operations.reads()
async def of_tasks(
    audit: AuditService,
    task_ids: Sequence[str],
    *,
    since_ms: int = 0,
    until_ms: int | None = None,
    limit: int,
) -> list[AuditLine]:
    """Return the first `limit` records for these full task IDs, oldest first.

    The query is fast if the range from `since_ms` to `until_ms` is short.
    """
    if len(task_ids) > TASKS_MAX:
        raise BadRequest(f"expected at most {TASKS_MAX} task IDs in one audit request")
    return await audit.of_tasks(task_ids, since_ms=since_ms, until_ms=until_ms, limit=limit)


@operations.reads()
async def calls_at(
    audit: AuditService, who: str, task_id: str, *, since_ms: int, until_ms: int
) -> list[AuditLine] | None:
    """Fetch the host calls of a task that you sent to a node, or null if it does not respond.

    A node only reports calls to its own devices, and omits model calls.
    """
    return await audit.calls_at(who, task_id, since_ms=since_ms, until_ms=until_ms)


@operations.changes()
async def checkpoint(audit: AuditService) -> SignedCheckpoint:
    """Sign the current audit log. The checkpoint is on disk before it is returned."""
    return audit.checkpoint()


@operations.changes(timeout_s=PATIENT_S)
async def reconcile(
    audit: AuditService,
    who: Annotated[str, Option("--with", metavar="WHO", help="The peer's DID or petname.")],
    *,
    limit: Annotated[int | None, Option(min=1, help="List this many findings, not 50.")] = None,
) -> ReconcileReport:
    """Compare signed task receipts with a peer.

    Example: akshi-node audit reconcile --with bob
    """
    return await audit.reconcile(who, limit)
