"""Describe an agent's databases for its owner, with a hint for a failed login."""

from collections.abc import Mapping

from akshi_mesh.api.shapes import DatabaseInfo
from sandbox.agent_spec import AgentSpec
from sandbox.postgres.errors import DatabaseFailure, PasswordRejected


def database_infos(spec: AgentSpec, failures: Mapping[str, DatabaseFailure]) -> list[DatabaseInfo]:
    """Return the databases of `spec`. `failures` has those whose last login failed, by name.

    A failed login is not a missing prerequisite (`Lack`): an agent with one gets no pool tasks, and
    only a task's login can show that the database works again.
    """
    infos: list[DatabaseInfo] = []
    for grant in spec.postgres:
        failure = failures.get(grant.name)
        hint = (failure.hint or "") if failure else ""
        if isinstance(failure, PasswordRejected):
            hint = f"akshi-node secrets rotate {grant.secret}"
        infos.append(
            {
                "permission": grant.cap,
                "url": str(grant.address),
                "url_env": grant.url_env,
                "retry": grant.retry,
                "secret": grant.secret,
                "why": str(failure or ""),
                "hint": hint,
            }
        )
    return infos
