"""Find out whether the approvers of a `remember` call chose to make its fact ordinary or private.

They record that choice in the note of their vote. One vote is enough to make a fact private, but
all votes must agree to make it ordinary. Both functions return the fact's text, or None.
"""

import json

from akshi_mesh.features.approvals.operations import NOT_PRIVATE, PRIVATE, REMEMBER
from akshi_mesh.features.approvals.store import ApprovalStore
from sandbox.rules.approvals import ApprovalState


def public_fact(table: ApprovalStore, task_id: bytes, number: int) -> str | None:
    fact, notes = _approved_fact(table, task_id, number)
    return fact if notes == {NOT_PRIVATE} else None


def private_fact(table: ApprovalStore, task_id: bytes, number: int) -> str | None:
    fact, notes = _approved_fact(table, task_id, number)
    return fact if PRIVATE in notes else None


def _approved_fact(table: ApprovalStore, task_id: bytes, number: int) -> tuple[str, set[str]]:
    """Return the fact that the task's call `number` was approved for, and the votes' notes."""
    approval = table.last_of_call(task_id, number)
    if approval is None or approval.state is not ApprovalState.USED:
        return "", set()
    if approval.subject.function != REMEMBER:
        return "", set()
    fact = json.loads(approval.shown)[1]  # the list has the function's name, then its arguments
    return fact, {vote.note for vote in approval.votes}
