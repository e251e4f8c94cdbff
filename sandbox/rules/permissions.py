"""Restricts tasks from other parties to the permissions of their originator.

    effective = the agent's capabilities ∩ the originator's grant ∩ the task's scope ∩ …

Each grant and scope yields a `Permissions` object, and all of them must allow a call. The owner's
own tasks have no such restrictions. Permissions are recomputed for every call, so revocation takes
effect at the next call. `sandbox.rules.budget` checks spending totals.

Other releases parse the refusal messages built here (see `reason_texts.py`), so keep their wording.
"""

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import TYPE_CHECKING

from identity.errors import Malformed
from identity.trust import CAPS_MAX, Capability, CapRight, DailySpend, Scope, TrustStore
from sandbox.errors import FaultCode, MalformedInput
from sandbox.formats.hints import RunOn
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
    "capability_syntax_error",
    "client_in",
    "permissions_of",
    "refusal",
]


@dataclass(frozen=True, slots=True)
class Permissions:
    """What a task may do on behalf of one of its requesters, such as a peer or an API client.

    Attributes:
        who: The words that identify the requester in an error message.
        caps: The allowed capabilities.
        spend_per_day: The daily limit, or None if no spending is allowed.
        hint: The start of a command that grants more, to which `--cap` is appended, or empty.
        gone: Why the requester has lost all permissions, or None.
        name: The local nickname for the requester, or empty if the requester must not see it.
        claimed_by: The sender that named this requester without proof, or empty.
    """

    who: str
    caps: frozenset[CapRight] = frozenset()
    spend_per_day: Money | None = None
    hint: str = ""
    gone: str | None = None
    name: str = ""
    claimed_by: str = ""

    @property
    def account(self) -> str:
        """The name of the daily total that the task's spending is added to.

        A sender's claim gets a total of its own, so a false one cannot use up another's budget.
        """
        return f"{self.who} through {self.claimed_by}" if self.claimed_by else self.who


@dataclass(frozen=True, slots=True)
class Use:
    """A description of a host call, to be checked against a requester's permissions.

    Attributes:
        capability: The capability that the call needs.
        target: `did:key:…/agent` for a2a, the directory for filesystem, the model for
            inference, and `server/tool` (or `server`, to list tools) for mcp. An empty target
            does not match a permission that is limited to certain targets.
        url: The request's URL, for http_fetch.
        method: The request's method, for http_fetch.
        is_any: Permission for any target suffices, as when waiting for or canceling a
            subtask that was already allowed.
        is_payment: The call spends money, so the requester also needs a daily spending limit.
        more_urls: The other URLs that one request acts on with `method`. Each must be allowed too.
    """

    capability: Capability
    target: str = ""
    url: Url | None = None
    method: str = ""
    is_any: bool = False
    is_payment: bool = False
    more_urls: tuple[Url, ...] = ()

    @property
    def names_journal(self) -> bool:
        """Whether the call uses a named journal, which the bare capability does not allow."""
        return self.capability is Capability.JOURNAL and bool(self.target)

    def __str__(self) -> str:
        """Return a narrow `--cap` value that would allow this call."""
        # Use only the origin of a URL: its path may contain anything.
        target = self.target if self.url is None else self.url.origin.removeprefix("https://")
        return f"{self.capability.value}:{target}" if target else self.capability.value


def permissions_of(who: str, scope: Scope, *, hint: str = "") -> Permissions:
    """Convert the capabilities and spending limit in `scope` to `Permissions` for party `who`."""
    spend = Money(scope.spend.micro, scope.spend.currency) if scope.spend else None
    return Permissions(who, scope.caps, spend, hint)


def permissions_of_client(name: str, scope: Scope) -> Permissions:
    """Return an API client's permissions. All of its tasks share one daily spending limit."""
    return permissions_of(f"the task of {name}", scope, hint="repeat its `client add` with")


def refusal(
    permissions: Iterable[Permissions], use: Use | None, agent: AgentSpec | None = None
) -> tuple[FaultCode, str] | None:
    """Return an error code and message if any requester's `permissions` forbid a call, else None.

    `use` describes the call, and is None if the call needs no capability. If `agent` is given, the
    message also lists the agent's other capabilities that the requester lacks. Never raises.
    """
    for party in permissions:
        if party.gone is not None:
            return FaultCode.NOT_ALLOWED, f"{party.who} {party.gone}{_remedy(party, None)}"
        if use is None:
            continue
        uses = (use, *(replace(use, url=url) for url in use.more_urls))
        if not all(any(_allows(cap, needed) for cap in party.caps) for needed in uses):
            more = _all_missing(party, use, agent) if agent and party.hint else ""
            return (
                FaultCode.NOT_ALLOWED,
                f"{party.who} {_may_not(party, use)}{_remedy(party, use)}{more}",
            )
        if use.is_payment and party.spend_per_day is None:
            why = f"no_budget_configured: {party.name or party.who} was given no amount a day"
            return FaultCode.NOT_ALLOWED, f"{why}{_spend_remedy(party)}"
    return None


def capability_syntax_error(cap: CapRight) -> str | None:
    """Return the syntax error in an `http_fetch:ENDPOINT` permission, or None if there is none.

    Permissions for other capabilities are not checked.
    """
    if cap.capability == "http_fetch" and cap.scope is not None:
        try:
            EndpointRule.parse(cap.scope)
        except MalformedInput as malformed:
            return str(malformed)
    return None


def _allows(cap: CapRight, use: Use) -> bool:
    if cap.capability != use.capability.value:
        return False
    if use.names_journal:
        return cap.covers_target(use.target)
    scope = cap.scope
    if scope is None or use.is_any:
        return True
    if use.capability is Capability.HTTP_FETCH:
        rule = _rule(scope)
        return rule is not None and use.url is not None and rule.covers(use.url, use.method)
    return bool(use.target) and cap.covers_target(use.target)


