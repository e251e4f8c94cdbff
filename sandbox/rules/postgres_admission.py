"""Decide whether a task may use a PostgreSQL database, and what others learn of its failure.

This is the gate for bytes that the node does not read. `sandbox.agents.postgres_access` asks once
for each task and database, before the first byte. The checks run in this order:

    kill switch  ->  grant  ->  each sender's permission  ->  the task's code  ->  label
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sandbox.errors import Fault, FaultCode
from sandbox.rules import postgres_grants, postgres_labels
from sandbox.rules.labels import Label
from sandbox.rules.permissions import Permissions

if TYPE_CHECKING:
    from sandbox.agent_spec import AgentSpec

USE_FUNCTION: Final = "postgres.use"  # in the audit log and in approval requests
INTERRUPTED: Final = (
    "the task was interrupted after it had used a database, so the outcome of its statements is "
    "unknown, and it was not run again; check the database before you send it again"
)
OUTSIDE_STEP: Final = (
    "this task uses steps, so a replay would repeat SQL that runs outside one; move it into "
    "akshi.step"
)


def refusal(
    agent: AgentSpec,
    name: str,
    parties: Sequence[Permissions],
    label: Label,
    *,
    stopped: str | None,
    is_later_grant: bool,
) -> Fault | None:
    """Return why a task for `parties` that has read `label` may not use `name`, or None.

    `agent` is the current configuration, and `stopped` says why all agents were stopped.
    `is_later_grant` means that the task runs earlier code, which never had this database.
    """
    if stopped is not None:
        return Fault(FaultCode.CANCELLED, stopped)
    why = postgres_grants.why_refused(agent, name, parties)
    if not why and is_later_grant:
        why = f"the task began on earlier code of {agent.name}, which never had this database"
    why = why or postgres_labels.why_barred(agent.labels, name, label)
    return Fault(FaultCode.NOT_ALLOWED, why) if why else None
