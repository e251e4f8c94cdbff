"""Lets the owner's own devices answer an approval request with "always".

    new request ──▶ compute candidate rules ──▶ offer them with the request ──▶ own device
    vote and reload ◀── write the rule ◀── an answer that accepts one of them ◀────┘

Both steps read runtime.toml in a thread, so they are queued and run in the background. Rules are
built and written by the same code as for the owner on this node.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from typing import Final, NoReturn

import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.approvals.always import AlwaysAllow
from akshi_mesh.features.approvals.local import LocalApprovals
from akshi_mesh.features.approvals.remote import SCOPE_BYTES_MAX, AlwaysOffer, ApprovalAnswer
from akshi_mesh.process.containment import contained
from identity.errors import AkshiError
from identity.keys import Did
from sandbox.pacing.signal import Signal
from sandbox.rules.approvals import Approval, ApprovalState

NOT_OFFERED: Final = "'always' is not available for this request from this device; answer it once"


@dataclass(eq=False, repr=False)
class DeviceRules:
    """Offers "always allow" rules to the owner's other devices, and applies those they accept."""

    approvals: LocalApprovals
    always: AlwaysAllow
    _: KW_ONLY
    is_own_device: Callable[[bytes], bool]
    reload: Callable[[], Awaitable[object]]  # activates a new rule
    offered: Callable[[], None]  # called when another request is ready to send
    refuse: Callable[[bytes, str, str], None]  # tells a peer why its answer was rejected

    def __post_init__(self) -> None:
        self._offers: dict[str, AlwaysOffer | None] = {}  # by pending request; None until computed
        # Only for requests in `_offers`.
        self._answers: dict[tuple[bytes, str], ApprovalAnswer] = {}
        self._has_work = Signal()
        self.approvals.listen(self._changed)

    def offer(self, peer: bytes, row: Approval) -> AlwaysOffer | None:
        """Return the "always allow" rules that `peer` may accept for the approval request `row`.

        Return None while they are still being computed.
        """
        # A single device must not be able to bypass a quorum by writing a rule.
        if row.state is not ApprovalState.PENDING or row.quorum > 1 or not self.is_own_device(peer):
            return AlwaysOffer()
        if row.subject.is_decision:  # no rule can cover it
            return AlwaysOffer()
        if (offer := self._offers.setdefault(row.id, None)) is None:
            self._has_work.notify()
        return offer

    def take(self, peer: bytes, row: Approval, answer: ApprovalAnswer) -> None:
        """Queue an "always allow" answer from the device `peer` to the approval request `row`.

        Raises:
            Denied: The peer was not offered a rule.
        """
        if self.offer(peer, row) == AlwaysOffer():
            raise Denied(NOT_OFFERED)
        self._answers[peer, row.id] = answer
        self._has_work.notify()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Offer "always allow" rules to the owner's other devices, and save the rules they accept.

        Runs until cancelled.
        """
        task_status.started()
        while True:
            changed = self._has_work.watch()
            for id in [id for id, offer in self._offers.items() if offer is None]:
                await self._make_offer(id)
            for (peer, id), answer in list(self._answers.items()):
                with contained("approval.always_failed"):
                    await self._accept(peer, answer)
                del self._answers[peer, id]
            await changed.wait()

    async def _make_offer(self, id: str) -> None:
        scope = ""
        choices = []
        with contained("approval.offer_failed"):
            with suppress(OperatorError, AkshiError):  # this request has no default rule
                scope = (await self.always.rule_for(f"self/{id}")).scope
            with suppress(OperatorError, AkshiError):
                choices = [
                    rule for rule in await self.always.choices_for(f"self/{id}") if rule.lines
                ]
        if id in self._offers:
            texts = tuple("\n".join(rule.lines) for rule in choices if _fits(rule.scope))
            self._offers[id] = AlwaysOffer(scope if _fits(scope) else "", texts)
        with contained("approval.offer_failed"):
            self.offered()

    async def _accept(self, peer: bytes, answer: ApprovalAnswer) -> None:
        id = f"self/{answer.approval}"
        try:
            # Recompute the rules. The device only selects one, and never supplies its text.
            choices = await self.always.choices_for(id)
            rule = next((choice for choice in choices if choice.scope == answer.always), None)
            rule = rule or await self.always.rule_for(id)
            if rule.scope != answer.always or not self.is_own_device(peer):
                raise Denied(NOT_OFFERED)
            by = str(Did(peer))
            await self.always.approve(id, answer.subject, after=rule.after, note=answer.note, by=by)
            with contained("approval.rule_not_in_force", hint="akshi-node reload"):
                await self.reload()
        except (OperatorError, AkshiError) as refusal:
            self.refuse(peer, answer.approval, str(refusal))

    def _changed(self, row: Approval) -> None:
        if row.state is not ApprovalState.PENDING:
            self._offers.pop(row.id, None)


def _fits(scope: str) -> bool:
    return len(scope.encode()) <= SCOPE_BYTES_MAX
