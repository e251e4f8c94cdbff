"""Find out whether the approvers of a `remember` call chose to make its fact ordinary or private.

A vote has no field for that choice, so its note is one of two fixed strings, `PRIVATE` and
`NOT_PRIVATE`. Nodes exchange these strings, so they cannot change. The functions here raise
MalformedApproval if the request's row is corrupt.
"""

import json

from akshi_mesh.features.approvals.operations import NOT_PRIVATE, PRIVATE, REMEMBER
from akshi_mesh.features.approvals.store import ApprovalStore
from sandbox.rules.approvals import ApprovalState


def public_fact(table: ApprovalStore, task_id: bytes, number: int) -> str | None:
    """Return the fact of the task's call `number` if all votes made it ordinary, or else None."""
    fact, notes = _approved_fact(table, task_id, number)
    return fact if notes == {NOT_PRIVATE} else None


def private_fact(table: ApprovalStore, task_id: bytes, number: int) -> str | None:
    """Return the fact of the task's call `number` if any vote made it private, or else None."""
    fact, notes = _approved_fact(table, task_id, number)
    return fact if PRIVATE in notes else None


def _approved_fact(
    table: ApprovalStore, task_id: bytes, number: int
) -> tuple[str | None, set[str]]:
    """Return the fact that the call was approved to store, if any, and the votes' notes."""
    approval = table.last_of_call(task_id, number)
    if approval is None or approval.state is not ApprovalState.USED:
        return None, set()
    if approval.subject.function != REMEMBER:
        return None, set()
    fact = json.loads(approval.shown)[1]  # a JSON list of the function's name and its arguments
    return fact, {vote.note for vote in approval.votes}
