"""Let the owner's own devices answer a question with "always".

    new question ──▶ the scopes of its rules ─▶ offered with the question ──▶ own device
    the vote, and a reload ◀── the rule is written ◀── an answer with one of them ◀─┘

Both steps read runtime.toml in a thread, so they wait here for their turn. The rule is made and
written by the same functions as for the owner at this node.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from typing import Final, NoReturn

import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.approvals.local import LocalApprovals
from akshi_mesh.features.approvals.operations import AlwaysRule
from akshi_mesh.features.approvals.remote import SCOPE_BYTES_MAX, AlwaysOffer, ApprovalAnswer
from akshi_mesh.process.containment import contained
from identity.errors import AkshiError
from sandbox.pacing.signal import Signal
from sandbox.rules.approvals import Approval, ApprovalState

NOT_OFFERED: Final = "this question cannot be allowed always from here; answer it once"


@dataclass(eq=False, repr=False)
class DeviceRules:
    """The rules that own devices are offered, and the answers with which they accept them."""

    approvals: LocalApprovals
    _: KW_ONLY
    may_write: Callable[[bytes], bool]  # whether a peer is an own device that understands offers
    may_choose: Callable[[bytes], bool]  # whether it also understands choices
    rule_for: Callable[[str], Awaitable[AlwaysRule]]
    choices_for: Callable[[str], Awaitable[list[AlwaysRule]]]
    allow: Callable[[bytes, ApprovalAnswer, AlwaysRule], Awaitable[None]]  # writes, votes, reloads
    offered: Callable[[], None]  # called when a further question is ready to be sent
    refuse: Callable[[bytes, str, str], None]  # tells a peer why its answer to an id did not count

    def __post_init__(self) -> None:
        self._offers: dict[str, AlwaysOffer | None] = {}  # of pending questions; None until known
        self._answers: dict[tuple[bytes, str], ApprovalAnswer] = {}  # for these questions only
        self._has_work = Signal()
        self.approvals.listen(self._changed)

    def offer(self, peer: bytes, row: Approval) -> AlwaysOffer | None:
        """Return what `peer` may allow always; None if that is not known yet."""
        # One device must not end the need for several votes.
        if row.state is not ApprovalState.PENDING or row.quorum > 1 or not self.may_write(peer):
            return AlwaysOffer()
        if (offer := self._offers.setdefault(row.id, None)) is None:
            self._has_work.notify()
            return None
        return offer if self.may_choose(peer) else AlwaysOffer(offer.scope)

    def take(self, peer: bytes, row: Approval, answer: ApprovalAnswer) -> None:
        """Queue an answer with a scope to the pending question `row`.

        Raises:
            Denied: the peer is not offered a rule.
        """
        if self.offer(peer, row) == AlwaysOffer():
            raise Denied(NOT_OFFERED)
        self._answers[peer, row.id] = answer
        self._has_work.notify()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Make offers and write rules, until cancelled."""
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
            with suppress(OperatorError, AkshiError):  # no rule can be made of it
                scope = (await self.rule_for(id)).scope
            with suppress(OperatorError, AkshiError):
                choices = [one for one in await self.choices_for(id) if one.lines]
        if id in self._offers:
            texts = tuple("\n".join(one.lines) for one in choices if _fits(one.scope))
            self._offers[id] = AlwaysOffer(scope if _fits(scope) else "", texts)
        with contained("approval.offer_failed"):
            self.offered()

    async def _accept(self, peer: bytes, answer: ApprovalAnswer) -> None:
        try:
            choices = await self.choices_for(answer.approval) if self.may_choose(peer) else []
            rule = next((one for one in choices if one.scope == answer.always), None)
            rule = rule or await self.rule_for(answer.approval)
            if rule.scope != answer.always or not self.may_write(peer):
                raise Denied(NOT_OFFERED)
            await self.allow(peer, answer, rule)
        except (OperatorError, AkshiError) as refusal:
            self.refuse(peer, answer.approval, str(refusal))

    def _changed(self, row: Approval) -> None:
        if row.state is not ApprovalState.PENDING:
            self._offers.pop(row.id, None)


def _fits(scope: str) -> bool:
    return len(scope.encode()) <= SCOPE_BYTES_MAX
