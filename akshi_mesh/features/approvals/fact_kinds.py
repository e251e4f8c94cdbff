"""Find the facts whose approvers chose to store them as ordinary or as private."""

import json

from akshi_mesh.features.approvals.operations import NOT_PRIVATE, PRIVATE, REMEMBER
from akshi_mesh.features.approvals.store import ApprovalStore
from sandbox.rules.approvals import ApprovalState


def public_fact(table: ApprovalStore, task_id: bytes, number: int) -> str | None:
    """Return the fact of a call's used approval, if every vote has the note `NOT_PRIVATE`."""
    fact, notes = _approved_fact(table, task_id, number)
    return fact if notes == {NOT_PRIVATE} else None


def private_fact(table: ApprovalStore, task_id: bytes, number: int) -> str | None:
    """Return the fact of a call's used approval, if any vote has the note `PRIVATE`."""
    fact, notes = _approved_fact(table, task_id, number)
    return fact if PRIVATE in notes else None


def _approved_fact(table: ApprovalStore, task_id: bytes, number: int) -> tuple[str, set[str]]:
    approval = table.last_of_call(task_id, number)
    if approval is None or approval.state is not ApprovalState.USED:
        return "", set()
    if approval.subject.function != REMEMBER:
        return "", set()
    return json.loads(approval.shown)[1], {vote.note for vote in approval.votes}
