"""Show a deployment to its owner. No I/O."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from akshi_mesh.api.readiness import FAILING, UNABLE, in_words
from akshi_mesh.features.deploy.messages import DeployReport, OrderState
from akshi_mesh.features.deploy.operations import Deployment, DeployTarget
from akshi_mesh.features.deploy.review import purge_line
from akshi_mesh.features.deploy.rollout import (
    NO_ORDER,
    WITHDRAWAL,
    ReleaseState,
    Rollout,
    RolloutTarget,
)
from identity.keys import Did
from sync.errors import PeerTooOld

_AT_WORK: Final = frozenset({"next", "sent", "fetching", "installing"})
_OVER: Final = frozenset(
    {"running", "unable", "stopped", "removed", "failed", "refused", "untouched"}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentViews:
    """The views of a sender.

    Attributes:
        me: returns the words by which `trust add` on a node names this one.
        too_old: returns the refusal for a node of an earlier release.
    """

    me: Callable[[bytes], str]
    is_linked: Callable[[bytes], bool]
    too_old: Callable[[bytes, str], PeerTooOld | None]

    def of(self, rollout: Rollout) -> Deployment:
        last = rollout.releases[max(one.history[-1] for one in rollout.targets.values())]
        targets = tuple(self._target(rollout, one) for one in rollout.targets.values())
        states = {one.state for one in targets}
        state, why = str(last.standing), ""
        if last.standing == ReleaseState.STOPPED:
            first = rollout.targets.get(last.failed_on)
            why = f"it does not start on {first.name if first else 'a node'}: {last.why}"
        elif states <= _OVER:
            state = "done"
        elif last.standing == ReleaseState.PROVEN:
            state = "spreading"
        is_settled = not states & _AT_WORK and all(
            rollout.due(one) == one.ordered and (one.ordered == NO_ORDER or one.state is not None)
            for one in rollout.targets.values()
            if self.is_linked(one.peer) and not self.too_old(one.peer, one.name)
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
        wanted, report = rollout.wanted(target), target.report
        state, why, hint = self._state(rollout, target)
        return DeployTarget(
            target.name,
            str(Did(target.peer)),
            state,
            report.version if report else "",
            wanted.version if wanted else "",
            why,
            hint,
        )

    def _state(self, rollout: Rollout, target: RolloutTarget) -> tuple[str, str, str]:
        """Return the state of a target, its reason, and a hint."""
        last, due = rollout.releases[target.history[-1]], rollout.due(target)
        if last.failed_on == target.peer:
            return "failed", last.why, ""
        if due in (NO_ORDER, WITHDRAWAL):
            return "untouched", "", ""
        report = target.report if due == target.ordered and target.state else None
        if report is not None and report.state == OrderState.WAITING:
            return "waiting", report.why, "akshi-node approvals list"
        if report is not None and report.state == OrderState.RUNNING and report.why in UNABLE:
            return "unable", in_words(report.why), f"akshi-node agents show {report.agent}"
        if report is not None and report.state.is_final:
            hints = {
                OrderState.RUNNING: self._line_to_use(target.peer, report),
                OrderState.REMOVED: purge_line(report.agent),
            }
            why = in_words(FAILING) if report.why == FAILING else report.why
            return report.state.value, why, hints.get(report.state, "")
        if refusal := self.too_old(target.peer, target.name):
            return "refused", f"{refusal}; {refusal.hint}", ""
        if not self.is_linked(target.peer):
            return "absent", "", ""
        if report is not None:
            return report.state.value, report.why, ""
        return "sent" if due == target.ordered else "next", "", ""

    def _line_to_use(self, peer: bytes, report: DeployReport) -> str:
        """Return the command that lets this node use the agent; empty if it can."""
        words = [f"--cap {one}" for one in sorted(report.caps)]
        words += [f"--spend {report.spend}/day"] * bool(report.spend and report.spend.micro)
        if not (words or report.is_closed):
            return ""
        return " ".join(
            [f"akshi-node trust add {self.me(peer)} --allow a2a:{report.agent}", *words]
        )
