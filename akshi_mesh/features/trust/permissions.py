"""Tells the sandbox's gate what an agent may do on behalf of a task's senders."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import TYPE_CHECKING

from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.features.trust.peer_caps import effective_scope, with_marks, without_peers
from identity.keys import Did
from identity.trust import NOTHING, CapRight, Scope, TrustStore
from sandbox.rules.budget import Money
from sandbox.rules.permissions import Permissions, client_in, permissions_of, permissions_of_client

if TYPE_CHECKING:  # commands on a stopped node do not need these modules
    from sandbox.ports import TaskRun

CACHED_MAX = 1_024  # permission sets; the cache is cleared when it is full
ALL_JOURNALS = Scope.of([CapRight.parse("journal:*")])


class WorkPermissions:
    """Computes what a task may do, based on which nodes it runs for.

    Every host call consults it.

    A task from another node gets the intersection of:

    - that node's permissions, from its trust entry, grant or fleet tags;
    - the permissions of each node in the task's delegation chain that is in the trust file;
    - the scope that the task was sent with.

    Only the last hop of a delegation chain is authenticated, so earlier hops can only narrow
    permissions. A local task is only limited by its scope, unless it continues a conversation from
    another of the owner's devices; then that device's limits also apply.

    `client_of` returns the API client that a task runs for, even after its token has expired, or an
    empty string. The devices for which `is_unrestricted` is true may use all named journals.
    """

    def __init__(
        self,
        me: Did,
        trust: TrustManager,
        *,
        client_of: Callable[[bytes], str],
        is_unrestricted: Callable[[bytes], bool] = lambda _key: False,
    ) -> None:
        self._me = str(me)
        self._trust = trust
        self._client_of = client_of
        self._is_unrestricted = is_unrestricted
        # Caches the permissions for each (DID, agent), with the inputs they were built from.
        self._cache: dict[tuple[str, str | None], tuple[Scope, TrustStore, Permissions]] = {}

    def permissions(self, run: TaskRun) -> tuple[Permissions, ...]:
        """Return one permission set per party that limits `run`; empty for the owner's tasks.

        Cost: 2 µs for a task from one node, plus 1 µs for each hop that is in the trust file.
        """
        proven = _node(run.originator)
        agent = self._first_agent(run.chain, run.agent)
        parties = {} if proven == self._me else {proven: self._of(proven, agent)}
        is_continued = not run.chain and run.sender not in {proven, self._me}
        # The owner keeps the conversations of a device that was removed from the group.
        if is_continued and _key(run.sender) not in self._trust.former_devices():
            parties[run.sender] = self._of(run.sender, agent)
        for hop in run.chain:
            claimed = _node(hop)
            if claimed != self._me and claimed not in parties and self._is_on_file(claimed):
                party = replace(self._of(claimed), claimed_by=proven)
                parties[party.account] = party
        if proven in parties and parties[proven].spend_per_day is not None:
            for giver in self._grantors(proven, agent, parties[proven]):
                parties.setdefault(giver.who, giver)
        if run.scope is None:
            return tuple(parties.values())
        scope = self._effective(run.scope, agent, run.originator, (*run.chain, run.sender))
        return (*parties.values(), self._of_task(run, scope))

    def _effective(self, scope: Scope, agent: str, originator: str, hops: Sequence[str]) -> Scope:
        """Apply `peer:DID` to the scope of a task that entered this node through `agent`."""
        proven = _node(originator)
        return effective_scope(
            scope,
            [*map(_node, hops), proven],
            me=self._me,
            is_ours=self._is_ours,
            given=lambda: (self._scope(_key(proven), agent) or NOTHING).resolve_self(self._me),
        )

    def _is_ours(self, did: str) -> bool:
        return did == self._me or self._trust.is_own_device(_key(did))

    def is_owner(self, run: TaskRun) -> bool:
        """Return whether the owner sent `run`, from this node or another of their devices.

        A task that an agent or an API client sent is never the owner's.
        """
        nodes = {run.originator, run.sender}
        if run.chain or any("/" in node for node in nodes) or self._client_of(run.id):
            return False
        others = nodes - {self._me}
        if run.sender != run.originator and _key(run.sender) in self._trust.former_devices():
            others.discard(run.sender)  # the owner continues a removed device's conversation
        return all(self._trust.is_own_device(_key(node)) for node in others)

    def for_model(self, peer: bytes, model: str) -> tuple[Permissions, ...]:
        """Return the permission sets that must all allow a peer's direct call to `model`.

        The peer's own set comes first. Each further set is for another party whose budget the call
        is also charged to: the peer's fleet tag, or a node that delegated the budget.
        """
        did = str(Did(peer))
        scope = self._trust.scope(peer, model, "inference")
        if scope is None:
            return (Permissions(did, gone=f"may not use model {model} any more"),)
        own = permissions_of(did, Scope.of([CapRight("inference", model)], scope.spend))
        parties = {did: own}
        for giver in self._grantors(did, model, own, "inference"):
            parties.setdefault(giver.who, giver)
        return tuple(parties.values())

    def scope_of(
        self, agent: str, originator: str, chain: tuple[str, ...], scope: Scope | None
    ) -> Scope | None:
        """Return the scope that a task's subtasks inherit, or None if it is unrestricted."""
        proven = _node(originator)
        first = self._first_agent(chain, agent)
        scope = scope and self._effective(scope, first, originator, chain)
        narrowest = scope
        for node in dict.fromkeys((proven, *map(_node, chain))):
            if node != self._me and (node == proven or self._is_on_file(node)):
                found = self._scope(_key(node), first if node == proven else None)
                party = without_peers(found or NOTHING).resolve_self(self._me)
                narrowest = party if narrowest is None else narrowest.intersection(party)
        if scope is None or narrowest is None:
            return narrowest
        is_replaced = not any(self._is_ours(_node(hop)) for hop in (*chain, proven))
        marked = {*map(_node, chain), self._me} if is_replaced else set(map(_node, chain))
        return with_marks(narrowest, scope, marked)

    def _scope(self, key: bytes, agent: str | None) -> Scope | None:
        # A device's stored trust entry does not have `journal:*`.
        scope = self._trust.scope(key, agent)
        return _with_all_journals(scope) if scope and self._is_unrestricted(key) else scope

    def _first_agent(self, chain: tuple[str, ...], agent: str) -> str:
        """Return the local agent through which a delegation chain entered this node."""
        for hop in reversed(chain):
            node, _, name = hop.partition("/")
            if node != self._me:
                break
            agent = name
        return agent

    def _of(self, did: str, agent: str | None = None) -> Permissions:
        key = _key(did)
        scope = self._scope(key, agent)
        if scope is None and not self._trust.is_trusted(key):
            hint = f"akshi-node trust add {did}"
            return Permissions(did, hint=hint, gone="is not trusted here any more")
        cached = self._cache.get((did, agent))
        if cached is not None and cached[0] is scope and cached[1] is self._trust.store:
            return cached[2]
        hint = self._trust.command_for(key, agent)
        if agent is not None and not self._trust.entry_allows(key, agent):
            hint += f" --allow a2a:{agent}"  # otherwise the hint's `--cap` has no effect
        if scope is None:
            return Permissions(did, hint=hint, gone=f"may not send tasks to {agent} any more")
        permissions = permissions_of(did, scope.resolve_self(self._me), hint=hint)
        if self._trust.is_own_device(key):
            permissions = replace(permissions, name=self._trust.store.name_of(key))
        if len(self._cache) >= CACHED_MAX:
            self._cache.clear()
        self._cache[did, agent] = scope, self._trust.store, permissions
        return permissions

    def _grantors(
        self, did: str, agent: str, its: Permissions, act: str = "a2a"
    ) -> Iterator[Permissions]:
        """Yield the permissions of the other parties whose daily budgets pay for the node `did`.

        These are the restricted devices that added it, its fleet tag if the tag's members share a
        budget, and each node that delegated a budget to it. Without charging them, anyone could
        multiply a budget by adding keys or fleet members. `its` holds the node's own permissions.
        """
        for key in self._trust.limiting_devices(_key(did)):
            sponsor = permissions_of(str(Did(key)), self._trust.scope(key) or NOTHING)
            hint = f"akshi-node trust add {sponsor.who}"
            yield Permissions(sponsor.who, its.caps, sponsor.spend_per_day, hint)
        if shared := self._trust.shared_budget(_key(did), agent, act):
            fleet, line = shared
            who = f"the tag {line.tag} of {fleet.did}"
            yield Permissions(
                who, its.caps, its.spend_per_day, self._trust.command_for_tag(fleet, line.tag)
            )
        for link in self._trust.budget_delegations(_key(did), agent, act):
            giver = str(Did(link.holder))
            own = self._trust.scope(link.holder) or NOTHING
            amount = link.scope.join(own).spend
            assert amount is not None, "it passed on more money than it has"
            per_day = Money(amount.micro, amount.currency)
            yield Permissions(giver, its.caps, per_day, f"akshi-node trust add {giver}")

    def _of_task(self, run: TaskRun, scope: Scope) -> Permissions:
        """Convert `scope`, the limit on capabilities that was sent with a task, to `Permissions`.

        The result names the task's sender or API client, because that is where the limit can be
        raised.
        """
        whose = _node(run.chain[0]) if run.chain else _node(run.originator)
        claiming_node = _node(run.originator)
        if claiming_node == self._me:  # each API client has its own daily budget
            client = self._client_of(run.id)
            if not client and client_in(run.chain):
                # Do not set `gone`: if a guest cannot read its own task, it traps before it can be
                # cancelled.
                return Permissions("the task of a token that has ended")
            if client:
                return permissions_of_client(client, scope)
            return permissions_of(f"the task of {whose}", scope)
        hint = f"on {claiming_node}: akshi-node trust add {whose}"
        if whose == claiming_node:  # the limit is a token's or the task's own, not a trust entry
            action = "repeat its `client add` with"
            if not self._is_ours(whose):
                # With a space, the sender would read this as a capability that the call lacks.
                action = f"give the token --cap=peer:{self._me}, or {action}"
            hint = f"on {whose}: {action}" if client_in(run.chain) else ""
        return permissions_of(f"the task of {whose}", scope, hint=hint)

    def _is_on_file(self, did: str) -> bool:
        return self._trust.store.is_on_file(_key(did))


@lru_cache(maxsize=1_024)  # parsing a DID takes 7 µs, and the same few recur
def _key(did: str) -> bytes:
    return Did.parse(did).public_key


@lru_cache(maxsize=CACHED_MAX)  # `WorkPermissions` compares scopes by identity
def _with_all_journals(scope: Scope) -> Scope:
    return scope.join(ALL_JOURNALS)


def _node(hop: str) -> str:
    return hop.partition("/")[0]
