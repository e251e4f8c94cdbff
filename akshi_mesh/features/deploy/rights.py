"""Store deploy permissions, and look up those that apply to a sender."""

from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.context.trusted_nodes import TrustedNodes, own_membership
from akshi_mesh.features.deploy.ceiling import (
    DeployCeiling,
    checked_caps,
    checked_names,
    read_limit,
)
from akshi_mesh.features.deploy.operations import CeilingWords, DeployRight
from akshi_mesh.features.deploy.store import RIGHTS, SCHEMA, RecordTable
from akshi_mesh.storage.audit_log import AuditLog
from identity.keys import Did
from identity.membership import is_tag
from sandbox.audit import AuditEvent
from sandbox.rules.budget import Money
from sync.storage.database import Database

EVERY_MEMBER: Final = "*"


@dataclass(eq=False, repr=False)
class DeployRights:
    """The deploy permissions granted by a running or stopped node."""

    database: Database
    audit: AuditLog
    trust: TrustedNodes

    def __post_init__(self) -> None:
        self.database.create(SCHEMA)
        self._table = RecordTable(self.database, RIGHTS, DeployCeiling)

    def of(self, peer: bytes) -> list[DeployCeiling]:
        """Return the deploy permissions that were granted to `peer` or to one of its tags.

        A permission for a fleet's tag applies only to members of that fleet.
        """
        entry = self.trust.store.lookup(peer, self.trust.now_ms())
        member = self.trust.members.get(peer)
        held = {(peer, "")} if entry or member else set()
        held |= {(b"", tag) for tag in entry.tags} if entry else set()
        held |= {(member.fleet, tag) for tag in (*member.tags, EVERY_MEMBER)} if member else set()
        return [right for right in self._table if (right.key, right.tag) in held]

    def may_ask(self, peer: bytes) -> bool:
        """Return whether `peer` may request deployments here, with or without the owner's approval.

        It must have a trust entry, be in this node's fleet, or have a deploy permission.
        """
        member = self.trust.members.get(peer)
        own = self.trust.members.own
        is_fellow = member is not None and own is not None and member.fleet == own.fleet
        return self.trust.has_entry(peer) or is_fellow or bool(self.of(peer))

    def listed(self) -> list[DeployRight]:
        return list(map(self._shown, self._table))

    def check(self, words: CeilingWords) -> None:
        _raised(DeployCeiling(b"", ""), words)

    def allow(
        self, who: str, tag: str | None, words: CeilingWords, *, tier: int = 1, mount: bool = False
    ) -> DeployRight:
        """Grant or extend a deploy permission. Raises BadRequest, NotFound, MalformedInput."""
        right = self._find(who, tag)
        is_known = self.trust.has_entry(right.key) or self.trust.members.get(right.key)
        if not right.tag and not is_known:
            raise NotFound(f"{who[:80]} is not trusted here", hint="akshi-node trust list")
        right = _raised(right, words)
        if (tier == 2 or mount) and not words.agents:
            raise BadRequest("specify the agents that --tier 2 or --mount applies to: --agent NAME")
        if tier == 2:
            right = replace(right, native_agents=right.native_agents.union(words.agents))
        if mount:
            if not all(map(right.admits_native, words.agents)):
                raise BadRequest("only agents in tier 2 have mounted folders; add --tier 2")
            right = replace(right, mount_agents=right.mount_agents.union(words.agents))
        shown = self._shown(right)
        with self.database.transaction(fsync=True):
            detail = f"{', '.join(shown.agents)}: {', '.join(shown.in_words()) or 'no capability'}"
            if right.may_read_errors:
                detail += "; it reads their errors"
            self._note(right, "deploy-allowed", detail)
            self._table.put(right.holder, right)
        return shown

    def deny(self, who: str, tag: str | None) -> DeployRight:
        """Revoke a deploy permission. Raises NotFound."""
        right = self._find(who, tag)
        if not right.agents:
            raise NotFound(f"{who[:80]} has no deploy permission", hint="akshi-node deploy rights")
        with self.database.transaction(fsync=True):
            self._note(right, "deploy-denied", "")
            self._table.delete(right.holder)
        return self._shown(right)

    def _find(self, who: str, tag: str | None) -> DeployCeiling:
        """Return the deploy permission of a peer or tag. If none is stored, return a blank one."""
        if who.startswith("@") and tag is None:
            own = self.trust.members.own
            key = own.fleet if own else b""
            tag = who[1:]
        elif fleet := self.trust.store.find_fleet(who):
            key = fleet.key
            if tag is None:
                raise BadRequest(f"{who} is a fleet; add --tag TAG, or --tag '*' for all members")
        elif tag is None:
            key = self._node(who)
        else:
            raise NotFound(f"no trusted fleet is named {who[:80]!r}", hint="akshi-node trust list")
        if tag is not None and not (is_tag(tag) or (key and tag == EVERY_MEMBER)):
            raise BadRequest(f"tag {tag[:40]!r}: expected lowercase letters, digits, _ and -")
        empty = DeployCeiling(key, tag or "")
        return next((right for right in self._table if right.holder == empty.holder), empty)

    def _node(self, who: str) -> bytes:
        """Return the public key of the trusted peer or fellow fleet member named `who`."""
        own = own_membership(self.trust)
        try:
            return self.trust.find(who)
        except NotFound as unknown:
            if own is None:
                raise
            with suppress(NotFound):
                return self.trust.find(f"{who}@{Did(own.fleet)}")
            why = (
                f"no trusted node is named {who[:80]!r}, and no fleet member with that name has "
                "connected"
            )
            raise NotFound(
                why, hint="grant the permission to one of its tags instead: @TAG"
            ) from unknown

    def _shown(self, right: DeployCeiling) -> DeployRight:
        if not right.tag:
            who = self.trust.name_of(right.key)
        elif right.key:
            fleet = self.trust.store.fleets.get(right.key)
            who = f"{(fleet and fleet.name) or Did(right.key)} --tag {right.tag}"
        else:
            who = f"@{right.tag}"
        return DeployRight(
            who,
            tuple(sorted(right.agents)),
            tuple(sorted(right.caps)),
            str(right.daily or ""),
            tuple(sorted(right.limits)),
            right.may_schedule,
            right.may_read_errors,
            tuple(sorted(right.native_agents)),
            tuple(sorted(right.mount_agents)),
        )

    def _note(self, right: DeployCeiling, code: str, detail: str) -> None:
        subject = str(Did(right.key)) if right.key else ""
        facts = [("tag", right.tag)] if right.tag else []
        self.audit.note(AuditEvent.TRUST, subject=subject, code=code, detail=detail, facts=facts)


def _raised(right: DeployCeiling, words: CeilingWords) -> DeployCeiling:
    """Return the deploy permission `right`, extended by the `deploy allow` options in `words`.

    Raises BadRequest or MalformedInput.
    """
    numbers = dict(map(read_limit, (*right.limits, *words.limits)))
    budget = words.budget
    right = replace(
        right,
        agents=right.agents.union(checked_names(words.agents)),
        caps=right.caps.union(checked_caps(words.caps)),
        daily=Money.parse_written(budget.removesuffix("/day")) if budget else right.daily,
        limits=frozenset(f"{key}={number}" for key, number in numbers.items()),
        may_schedule=right.may_schedule or words.schedule,
        may_read_errors=right.may_read_errors or words.errors,
    )
    if not right.agents:
        raise BadRequest("specify which agents may be deployed: --agent NAME, or --agent '*'")
    DeployCeiling.decode(right.encode())  # raises if a list is too long
    return right
