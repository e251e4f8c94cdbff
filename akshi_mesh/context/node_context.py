"""Give the features of a running node what they need, and collect what they add to it.

Each feature constructs its own service, with a function in its `service.py`:

    def build(node: NodeContext) -> NotifyService: ...

`build` passes to the service only what it needs, and adds it to the lists of the context. Features
reach each other through the protocols in `providers` and `sandbox.ports`, and listen in `hooks.py`.
"""

import secrets
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from akshi_mesh.api.operation import Operation
from akshi_mesh.api.shapes import NodeStatus
from akshi_mesh.config.model import Config
from akshi_mesh.context.hold_state import HoldState
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.context.hooks import NodeHooks
from akshi_mesh.context.providers import Providers
from akshi_mesh.context.providers.agents import NoDocuments
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.http.fetcher import Fetcher
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.process.flusher import Flusher
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import now, now_with_sleep, resume_from, wall_ms
from akshi_mesh.router import LinkObserver, MessageRouter
from akshi_mesh.storage.audit_log import AuditLog
from akshi_mesh.storage.erasure import Erasure
from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.links import Links
from identity.envelope import Author
from identity.keys import SigningKey
from sandbox.agent_spec import AgentSpec
from sandbox.ports import Ports, SecretsPort
from sandbox.rules.secrets import Search
from sync.clock import SettledClock
from sync.engine import SyncEngine
from sync.hook import Hook
from sync.storage.database import Database
from sync.tasks.pools import tag_of
from sync.tasks.store import TaskStore

AGENT_GENERATION = 0  # the version of an agent's key; key rotation would increment it
NONCE_BYTES = 16

Run = Callable[..., Awaitable[object]]
UseConfig = Callable[[Config], None]


