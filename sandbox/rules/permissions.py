"""Limits for tasks that other nodes sent: at most the permissions of their originator.

    effective = the agent's capabilities ∩ the originator's grant ∩ the task's scope ∩ …

Each grant and each scope gives `Permissions`, and all of them must allow a call; the owner's own
work has none. They are computed again for every call, so that a revoked permission ends with the
next call. `sandbox.rules.budget` checks the money that was already spent.
"""

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING

from identity.errors import Malformed
from identity.trust import CAPS_MAX, Capability, CapRight, DailySpend, Scope, TrustStore
from sandbox.errors import FaultCode, MalformedInput
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.names import CLIENT

if TYPE_CHECKING:
    from sandbox.agent_spec import AgentSpec

__all__ = [
    "CapRight",
    "Permissions",
    "Scope",
    "Use",
    "client_in",
    "permissions_of",
    "refusal",
    "why_no_cap",
]


@dataclass(frozen=True, slots=True)
class Permissions:
    """The permissions that one party gives to the work.

    Attributes:
        who: the party, as the first words of a refusal.
        caps: the allowed capabilities.
        spend_per_day: None: no spending is allowed.
        hint: the command that gives more permissions, up to its `--cap`; or empty.
        gone: the reason why the party may allow nothing any more, or None.
        name: the owner's name for the party, if the party may learn it; or empty.
    """

    who: str
    caps: frozenset[CapRight] = frozenset()
    spend_per_day: Money | None = None
    hint: str = ""
    gone: str | None = None
    name: str = ""


@dataclass(frozen=True, slots=True)
class Use:
    """The facts of a call that are compared with a scope; unknown facts match no scope.

    Attributes:
        capability: the capability that the function needs.
        target: for a2a `did:key:…/agent`; for filesystem the directory; for inference the model;
            for mcp
            `server/tool`, or `server` for the list of its tools.
        url, method: of http_fetch.
        is_any: the call concerns an earlier allowed call: waiting
            for a sent task, or cancelling it. Then any scope of the capability is enough.
        is_payment: money is spent, so an amount per day is needed, too.
    """

    capability: Capability
    target: str = ""
    url: Url | None = None
    method: str = ""
    is_any: bool = False
    is_payment: bool = False

    def __str__(self) -> str:
        """Return the value of `--cap` that would allow this call and little more."""
        # Use only the origin of a URL: its path may contain anything.
        target = self.target if self.url is None else self.url.origin.removeprefix("https://")
        return f"{self.capability.value}:{target}" if target else self.capability.value


def permissions_of(who: str, scope: Scope, *, hint: str = "") -> Permissions:
    """Return the permissions for `scope`."""
    spend = scope.spend and Money(scope.spend.micro, scope.spend.currency)
    return Permissions(who, scope.caps, spend or None, hint)


def permissions_of_client(name: str, scope: Scope) -> Permissions:
    """Return the permissions for a program with a token; all its work shares one daily amount."""
    return permissions_of(f"the task of {name}", scope, hint="repeat its `client add` with")


def refusal(
    permissions: Iterable[Permissions], use: Use | None, agent: "AgentSpec | None" = None
) -> tuple[FaultCode, str] | None:
    """Return the reason to refuse the call, or None; `use` is None if it needs no capability.

    With `agent`, the reason also names all else that the party lacks for this agent.

    Never raises. Cost: 1 µs for each party with few capabilities.
    """
    for one in permissions:
        if one.gone is not None:
            return FaultCode.NOT_ALLOWED, f"{one.who} {one.gone}{_remedy(one, None)}"
        if use is None:
            continue
        if not any(_allows(cap, use) for cap in one.caps):
            more = _all_missing(one, use, agent) if agent and one.hint else ""
            return FaultCode.NOT_ALLOWED, f"{one.who} {_may_not(one, use)}{_remedy(one, use)}{more}"
        if use.is_payment and one.spend_per_day is None:
            why = f"no_budget_configured: {one.name or one.who} was given no amount a day"
            return FaultCode.NOT_ALLOWED, f"{why}{_spend_remedy(one)}"
    return None


def why_no_cap(cap: CapRight) -> str | None:
    """Return the reason why a scope is invalid on this node, or None."""
    if cap.capability == "http_fetch" and cap.scope is not None:
        try:
            EndpointRule.parse(cap.scope)
        except MalformedInput as malformed:
            return str(malformed)
    return None


def _allows(cap: CapRight, use: Use) -> bool:
    if cap.capability != use.capability.value:
        return False
    scope = cap.scope
    if scope is None or use.is_any:
        return True
    if use.capability is Capability.HTTP_FETCH:
        rule = _rule(scope)
        return rule is not None and use.url is not None and rule.covers(use.url, use.method)
    return bool(use.target) and cap.covers_target(use.target)


