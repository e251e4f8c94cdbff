"""Answers an approval request with "always", so that similar calls need no approval.

A rule is saved in the runtime.toml of the node that made the request. For a local request, this
node builds and writes the rule. For a peer's request, the user can only pick among the rules that
the peer offered (see `devices.py`).
"""

from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial

import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo
from akshi_mesh.features.approvals.remote import RemoteApproval
from akshi_mesh.features.approvals.rules import LABELS, RuleFile, choices_of, explained, rule_of
from akshi_mesh.features.approvals.views import LIST, ApprovalViews
from identity.keys import Did
from sandbox.formats.hints import run_on


@dataclass(eq=False, repr=False)
class AlwaysAllow:
    """Proposes "always allow" rules for a request, and applies the one that the user picks."""

    views: ApprovalViews
    rules: RuleFile
    _: KW_ONLY
    # Returns the rule for a question to one of the owner's documents agents, or "".
    documents_rule: Callable[[ApprovalInfo], str]
    takes_choices: Callable[[bytes], bool]  # whether a peer supports `Feature.CHOICES`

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
        seen = self._offering(info)
        if not seen.offer:
            why = "could not create a rule limited to this request's destination"
            raise Denied(why, hint=f"akshi-node approvals always {info['id']} --choice tool")
        # If a value contains "; ", the offer cannot be split back into rules, so show it unchanged.
        lines = seen.offer.split("; ")
        is_split = all(line.startswith("call-tool ") for line in lines)
        return _offered(info, lines if is_split else [seen.offer])

    async def choices_for(self, id: str) -> list[AlwaysRule]:
        """Return an approval request's "always allow" options, narrowest first. Raises Denied."""
        info = self.views.find(id)
        if info["node"] == self._me:
            if line := self.documents_rule(info):
                return [await trio.to_thread.run_sync(self.rules.of_line, info, line)]
            return await trio.to_thread.run_sync(self.rules.choices, info)
        found = [_offered(info, lines.split("\n")) for lines in self._offering(info).choices]
        return found or [await self.rule_for(id)]

    def _offering(self, info: ApprovalInfo) -> RemoteApproval:
        """Return a peer's approval request if the peer offered an "always allow" rule for it.

        Otherwise raise Denied with the reason.
        """
        peer = Did.parse(info["node"]).public_key
        if info["state"] != "pending":
            raise Denied(f"this request is no longer pending: {info['state']}", hint=LIST)
        if (seen := self.views.remote.find(peer, info["id"])) and (seen.offer or seen.choices):
            return seen
        # If no rule can cover such a request, these calls raise a more specific error.
        if self.takes_choices(peer):
            choices_of(info)
        else:
            rule_of(info)
        if info["quorum"] > 1:
            raise Denied(
                f"the request needs {info['quorum']} votes, so only {info['name']} can write a "
                "rule that always allows it"
            )
        raise Denied(
            f"{info['name']} did not offer this node a rule: only its owner and own devices "
            "can answer with 'always'",
            hint=f"{run_on(info['name'])} akshi-node approvals always {info['id']}",
        )

    async def approve(
        self, id: str, subject: bytes, *, after: str, note: str, by: str = ""
    ) -> AlwaysRule:
        """Save an "always allow" rule, then approve the request `id`.

        `subject` is the request's hash, and `after` is the rule's configuration line, both as shown
        to the user. `by` is the voting device, by default this node. If the request came from a
        peer, that peer is asked to do both steps.
        """
        choices = await self.choices_for(id)
        rule = next((choice for choice in choices if choice.after == after), None)
        rule = rule or await self.rule_for(id)
        info = self.views.find(id)
        if info["hash"] != subject.hex() or info["state"] != "pending":
            raise Denied("this request has changed, or is no longer pending", hint=LIST)
        if info["node"] != self._me:
            if after != rule.after:
                raise Denied(f"{info['name']} now offers a different rule; review it again")
            peer = Did.parse(info["node"]).public_key
            self.views.remote.answer(
                peer, info["id"], approves=True, subject=subject, note=note, always=rule.scope
            )
            return rule
        kind, entries = (LABELS, "\n".join(rule.lines)) if rule.lines else rule_of(info)
        write = partial(self.rules.write, info["agent"], kind, entries, shown=after)
        await trio.to_thread.run_sync(write)
        self.views.approvals.vote(
            info["id"], by or self._me, approves=True, subject=subject, note=note, scope=rule.scope
        )
        return rule


def _offered(info: ApprovalInfo, lines: Sequence[str]) -> AlwaysRule:
    """Describe the "always allow" rules `lines` that a peer offered for its approval request."""
    file = f"runtime.toml on {info['name']}"
    scope = "; ".join(lines)
    rule = AlwaysRule(file, info["agent"], "", f"allow {scope}", "", scope)
    return explained(rule, lines, info) if info.get("objection") else rule
