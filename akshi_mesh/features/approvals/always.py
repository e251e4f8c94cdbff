"""Answers an approval request with "always", so that similar calls need no approval.

A rule is saved in the runtime.toml of the node that made the request. For a local request, this
node builds and writes the rule. For a peer's request, the user can only pick among the rules that
the peer offered (see `devices.py`).
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Final

import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo
from akshi_mesh.features.approvals.reasons import MAY_REPEAT
from akshi_mesh.features.approvals.remote import RemoteApproval
from akshi_mesh.features.approvals.rules import (
    LABELS,
    SCOPE_SEPARATOR,
    RuleFile,
    choices_of,
    explained,
    rule_of,
)
from akshi_mesh.features.approvals.store import LIST_HINT
from akshi_mesh.features.approvals.views import ApprovalViews
from identity.keys import Did
from sandbox.errors import ApprovalRefused
from sandbox.formats.hints import run_on

# Queued calls become requests as others close. `release` waits this long for the next one.
QUEUED_S: Final = 2.0
CHECK_S: Final = 0.25


@dataclass(eq=False, repr=False)
class AlwaysAllow:
    """Proposes "always allow" rules for a request, and applies the one that the user picks."""

    views: ApprovalViews
    rules: RuleFile
    _: KW_ONLY
    # Returns the rule for a question to one of the owner's documents agents, or "".
    documents_rule: Callable[[ApprovalInfo], str]

    def __post_init__(self) -> None:
        self._me = str(self.views.me)

    async def rule_for(self, id: str) -> AlwaysRule:
        """Return the default "always allow" rule for the approval request `id`.

        Raises:
            Denied: The requesting node offers no rule, or the rule must be written by hand.
        """
        info = self.views.find(id)
        if info["node"] == self._me:
            if line := self.documents_rule(info):
                return await trio.to_thread.run_sync(self.rules.of_line, info, line)
            return await trio.to_thread.run_sync(self.rules.default, info)
        seen = self._request_with_offer(info)
        if not seen.offer:
            why = "could not create a rule limited to this request's destination"
            raise Denied(why, hint=f"akshi-node approvals always {info['id']} --choice tool")
        return _peer_rule(info, _rules_in(seen.offer))

    async def choices_for(self, id: str) -> list[AlwaysRule]:
        """Return an approval request's "always allow" options, narrowest first. Raises Denied."""
        info = self.views.find(id)
        if info["node"] == self._me:
            if line := self.documents_rule(info):
                return [await trio.to_thread.run_sync(self.rules.of_line, info, line)]
            return await trio.to_thread.run_sync(self.rules.choices, info)
        if choices := self._request_with_offer(info).choices:
            return [_peer_rule(info, lines.split("\n")) for lines in choices]
        return [await self.rule_for(id)]

    def _request_with_offer(self, info: ApprovalInfo) -> RemoteApproval:
        """Return a peer's approval request if the peer offered an "always allow" rule for it.

        Otherwise raise Denied with the reason.
        """
        peer = Did.parse(info["node"]).public_key
        if info["state"] != "pending":
            raise Denied(f"this request is no longer pending: {info['state']}", hint=LIST_HINT)
        if (seen := self.views.remote.find(peer, info["id"])) and (seen.offer or seen.choices):
            return seen
        raise _why_no_offer(info)

    async def approve(
        self, id: str, subject: bytes, *, after: str, note: str, by: str | None = None
    ) -> AlwaysRule:
        """Save an "always allow" rule, then approve the request `id`.

        `subject` is the request's hash, and `after` is the rule's configuration line, both as shown
        to the user. `by` is the voting device, by default this node. If the request came from a
        peer, that peer is asked to do both steps.

        Raises:
            Denied: The request or the rule has changed since it was shown, or there is no rule.
        """
        choices = await self.choices_for(id)
        rule = next((choice for choice in choices if choice.after == after), None)
        rule = rule or await self.rule_for(id)
        info = self.views.find(id)
        if info["hash"] != subject.hex() or info["state"] != "pending":
            raise Denied("this request has changed, or is no longer pending", hint=LIST_HINT)
        if info["node"] != self._me:
            if after != rule.after:
                raise Denied(f"{info['name']} now offers a different rule; review it again")
            peer = Did.parse(info["node"]).public_key
            self.views.remote.answer(
                peer, info["id"], approves=True, subject=subject, note=note, always=rule.scope
            )
            return rule
        # Only a rule for [agents.labels] has `lines`. Any other rule extends a capability.
        kind, entries = (LABELS, "\n".join(rule.lines)) if rule.lines else rule_of(info)
        write = partial(self.rules.write, info["agent"], kind, entries, shown=after)
        await trio.to_thread.run_sync(write)
        self.views.approvals.vote(
            info["id"], by or self._me, approves=True, subject=subject, note=note, scope=rule.scope
        )
        return rule

    async def release(self, agent: str, rules: Sequence[str]) -> list[str]:
        """Approve the local requests that an agent's saved `rules` cover, and return their IDs.

        No rule covers a request that may repeat an action after a restore.
        """
        local = self.views.approvals
        released = []
        deadline = trio.current_time() + QUEUED_S
        while True:
            has_queue = bool(local.queue.first_tasks(1))
            infos = await self.views.infos(closed=False)
            pending = [
                info
                for info in infos
                if info["node"] == self._me and not (info["answer"] or info["why"] == MAY_REPEAT)
            ]
            for info in await trio.to_thread.run_sync(self.rules.covered, agent, rules, pending):
                with suppress(ApprovalRefused):  # it was answered or closed meanwhile
                    subject = bytes.fromhex(info["hash"])
                    local.vote(info["id"], self._me, approves=True, subject=subject)
                    released.append(info["id"])
                    deadline = trio.current_time() + QUEUED_S
            if not has_queue or trio.current_time() > deadline:
                return released
            await trio.sleep(CHECK_S)


def _why_no_offer(info: ApprovalInfo) -> Denied:
    """Explain why a peer offered no rule. The peer does not say, so this repeats its checks."""
    try:
        choices_of(info)
    except Denied as no_rule_fits:
        return no_rule_fits
    if info["quorum"] > 1:
        return Denied(
            f"the request needs {info['quorum']} votes, so only {info['name']} can write a "
            "rule that always allows it"
        )
    return Denied(
        f"{info['name']} did not offer this node a rule: only its owner and own devices "
        "can answer with 'always'",
        hint=f"{run_on(info['name'])} akshi-node approvals always {info['id']}",
    )


def _rules_in(offer: str) -> list[str]:
    """Split the default rule that a peer offered into its entries, for display.

    On the wire, an offer is a single string, in which the separator is not escaped. Unless every
    part is a `call-tool` entry, a value may have been split, so the offer is shown unchanged.
    """
    lines = offer.split(SCOPE_SEPARATOR)
    return lines if all(line.startswith("call-tool ") for line in lines) else [offer]


def _peer_rule(info: ApprovalInfo, lines: Sequence[str]) -> AlwaysRule:
    """Describe the "always allow" rules `lines` that a peer offered for its approval request."""
    scope = SCOPE_SEPARATOR.join(lines)
    rule = AlwaysRule(
        file=f"runtime.toml on {info['name']}",
        agent=info["agent"],
        before="",
        after=f"allow {scope}",
        asks_from="",
        scope=scope,
    )
    return explained(rule, lines, info) if info.get("objection") else rule