@lru_cache(maxsize=1_024)
def _rule(scope: str) -> EndpointRule | None:
    """Return the endpoint rule of a scope, or None if it is invalid and allows nothing."""
    try:
        return EndpointRule.parse(scope)
    except MalformedInput:
        return None


def _may_not(permissions: Permissions, use: Use) -> str:
    name = use.capability.value
    if any(cap.capability == name for cap in permissions.caps):
        return f"may not use {name} for {str(use).partition(':')[2] or 'this'} here"
    return f"may not use {name} here"


def _remedy(permissions: Permissions, use: Use | None) -> str:
    if not permissions.hint:
        return ""
    if use is None:
        return f"; {permissions.hint}"
    has_some = any(cap.capability == use.capability.value for cap in permissions.caps)
    cap = str(use) if has_some else use.capability.value
    return f"; {permissions.hint} --cap {_quoted(cap)}"


def _all_missing(permissions: Permissions, use: Use, agent: "AgentSpec") -> str:
    """Return the further options for all that `agent` uses, and the one for only this call."""
    held = {cap.capability for cap in permissions.caps}
    others = sorted(agent.capabilities - held - {use.capability})
    text = "".join(f" --cap {capability}" for capability in others)
    if agent.spend is not None and permissions.spend_per_day is None:
        text += " --spend AMOUNT/day"
    is_wider = use.capability not in held and str(use) != use.capability
    return f"{text} (for this call alone: --cap {_quoted(str(use))})" if text or is_wider else ""


def _spend_remedy(permissions: Permissions) -> str:
    command = permissions.hint.replace(permissions.who, permissions.name or permissions.who)
    place = "on the agent's node, run: " if command.startswith("akshi-node ") else ""
    return f"; {place}{command} --spend AMOUNT/day" if command else ""


def _quoted(cap: str) -> str:
    """Quote a value for a shell: a guest's URL must not become part of a command."""
    if cap.replace(":", "").replace("/", "").replace("_", "").replace(".", "").isalnum():
        return cap
    return "'" + cap.replace("'", "") + "'"


def read_scope(caps: Sequence[str], spend: str | None, store: TrustStore) -> Scope:
    """Return the scope that the options describe, with petnames replaced by DIDs.

    Raises:
        Malformed: a value is not a capability or no amount.
    """
    if len(caps) > CAPS_MAX:  # before they are read: a program can name thousands
        raise Malformed("capability", f"at most {CAPS_MAX} of them", text="caps")
    amount = None if spend is None else DailySpend.parse(spend)
    return Scope.of([_cap(text, store) for text in caps], amount)


def _cap(text: str, store: TrustStore) -> CapRight:
    name, _, scope = text.partition(":")
    node, slash, agents = scope.partition("/")
    trusted = store.by_petname(node) if name == "a2a" and slash else None
    cap = CapRight.parse(f"{name}:{trusted.did}/{agents}" if trusted else text)
    why = why_no_cap(cap)
    if why is not None:
        raise Malformed("capability", why, text=text)
    return cap


def claimed_hops(chain: Sequence[str], node: str) -> int:
    """Return how many hops at the start of `chain` are only claims, for the node `node`.

    It knows its own hops at the end, and which node gave it the task.

    >>> claimed_hops(["ann", "ann/client.ed", "bob/z", "ann/front"], "ann")
    2
    """
    nodes = [hop.partition("/")[0] for hop in chain]
    while nodes and nodes[-1] == node:
        nodes.pop()
    sender = nodes[-1] if nodes else ""
    while nodes and nodes[-1] == sender:
        nodes.pop()
    return len(nodes)


def principal_of(sender: str, chain: Sequence[str], token: bytes) -> str:
    """Return the name under which an agent may remember a task without mixing up its callers.

    The sender is not enough: it may pass on the tasks of many, and the name of a program can be
    given to another one. `token` tells the programs with one name apart, or is empty.

    >>> principal_of("did:key:zAnn", (), b"")
    'did:key:zAnn'
    """
    if not chain:
        return sender
    way = hashlib.sha256(" ".join((*chain, token.hex())).encode())
    return f"{sender}#{way.hexdigest()[:32]}"


def client_in(chain: Sequence[str]) -> str:
    """Return the hop of the program with a token that began a task, or an empty text.

    The originator of such a task is the node, as of the tasks of its owner.
    """
    return next((hop for hop in chain if hop.partition("/")[2].startswith(CLIENT)), "")
