"""Give the features of a running node what they need, and collect what they add to it.

A feature whose `service.py` has a function `build` constructs its own service:

    def build(node: "NodeContext") -> NotifyService: ...

`build` passes to the service only what it needs, and adds it to the lists below. So the node knows
no such feature by name. Features reach each other through the protocols of `sandbox.ports`.
"""

from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
)
from dataclasses import dataclass, field

from akshi_mesh.api.shapes import NodeStatus
from akshi_mesh.audit_log import AuditLog
from akshi_mesh.config.model import Config
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.process.home import Home
from akshi_mesh.router import LinkObserver, MessageRouter
from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.links import Links
from akshi_mesh.trusted_nodes import TrustedNodes
from identity.envelope import Author
from identity.keys import Did, SigningKey
from sandbox.http.fetcher import Fetcher
from sandbox.ports import Ports, SecretsPort
from sandbox.rules.budget import Money, SpendPolicy
from sync.engine import SyncEngine
from sync.storage.database import Database
from sync.tasks.running import RunningTasks
from sync.tasks.store import TaskStore

Run = Callable[..., Awaitable[object]]
SpentToday = tuple[bool, Sequence[tuple[str, Money]]]
UseConfig = Callable[[Config], None]


@dataclass(frozen=True, slots=True)
class Waiting:
    """Something that waits for a person, or no longer does if `is_open` is false."""

    id: str  # for commands, such as apr-3f0c9a1e5b7d2468
    who: str  # who asks
    place: str  # the name of the node
    what: str
    is_open: bool


@dataclass(eq=False, repr=False)
class NodeContext:
    """The parts of a running node for its features. Each feature may add to the lists.

    Attributes:
        config: as at the start; `follow` tells about later ones.
        author: seals envelopes with the key of the node.
        agents: the names of the node's agents, always up to date.
        reached_at: returns the addresses at which other nodes may reach this one.
        passed_ms: a wall clock that also counts the time while the node is stopped.
        cleaned: removes secrets from a text.
        cleaned_for_others: the same for a text that goes to somebody other than the owner.
        status: returns the state of the node; not yet during `build`.
        find_agent: resolves ``bob/reader`` to ``did:key:…/reader``; not yet during `build`.
        may_share: returns True if a new peer may share a journal without `journal share`.
        waiting: returns what waits for a person now, then each change.
        wait_changed: returns at the next change of a task, by id, or a journal, by name.
        ports: what agents can reach; a feature sets the port that it implements.
        schedules: returns the schedule of each agent that has one; `str` gives its rule.
        model_routes: the names of the configured routes to models.
        spent_today: returns whether payments are stopped, and what each agent has spent.
        budget_of_client: returns the budget of a program with a token, such as `client.editor`.
        starts: called before the node serves anybody.
        runs: services that run as long as the node.
        listening: services that begin when the node listens for peers.
        observers: services that send messages to peers when links change.
        looks_around: True if something looks for the addresses of peers.
        gateways: services that need the API, which they get as their argument.
        agent_stopped: called with the name of an agent that was stopped.
        client_removed: called with the name of a program whose token was taken back.
        warnings: return lines for `akshi-node status`.
    """

    home: Home
    config: Config
    key: SigningKey
    author: Author
    agents: Collection[str]
    agent_keys: Mapping[str, SigningKey]
    database: Database
    reserve: DiskReserve
    audit: AuditLog
    mesh: SyncEngine
    trust: TrustedNodes
    router: MessageRouter
    links: Links
    addresses: AddressBook
    reached_at: Callable[[], tuple[Address, ...]]
    tasks: TaskStore
    running: RunningTasks
    passed_ms: Callable[[], int]
    secrets: SecretsPort
    cleaned: Callable[[str], str]
    cleaned_for_others: Callable[[str], str]
    status: Callable[[], NodeStatus]
    find_agent: Callable[[str], str | None]
    may_share: Callable[[str], bool]
    waiting: Callable[[], AsyncGenerator[Waiting]]
    wait_changed: Callable[[Iterable[bytes | str]], Awaitable[None]]
    http: Fetcher
    ports: Ports
    # Features set or extend the rest. Each default is right for a node without that feature.
    schedules: Callable[[], Mapping[str, object]] = dict
    model_routes: Sequence[str] = ()
    spent_today: Callable[[], SpentToday] = lambda: (False, ())
    budget_of_client: Callable[[str], SpendPolicy | None] = lambda _: None
    starts: list[Callable[[], None]] = field(default_factory=list)
    runs: list[Run] = field(default_factory=list)
    listening: list[Callable[[], Awaitable[object]]] = field(default_factory=list)
    observers: list[LinkObserver] = field(default_factory=list)
    looks_around: bool = False
    gateways: list[Run] = field(default_factory=list)
    agent_stopped: list[Callable[[str], None]] = field(default_factory=list)
    client_removed: list[Callable[[str], None]] = field(default_factory=list)
    warnings: list[Callable[[], Iterable[str]]] = field(default_factory=list)
    followers: list[UseConfig] = field(default_factory=list)
    late_followers: list[UseConfig] = field(default_factory=list)

    @property
    def did(self) -> Did:
        return self.key.did

    def follow(self, use: UseConfig, *, after_agents: bool = False) -> None:
        """Call `use` with each later configuration; `after_agents`: when its agents run."""
        (self.late_followers if after_agents else self.followers).append(use)