@lru_cache(maxsize=1_024)
def _rule(scope: str) -> EndpointRule | None:
    """Parse a permission's scope as an HTTP endpoint rule. Return None if it is invalid."""
    try:
        return EndpointRule.parse(scope)
    except MalformedInput:
        return None


def _may_not(permissions: Permissions, use: Use) -> str:
    name = use.capability.value
    if use.names_journal or any(cap.capability == name for cap in permissions.caps):
        return f"may not use {name} for {str(use).partition(':')[2] or 'this'} here"
    return f"may not use {name} here"


def _remedy(permissions: Permissions, use: Use | None) -> str:
    if not permissions.hint:
        return ""
    if use is None:
        return f"; {permissions.hint}"
    has_some = any(cap.capability == use.capability.value for cap in permissions.caps)
    cap = str(use) if has_some or use.names_journal else use.capability.value
    return f"; {permissions.hint} --cap {_quoted(cap)}"


def _all_missing(permissions: Permissions, use: Use, agent: AgentSpec) -> str:
    """Return hint text with the other flags that a requester needs to use all of `agent`.

    The text has a `--cap` flag for each missing capability except that of the refused call `use`,
    and `--budget` if a budget is missing. It ends with the narrow `--cap` flag that would allow
    only the refused call. Return "" if there is nothing to add to the hint.
    """
    held = {cap.capability for cap in permissions.caps}
    others: list[str] = sorted(agent.capabilities - held - {use.capability})
    for name in agent.journals_allowed:
        wanted = Use(Capability.JOURNAL, name)
        if wanted != use and not any(_allows(cap, wanted) for cap in permissions.caps):
            others.append(str(wanted))
    text = "".join(f" --cap {capability}" for capability in others)
    if agent.spend is not None and permissions.spend_per_day is None:
        text += " --budget AMOUNT/day"
    is_wider = not (use.capability in held or use.names_journal or str(use) == use.capability)
    return f"{text} (for this call alone: --cap {_quoted(str(use))})" if text or is_wider else ""


def _spend_remedy(permissions: Permissions) -> str:
    command = permissions.hint.replace(permissions.who, permissions.name or permissions.who)
    place = f"{RunOn.AGENT_NODE} " if command.startswith("akshi-node ") else ""
    return f"; {place}{command} --budget AMOUNT/day" if command else ""


def _quoted(cap: str) -> str:
    """Quote a value for a shell: a guest's URL must not become part of a command."""
    if cap.replace(":", "").replace("/", "").replace("_", "").replace(".", "").isalnum():
        return cap
    return "'" + cap.replace("'", "") + "'"


def read_scope(
    caps: Sequence[str], spend: str | None, store: TrustStore, *, is_for_task: bool = False
) -> Scope:
    """Parse `--cap` and `--budget` values into a scope, resolving petnames to DIDs.

    Only a scope that `is_for_task`, such as a token's, may have `peer:`.

    Raises:
        Malformed: A capability or the amount is invalid.
    """
    if len(caps) > CAPS_MAX:  # check before parsing, because a client could send thousands
        raise Malformed("capability", f"at most {CAPS_MAX} capabilities are allowed", text="caps")
    amount = None if spend is None else DailySpend.parse(_per_day(spend))
    scope = Scope.of([_cap(text, store) for text in caps], amount)
    if scope.names_peers and not is_for_task:
        raise Malformed("capability", "only a token can have it; see `client add`", text="peer")
    return scope


def _per_day(amount: str) -> str:
    """Normalize an amount as it is typed for any other budget. Invalid text is left unchanged.

    >>> _per_day("2,50 EUR"), _per_day("2EUR/day"), _per_day("2EUR/week")
    ('2.50EUR/day', '2.00EUR/day', '2EUR/week')
    """
    try:
        return f"{Money.parse_written(amount.removesuffix('/day'))}/day"
    except MalformedInput:
        return amount


def _cap(text: str, store: TrustStore) -> CapRight:
    name, _, scope = text.partition(":")
    node, slash, agents = scope.partition("/")
    trusted = store.by_petname(node) if name == "a2a" and slash else None
    if name == "peer" and (peer := store.by_petname(scope)):
        return CapRight(name, str(peer.did))
    cap = CapRight.parse(f"{name}:{trusted.did}/{agents}" if trusted else text)
    why = capability_syntax_error(cap)
    if why is not None:
        raise Malformed("capability", why, text=text)
    return cap


def claimed_hops(chain: Sequence[str], node: str) -> int:
    """Return how many hops at the start of a task's delegation chain `node` cannot verify.

    `node` can verify the hops at the end of the chain that ran on itself, and the hops just before
    those that ran on the peer that sent it the task. Any earlier hops are only that peer's claims.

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
    """Return a stable caller id, which an agent can use to keep its callers' data apart.

    The sender alone is not enough, because it may forward tasks for many callers, and client names
    can be reused. `token` distinguishes clients with the same name, or is empty.

    >>> principal_of("did:key:zAnn", (), b"")
    'did:key:zAnn'
    """
    if not chain:
        return sender
    digest = hashlib.sha256(" ".join((*chain, token.hex())).encode())
    return f"{sender}#{digest.hexdigest()[:32]}"


def client_in(chain: Sequence[str]) -> str:
    """Return the entry in a task's delegation chain for the API client that started it, or "".

    Use this rather than the task's `originator`, which only names the node that the client called.
    """
    return next((hop for hop in chain if hop.partition("/")[2].startswith(CLIENT)), "")
