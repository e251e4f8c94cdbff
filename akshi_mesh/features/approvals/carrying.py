"""Decide whether a request still stands for its call after the agent's configuration has changed.

A request's subject contains the hash of the configuration under which it was made. That hash
changes with almost every upgrade, even if the owner edits nothing: a default moves, the upgrade
writes a setting, or a built-in agent is installed at another path. A parked task only runs again
once its request is answered, so insisting on the old hash would discard exactly that answer.

The subject cannot be updated, because other nodes and chats have its hash. Instead, the node stores
a *stamp* with the last approving vote: the release, and the configuration in force at that moment.
An approval is void only if the configuration changes between that vote and its use, other than by
an upgrade. The gate checks the call against the current rules in any case.
"""

from dataclasses import replace

from sandbox.agent_spec import AgentSpec, fingerprint
from sandbox.rules.approvals import RULE_DEFAULT, Approval, ApprovalState, Question, digest_of
from sync.support import RELEASE


def stamp_of(agent: AgentSpec | None) -> str:
    """Return the stamp for a request that is approved while `agent` is its agent's settings."""
    policy_hash = b"" if agent is None else digest_of(fingerprint(agent))
    return f"{RELEASE} {policy_hash.hex()}"


def with_current_quorum(approval: Approval, agent: AgentSpec | None) -> Approval:
    """Return the request with the quorum of `agent`, if the owner has raised it meanwhile."""
    subject = approval.subject
    if agent is None or approval.state is not ApprovalState.PENDING:
        return approval
    # Decisions and deployments have no policy hash, and their quorum is fixed.
    if subject.policy_hash in {b"", digest_of(fingerprint(agent))}:
        return approval
    rule = agent.approval.get(subject.capability, RULE_DEFAULT)
    return replace(approval, quorum=max(approval.quorum, rule.quorum))


def carries_over(earlier: Approval, stamp: str, question: Question) -> bool:
    """Return whether `earlier` answers `question`, which was asked under another configuration.

    `stamp` is that of `earlier`. Releases before 0.13 stored none.
    """
    policy_hash = question.subject.policy_hash
    if replace(earlier.subject, policy_hash=policy_hash) != question.subject:
        return False
    if earlier.state is not ApprovalState.APPROVED:
        return earlier.state in {ApprovalState.PENDING, ApprovalState.DENIED}
    if len(earlier.votes) < question.quorum:
        return False
    if earlier.always:  # this answer changed the configuration itself
        return True
    release, _, approved_under = stamp.partition(" ")
    return release != RELEASE or approved_under == policy_hash.hex()