class NodeContext(Providers, ABC):
    """The interface between a running node and its features.

    It exposes shared services, such as the database, and the lists to which features add their
    callbacks and background tasks.
    """

    # `node_services.py` sets these in this order, before it builds the remaining features.
    read_config: Callable[[], Config]  # rereads the configuration file, and blocks
    cleaned: Callable[[str], str]  # redacts secrets
    cleaned_for_others: Callable[[str], str]  # redacts secrets for readers other than the owner
    all_secrets: Callable[[], Search]
    strong_secrets: Callable[[], Search]  # only the unguessable secrets
    audit: AuditLog
    secrets: SecretsPort
    trust: TrustedNodes
    mesh: SyncEngine
    links: Links
    http: Fetcher
    ports: Ports  # the services available to agents; each feature sets the port it implements

    def __init__(
        self, hooks: HomeHooks, home: Home, config: Config, database: Database, key: SigningKey
    ) -> None:
        self.home_hooks = hooks
        self.home = home
        self.config = config  # the active configuration; use `follow` to see changes
        self.database = database
        self.key = key
        self.did = key.did
        self.me = key.public_key
        self.network = config.mesh.network
        self.hold = HoldState(
            home.hold_path,
            has_secrets=lambda: self.vault.has_secrets(),
            access_of_models=lambda: self.inference.access_of_models(),
        )
        self.reserve = DiskReserve(home.reserve_path)
        self.flusher = Flusher(database)
        self.erasure = Erasure(database)
        self.router = MessageRouter(me=self.me)
        self.addresses = AddressBook()
        self.tasks = TaskStore(database)
        self.last_run_ms = self.tasks.clock_high_ms()  # the latest time that the last run stored
        resume_from(self.last_run_ms)
        # This clock includes time during which the node was stopped, so that a daily budget resets
        # on time.
        start_ms = max(wall_ms(), self.last_run_ms)
        self.passed_ms = SettledClock(now_with_sleep, start_ms=start_ms).ms
        self.started = now()
        self.nonce = partial(secrets.token_bytes, NONCE_BYTES)  # makes an envelope unique
        self.author = Author(key, network=self.network, nonce=self.nonce)  # seals envelopes

        # These three grow when an agent is added to a running node.
        self.agents: dict[str, AgentSpec] = {}
        self.agent_keys: dict[str, SigningKey] = {}
        self.authors = {self.me: self.author}  # the node and its agents, by public key
        for spec in config.agents:
            self.add_agent(spec)

        self.documents = NoDocuments()
        self.hooks = NodeHooks()
        self.end: Hook[[], None] = Hook()  # cancels every service; call the operation `stop` first
        # Features append to these lists. At startup, the node runs the first five in this order.
        self.starts: list[Callable[[], None]] = []  # called before the node accepts requests
        self.early_runs: list[Run] = []  # services that run before the engine starts any task
        self.runs: list[Run] = []  # other services that run as long as the node
        self.listening: list[Run] = []  # services that begin when the node listens for peers
        self.gateways: list[Run] = []  # services that get the API as their argument
        self.observers: list[LinkObserver] = []  # services that send messages when links change
        # Called with an agent's name when it is added or changed.
        self.agent_added: list[Callable[[str], None]] = []
        self.agent_stopped: list[Callable[[str], None]] = []  # called with the agent's name
        self.client_removed: list[Callable[[str], None]] = []  # called with the client's name
        # Called with the peer and the task id when a task's content is erased.
        self.task_erased: list[Callable[[bytes, bytes], Awaitable[None]]] = []
        self.conversation_erased: list[Callable[[str], None]] = []  # called with the agent's name
        self.warnings: list[Callable[[], Iterable[str]]] = []  # lines for `akshi-node status`
        # Each returns whether an untrusted key might present an invitation or a grant.
        self.expects: list[Callable[[bytes], bool]] = []
        # Called when a secret may have been stored, replaced, removed, revoked or restored. A
        # feature that keeps a value in a process or a connection must look it up again.
        self.secrets_changed: list[Callable[[], None]] = []
        self.followers: list[UseConfig] = []
        self.late_followers: list[UseConfig] = []

    def follow(self, use: UseConfig, *, after_agents: bool = False) -> None:
        """Register the callback `use` to receive the new configuration on every reload.

        It runs before the reloaded agents start, or afterwards if `after_agents` is true.
        """
        (self.late_followers if after_agents else self.followers).append(use)

    def use_config(self, config: Config) -> None:
        """Make `config` the active configuration, and pass it to the callbacks from `follow`.

        Callbacks registered with `after_agents` are not called here.
        """
        self.config = config
        for use in self.followers:
            use(config)

    def add_agent(self, spec: AgentSpec) -> None:
        """Register a new agent and derive its key, or replace an existing agent's spec."""
        if spec.name not in self.agent_keys:
            key = self.agent_keys[spec.name] = self.agent_key(spec.name)
            self.authors[key.public_key] = Author(key, network=self.network, nonce=self.nonce)
        self.agents[spec.name] = spec

    def agent_key(self, name: str) -> SigningKey:
        """Derive the signing key of the agent `name` from the node's key."""
        return self.key.derive_agent(name, AGENT_GENERATION)

    def name_of(self, public_key: bytes) -> str:
        """Return a node's display name: `self`, its local name, or its DID."""
        if tag := tag_of(public_key):  # a pool task that is not assigned yet
            return f"@{tag}"
        return "self" if public_key == self.me else self.trust.name_of(public_key)

    @abstractmethod
    def extended[ServiceT](self, kind: type[ServiceT]) -> ServiceT:
        """Return the service of an earlier feature, for the `build` of one that extends it."""

    # The services behind these methods are constructed last, so `build` must not call them.

    @abstractmethod
    async def call[**P, ResultT](
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Call an operation of any feature, as the owner."""

    @abstractmethod
    def status(self) -> NodeStatus:
        """Return the state of the node."""

    @abstractmethod
    def find_agent(self, name: str) -> str | None:
        """Replace the node name in an agent's address with its DID, or return None if unknown.

        For example, ``bob/reader`` becomes ``did:key:…/reader``.
        """

    @abstractmethod
    def reached_at(self) -> tuple[Address, ...]:
        """Return the addresses at which other nodes may reach this one."""
