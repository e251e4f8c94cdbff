"""Summarize a rollout's state for its owner. No I/O."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from akshi_mesh.api.readiness import FAILING, UNABLE, describe_readiness
from akshi_mesh.features.deploy.messages import DeployReport, OrderState
from akshi_mesh.features.deploy.operations import Deployment, DeployTarget, show_line
from akshi_mesh.features.deploy.review import purge_line
from akshi_mesh.features.deploy.rollout import (
    NO_ORDER,
    WITHDRAWAL,
    ReleaseState,
    Rollout,
    RolloutTarget,
)
from identity.keys import Did
from sync.support import RELEASE

_AT_WORK: Final = frozenset({"next", "sent", "fetching", "installing"})
_OVER: Final = frozenset(
    {"running", "stopped", "removed", "failed", "refused", "untouched", "untrusted"}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentViews:
    """Converts the internal state of rollouts to the `Deployment` objects that the API returns.

    Attributes:
        me: given a peer, returns how to refer to this node in a `trust add` command on that peer.
        state_there: returns the state of an agent on a peer, if this node has newer information
            than the peer's last deployment report; otherwise an empty string.
    """

    me: Callable[[bytes], str]
    is_linked: Callable[[bytes], bool]
    state_there: Callable[[bytes, str], str] = lambda _peer, _agent: ""
    release_of: Callable[[bytes], str | None] = lambda _peer: None

    def of(self, rollout: Rollout) -> Deployment:
        remaining = rollout.remaining() or rollout.targets.values()
        last = rollout.releases[max(target.history[-1] for target in remaining)]
        targets = tuple(self._target(rollout, target) for target in rollout.targets.values())
        states = {target.state for target in targets}
        state = str(last.standing)
        why = ""
        if last.standing == ReleaseState.STOPPED:
            first = rollout.targets.get(last.failed_on)
            why = f"the agent failed to start on {first.name if first else 'a node'}: {last.why}"
        elif states <= _OVER:
            state = "done"
        elif last.standing == ReleaseState.PROVEN:
            state = "spreading"
        is_settled = not states & _AT_WORK and all(
            rollout.due(target) == target.ordered
            and (target.ordered == NO_ORDER or target.state is not None)
            for target in rollout.targets.values()
            if self.is_linked(target.peer)
        )
        return Deployment(
            rollout.agent,
            last.version,
            state,
            why,
            is_settled,
            targets,
            tuple(sorted(rollout.tags)),
        )

    def _target(self, rollout: Rollout, target: RolloutTarget) -> DeployTarget:
        is_gone = rollout.is_gone(target.peer)
        wanted = None if is_gone else rollout.wanted(target)
        report = target.report
        state, why, hint = ("untrusted", "", "") if is_gone else self._state(rollout, target)
        uses_sdk = wanted and wanted.version and not (wanted.is_native and state == "refused")
        return DeployTarget(
            target.name,
            str(Did(target.peer)),
            state,
            report.version if report else "",
            wanted.version if wanted else "",
            why,
            hint,
            is_unable=state == "running" and self._readiness(target) in UNABLE,
            older_sdk=self._older_release(target.peer) if uses_sdk else "",
        )

    def _older_release(self, peer: bytes) -> str:
        from packaging.version import InvalidVersion, Version  # an idle node does not need it

        release = self.release_of(peer) or ""
        with suppress(InvalidVersion):
            if Version(release) < Version(RELEASE):
                return release
        return ""

    def _readiness(self, target: RolloutTarget) -> str:
        told = target.report.why if target.report else ""
        return self.state_there(target.peer, target.agent) or told

    def _state(self, rollout: Rollout, target: RolloutTarget) -> tuple[str, str, str]:
        """Return a deployment's state on the node `target`, the reason for it, and a hint."""
        last = rollout.releases[target.history[-1]]
        due = rollout.due(target)
        if last.failed_on == target.peer:
            return "failed", last.why, ""
        if due in (NO_ORDER, WITHDRAWAL):
            return "untouched", "", ""
        report = target.report if due == target.ordered and target.state else None
        if report is not None and report.state == OrderState.WAITING:
            return "waiting", report.why, "akshi-node approvals list"
        if report is not None and report.state == OrderState.RUNNING:
            state = self._readiness(target)
            hint = self._line_to_use(target.peer, report)
            if state in UNABLE:
                return "running", describe_readiness(state), hint or show_line(report.agent)
            return "running", describe_readiness(state) if state == FAILING else "", hint
        if report is not None and report.state.is_final:
            hint = purge_line(report.agent) if report.state == OrderState.REMOVED else ""
            return report.state.value, report.why, hint
        if not self.is_linked(target.peer):
            return "absent", "", ""
        if report is not None:
            return report.state.value, report.why, ""
        return "sent" if due == target.ordered else "next", "", ""

    def _line_to_use(self, peer: bytes, report: DeployReport) -> str:
        """Return the command that `peer` must run to let this node use the deployed agent.

        Return "" if this node can already use it.
        """
        words = [f"--cap {cap}" for cap in sorted(report.caps)]
        if report.spend and report.spend.micro:
            words.append(f"--budget {report.spend}/day")
        if not (words or report.is_closed):
            return ""
        return " ".join(
            [f"akshi-node trust add {self.me(peer)} --allow a2a:{report.agent}", *words]
        )
