"""Find a free pool member through a broker, whose queue group delivers each offer to one.

    sender ── akshi.pool.TAG.AGENT.FROM, 8 random bytes ──▶ one member with capacity
           ◀─ akshi.claim.TO.FROM.BYTES ─────────────────── "ask me"

A claim is unauthenticated and not binding: it only suggests a key to dial. Spec:
docs/spec/pools.md.
"""

import secrets
from collections.abc import Callable, Collection, Iterator
from dataclasses import KW_ONLY, dataclass
from functools import partial
from itertools import islice, product
from typing import Final, NoReturn

import trio

from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.circuit import BrokerMessage, key_of_name, subject_name
from akshi_mesh.transport.limits import SourceBudgets
from sandbox.pacing.rate import TokenBucket

QUEUE_GROUP: Final = "pool"
OFFER_BYTES: Final = 8
CLAIM_S: Final = 0.4  # how long an offer waits for a claim
GROUPS_MAX: Final = 128  # per connection; fleet credentials limit subscriptions
REGROUP_S: Final = 0.05  # minimum interval between subscription changes
# Rate limits for outgoing claims, per offering sender and in total.
CLAIMS_BURST: Final = 16
CLAIMS_PER_S: Final = 20.0
ALL_CLAIMS_PER_S: Final = 200


def offer_subject(tag: str, agent: str, sender: str) -> str:
    """Return the NATS subject on which `sender` offers work for `agent` to nodes with `tag`.

    Dots in the agent name are replaced with `~`, because NATS uses dots as separators.

    >>> offer_subject("gpu", "clerk.v2", "*")
    'akshi.pool.gpu.clerk~v2.*'
    """
    return f"akshi.pool.{tag}.{agent.replace('.', '~')}.{sender}"


@dataclass(eq=False, repr=False)
class Offers:
    """Finds free pool members by publishing work offers at brokers, and responds to such offers.

    `is_free` returns whether a local agent has capacity.
    """

    me: bytes
    _: KW_ONLY
    agents: Collection[str]
    own_tags: Callable[[], Collection[str]]
    is_free: Callable[[str], bool]  # whether a local agent has capacity

    def __post_init__(self) -> None:
        self._name = subject_name(self.me)
        self._sessions: dict[BrokerSession, trio.Event] = {}  # set if its groups may be outdated
        self._open: dict[str, Callable[[bytes], None]] = {}  # the claim callback of each offer
        self._has_tags = False
        self._budgets = SourceBudgets(burst=CLAIMS_BURST, per_s=CLAIMS_PER_S)
        self._budget = TokenBucket(burst=ALL_CLAIMS_PER_S, per_s=ALL_CLAIMS_PER_S, now_s=0.0)

    async def find(self, tag: str, agent: str, count: int) -> set[bytes]:
        """Publish `count` work offers at each broker. Return the keys of the nodes that respond."""
        found: set[bytes] = set()

        async def offer(session: BrokerSession) -> None:
            def claimed(key: bytes) -> None:
                found.add(key)
                scope.cancel()

            name = secrets.token_bytes(OFFER_BYTES)
            self._open[name.hex()] = claimed
            try:
                with trio.CancelScope() as scope:  # a reply only comes if the group is empty
                    subject = offer_subject(tag, agent, self._name)
                    await session.request(subject, name, within_s=CLAIM_S)
            finally:
                self._open.pop(name.hex(), None)

        async with trio.open_nursery() as nursery:
            for session in [*self._sessions] * count:
                nursery.start_soon(offer, session)
        return found - {self.me}

    def warnings(self) -> Iterator[str]:
        pairs = len(self.own_tags()) * len(self.agents) if self._sessions else 0
        if pairs > GROUPS_MAX:
            yield (
                f"this node has {pairs:,} pairs of a tag and an agent, but receives pool offers "
                f"for only {GROUPS_MAX}; senders find the others more slowly, in the member list"
            )

    def room_changed(self) -> None:
        if self._has_tags:
            self.regroup()

    def regroup(self) -> None:
        """Schedule an update of the NATS subscriptions that bring work offers to free agents."""
        for changed in self._sessions.values():
            changed.set()

    async def serve(self, session: BrokerSession) -> NoReturn:
        """Subscribe to work offers at a broker for each agent with capacity, until cancelled."""
        session.subscribe(f"akshi.claim.{self._name}.*.*", self._take_claim)
        groups: dict[tuple[str, str], Callable[[], None]] = {}  # the unsubscribe functions
        try:
            while True:
                self._sessions[session] = changed = trio.Event()
                tags = sorted(self.own_tags())
                self._has_tags = bool(tags)
                free = filter(self.is_free, self.agents) if tags else ()
                wanted = set(islice(product(tags, free), GROUPS_MAX))
                for group in groups.keys() - wanted:
                    groups.pop(group)()
                for tag, agent in wanted - groups.keys():
                    take = partial(self._take_offer, session, agent)
                    subject = offer_subject(tag, agent, "*")
                    groups[tag, agent] = session.subscribe(subject, take, queue=QUEUE_GROUP)
                await changed.wait()
                await trio.sleep(REGROUP_S)
        finally:
            del self._sessions[session]

    def _take_offer(self, session: BrokerSession, agent: str, offer: BrokerMessage) -> None:
        sender = offer.subject.rpartition(".")[2]
        now = trio.current_time()
        if len(offer.data) != OFFER_BYTES or key_of_name(sender) is None:
            return
        if not (self._budgets.take(sender, now) and self._budget.take(now)):
            return
        if self.is_free(agent):
            session.publish(f"akshi.claim.{sender}.{self._name}.{offer.data.hex()}", b"")
        else:
            self.regroup()

    def _take_claim(self, claim: BrokerMessage) -> None:
        """Handle a node's response to one of our work offers. Only the first response counts."""
        rest, _, name = claim.subject.rpartition(".")
        if name in self._open and (key := key_of_name(rest.rpartition(".")[2])):
            self._open.pop(name)(key)
