"""Manage API clients and their tokens, and start the gateway once there is a client."""

import hashlib
import json
import secrets
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound, Unavailable
from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import Api
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.stopped_node import StoppedNode
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.client.config import ClientsConfig
from akshi_mesh.features.client.hooks import suspend_tokens
from akshi_mesh.features.client.operations import ClientInfo, NewClient
from akshi_mesh.features.client.push import PUSHES, RETIRED, PushStore
from akshi_mesh.process.containment import contained
from akshi_mesh.process.home import did_of
from akshi_mesh.process.machine_clock import settled_ms
from akshi_mesh.storage.audit_log import AuditLog
from akshi_mesh.storage.hold import UNREADABLE
from akshi_mesh.storage.lifetimes import Lifetimes
from identity.keys import Did, SignedFormat
from identity.trust import CapRight, DailySpend, Right, is_petname
from sandbox.audit import AuditEvent
from sandbox.pacing.ticks import wait_tick
from sandbox.rules.budget import Money, SpendPolicy
from sandbox.rules.names import CLIENT
from sandbox.rules.permissions import read_scope
from sync.journal.entry import check_name
from sync.journal.tables.writes import forget_keys_of
from sync.storage.database import Database

_CLIENTS = """
CREATE TABLE IF NOT EXISTS clients (
    name TEXT PRIMARY KEY,
    token_hash BLOB NOT NULL,
    allow TEXT NOT NULL,
    caps TEXT NOT NULL,
    spend TEXT,
    until_ms INTEGER,
    made_ms INTEGER NOT NULL,
    is_suspended INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID
"""
# The clients for which Markdown images are disabled.
_NO_IMAGES = """
CREATE TABLE IF NOT EXISTS clients_without_images (
    name TEXT PRIMARY KEY
) STRICT, WITHOUT ROWID
"""
# The clients that get large A2A parts inline. Tokens from releases up to 0.8 are not listed.
_NO_LINKS = """
CREATE TABLE IF NOT EXISTS clients_without_links (
    name TEXT PRIMARY KEY
) STRICT, WITHOUT ROWID
"""
TABLES = (_CLIENTS, _NO_IMAGES, _NO_LINKS, PUSHES, RETIRED)
PUSH_KEY: Final = b"akshi-mesh push 1"
CLIENTS_MAX: Final = 256
NAME_CHARACTERS_MAX: Final = 57  # agents see `client.NAME`, which is limited to 64
RIGHTS_MAX: Final = 64
TOKEN_PREFIX: Final = "akshi_"  # noqa: S105  # lets secret scanners find leaked tokens
TOKEN_BYTES: Final = 32
_JOURNAL_READS: Final = frozenset({"journal:read", "records:read", "files:read"})
# The API scopes that each kind of permission grants.
SCOPES: Final[Mapping[str, frozenset[str]]] = {
    "a2a": frozenset(
        {"task:read", "task:write", "client:read", "directory:read", "blob:read", "blob:write"}
    ),
    "inference": frozenset({"inference:read", "inference:write"}),
    "titles": frozenset({"inference:read", "inference:write"}),
    "journal": _JOURNAL_READS,
    "journal-write": _JOURNAL_READS | {"journal:write", "records:write", "files:write"},
    "approvals:read": frozenset({"approvals:read"}),
    "approvals:answer": frozenset({"approvals:read", "approvals:write"}),
    "metrics:read": frozenset({"metrics:read"}),
}
log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class _Client:
    """One row of the `clients` table."""

    name: str
    token_hash: bytes
    allow: str
    caps: str
    spend: str | None
    until_ms: int | None
    made_ms: int
    is_suspended: int = 0  # from a restore until the owner confirms the token

    @property
    def rights(self) -> tuple[str, ...]:
        return tuple(json.loads(self.allow))

    def has_ended(self, now_ms: int) -> bool:
        return self.until_ms is not None and self.until_ms <= now_ms


class ClientService:
    """This node's API clients and their tokens.

    Args:
        trust: resolves node names, and provides the clock for token expiry.
        audit: the audit log, in which each change is recorded before it is made.
        me: this node's DID.
        agents: the names of this node's agents.
        push_key: encrypts the clients' webhooks.
        release: cancels a client's tasks and transfers them to the owner.
        settled_ms: returns the wall-clock time, but reflects a sudden clock change only after a
            delay.
        serve: runs the server for API clients until cancelled, and reports its URL to
            `nursery.start`. It is only called if there are clients, to avoid importing the
            gateways.
    """

    def __init__(
        self,
        database: Database,
        trust: TrustedNodes,
        audit: AuditLog,
        config: ClientsConfig,
        *,
        me: str,
        agents: Collection[str],
        push_key: bytes,
        release: Callable[[str], None],
        settled_ms: Callable[[], int],
        lifetimes: Lifetimes | None = None,
        serve: Callable[..., Awaitable[Any]],
        has_task: Callable[[str], bool] = lambda _: True,
        count_open: Callable[[str], int] = lambda _client: 0,
    ) -> None:
        database.create(TABLES)
        self.pushes = PushStore(database, push_key, has_task)
        self.on_confirmed: Callable[[], None] = lambda: None
        self._database = database
        self._trust = trust
        self._audit = audit
        self._config = config
        self._me = me
        self._agents = agents
        self._release = release
        self._count_open = count_open
        self._serve = serve
        self._settled_ms = settled_ms
        self._lifetimes = lifetimes or Lifetimes(settled_ms)
        self._requests: dict[trio.CancelScope, str] = {}  # in-flight requests and their clients
        self._ended: set[bytes] = set()  # expired tokens whose tasks have been cancelled
        self._wanted = trio.Event()
        self._served = trio.Event()
        self._url = ""
        self._error = ""
        self._clients = {
            row[0]: _Client(*row) for row in database.rows("SELECT * FROM clients ORDER BY name")
        }
        self._without_images = {
            name for (name,) in database.rows("SELECT name FROM clients_without_images")
        }
        self._without_links = {
            name for (name,) in database.rows("SELECT name FROM clients_without_links")
        }
        self._callers: dict[bytes, tuple[_Client, Caller]] = {}
        self._reindex()

    async def run(
        self, api: Api, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Wait until at least one API client is registered, then serve `api` until cancelled."""
        self._move_dates(self._trust.now_ms())
        task_status.started()
        await self._wanted.wait()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._expire_tokens)
                self._url = await nursery.start(self._serve, self._config, api, self)
                self._served.set()
        except* Unavailable as failures:  # the rest of the node should keep running
            self._error = str(failures.exceptions[0])
            log.error("clients.failed", why=self._error, hint="change `port` in [clients]")
            self._served.set()
        await trio.sleep_forever()
        raise AssertionError("unreachable: the service runs until it is cancelled")

    async def _expire_tokens(self) -> NoReturn:
        """Periodically cancel the requests and tasks of clients whose tokens have expired."""
        while True:
            await wait_tick()
            now_ms = self._trust.now_ms()
            self._move_dates(now_ms)
            for client in self._clients.values():
                if client.has_ended(now_ms) and client.token_hash not in self._ended:
                    self._cancel_requests(client.name)
                    # Cancelling is irreversible, so wait until the clock has settled (ADR 0014).
                    if client.has_ended(self._settled_ms()):
                        with contained("client.not_ended", client=client.name):
                            self._cancel_tasks(client.name)
                            self._ended.add(client.token_hash)

    def _move_dates(self, now_ms: int) -> None:
        """Move the dates of tokens after the clock went back, or returned from there."""
        clients = self._clients.values()
        dated = [(client, client.made_ms, client.until_ms) for client in clients if client.until_ms]
        with contained("client.not_ended", client="*"):
            for client, made_ms, until_ms in self._lifetimes.moved(dated, now_ms):
                with self._database.transaction():
                    self._database.execute(
                        "UPDATE clients SET made_ms = ?, until_ms = ? WHERE name = ?",
                        (made_ms, until_ms, client.name),
                    )
                self._clients[client.name] = replace(client, made_ms=made_ms, until_ms=until_ms)
                self._ended.discard(client.token_hash)
                self._reindex()

    def release_removed(self, senders: Iterable[str]) -> None:
        """Cancel the tasks of API clients that were removed while the node was stopped.

        `senders` holds the names of the clients that have sent tasks.
        """
        for name in set(senders) - self._clients.keys():
            with contained("client.not_ended", client=name):
                self._cancel_tasks(name)

    def _cancel_requests(self, name: str) -> None:
        for scope, client in self._requests.items():
            if client == name:
                scope.cancel()

    def _cancel_tasks(self, name: str) -> None:
        self.pushes.forget(name)
        self._release(name)

    # --- for the protocols ------------------------------------------------------------------------

    def caller(self, token: str) -> Caller | None:
        """Return the client with this token, or None if it is invalid, expired or suspended."""
        found = self._callers.get(_hash(token))
        if found is None:
            return None
        client, caller = found
        return None if client.has_ended(self._trust.now_ms()) else caller

    @contextmanager
    def serving(self, client: str, request: trio.CancelScope) -> Iterator[None]:
        """Wrap the handling of a request from `client`, which runs in the cancel scope `request`.

        The request is cancelled if the client's token is revoked, is replaced or expires.
        """
        self._requests[request] = client
        token_hash = self._token_hash(client)
        try:
            yield
        finally:
            del self._requests[request]
            # The request may have submitted a task that only committed after the revocation.
            if token_hash is None or token_hash != self._token_hash(client):
                self._cancel_tasks(client)

    def _token_hash(self, name: str) -> bytes | None:
        client = self._clients.get(name)
        return None if client is None else client.token_hash

    def _valid(self) -> Iterator[Caller]:
        now_ms = self._trust.now_ms()
        return (caller for client, caller in self._callers.values() if not client.has_ended(now_ms))

    def named(self, client: str) -> Caller | None:
        """Return the API client with this name, or None if it has no valid token."""
        return next((caller for caller in self._valid() if caller.name == client), None)

    def budget(self, agent: str) -> SpendPolicy | None:
        """Return the budget of the API client with the pseudo-agent name `client.NAME`, or None."""
        client = self._clients.get(agent.removeprefix(CLIENT)) if agent.startswith(CLIENT) else None
        if client is None or client.spend is None:
            return None
        spend = DailySpend.parse(client.spend)
        return SpendPolicy(Money(spend.micro, spend.currency))

    def writable_journals(self) -> set[str]:
        return {journal for caller in self._valid() for journal in caller.writable_journals}

    def token_of(self, hop: str) -> bytes:
        """Return the token hash of the API client `hop`, or b"" if there is no such client.

        `hop` is an entry in a task's chain of senders, of the form `DID/client.NAME`.
        """
        return self._token_hash(hop.removeprefix(f"{self._me}/{CLIENT}")) or b""

    def is_exposed(self, target: str) -> bool:
        """Return whether any client may send tasks to `target`, such as ``did:key:…/agent``."""
        return any(caller.may_send_to(target) for caller in self._valid())

    def agents(self, caller: Caller) -> list[str]:
        """Return the addresses of the agents that `caller` may send tasks to.

        Remote agents are only listed if a permission names them exactly, without a wildcard.
        """
        here = [f"self/{name}" for name in self._agents if caller.may_send_to(f"{self._me}/{name}")]
        rights = sorted(right.scope or "" for right in caller.agents or ())
        remote = [
            target
            for target in rights
            if "*" not in target and not target.startswith(f"{self._me}/")
        ]
        return here + [self._named(target) for target in remote]

    # --- for the operator -------------------------------------------------------------------------

    async def add(
        self,
        name: str,
        *,
        allow: Sequence[str],
        caps: Sequence[str],
        spend: str | None,
        until_ms: int | None,
        images: bool = False,
        links: bool | None = None,
    ) -> NewClient:
        """Add an API client, and return it with its new token.

        If the client already exists, its token and permissions are replaced and its tasks are
        cancelled.

        Raises:
            BadRequest: the name or a permission is malformed, or `until_ms` is in the past.
            Denied: there are too many clients, or client access is disabled.
        """
        self._check_can_add(name, until_ms)
        rights = self._rights(allow)
        scope = read_scope(caps, spend, self._trust.store, is_for_task=True)
        for node in (cap.scope or "" for cap in scope.caps if cap.names_peer):
            if self._is_ours(node):
                why = (
                    f"peer:{node} is this node or one of your devices, where it would allow nothing"
                )
                raise BadRequest(why, hint="name each capability with --cap")
        token = TOKEN_PREFIX + secrets.token_urlsafe(TOKEN_BYTES)
        client = _Client(
            name,
            _hash(token),
            json.dumps(rights),
            json.dumps(sorted(map(str, scope.caps))),
            str(scope.spend) if scope.spend else None,
            until_ms,
            self._trust.now_ms(),
        )
        if links is None:
            links = name in self._clients and name not in self._without_links
        self._note("client-added", name, rights)
        # Do this first, so that a crash cannot hand the old tasks to the new token.
        if name in self._clients:
            self._cancel_tasks(name)
        with self._database.transaction(fsync=True):
            self._database.execute(
                "INSERT OR REPLACE INTO clients VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
                tuple(getattr(client, field) for field in _Client.__slots__),
            )
            self._store_images(name, gets_them=images)
            self._store_links(name, gets_them=links)
            self.pushes.forget(name)  # the old token's holder registered these webhooks
        self._clients[name] = client
        if images:
            self._without_images.discard(name)
        else:
            self._without_images.add(name)
        if links:
            self._without_links.discard(name)
        else:
            self._without_links.add(name)
        self._cancel_requests(name)
        self._reindex()
        await self._served.wait()
        if self._error:
            raise Unavailable(self._error, hint="change `port` in [clients]")
        remote = {right[4:].partition("/")[0] for right in rights if right.startswith("a2a:did:")}
        peers = (self._named(f"a2a:{node}/*")[4:-2] for node in remote if not self._is_ours(node))
        return NewClient(self._info(client), token, f"{self._url}/mcp", tuple(sorted(peers)))

    def _is_ours(self, did: str) -> bool:
        return did == self._me or self._trust.is_own_device(Did.parse(did).public_key)

    def _check_can_add(self, name: str, until_ms: int | None) -> None:
        if not is_petname(name) or len(name) > NAME_CHARACTERS_MAX:
            why = f"expected up to {NAME_CHARACTERS_MAX} letters, digits and ._-"
            raise BadRequest(f"name {name[:80]!r}: {why}")
        if not self._config.enabled:
            raise Denied(
                "client access is disabled",
                hint="remove `enabled = false` from [clients] in runtime.toml",
            )
        if name not in self._clients and len(self._clients) >= CLIENTS_MAX:
            raise Denied(
                f"the limit of {CLIENTS_MAX} clients has been reached",
                hint="akshi-node client list",
            )
        if until_ms is not None and until_ms <= self._trust.now_ms():
            raise BadRequest(
                "the token's expiry time is in the past",
                hint="pass a future time, such as --until 7d",
            )

    def _store_images(self, name: str, *, gets_them: bool) -> None:
        self._database.execute("DELETE FROM clients_without_images WHERE name = ?", (name,))
        if not gets_them:
            self._database.execute("INSERT INTO clients_without_images VALUES (?)", (name,))

    def _store_links(self, name: str, *, gets_them: bool) -> None:
        self._database.execute("DELETE FROM clients_without_links WHERE name = ?", (name,))
        if not gets_them:
            self._database.execute("INSERT INTO clients_without_links VALUES (?)", (name,))

    def listed(self) -> list[ClientInfo]:
        return [self._info(self._clients[name]) for name in sorted(self._clients)]

    def confirm(self, name: str) -> str:
        """End the suspension of a restored token, and return a message. Raises NotFound."""
        client = self._find(name)
        if client.is_suspended:
            self._note("client-confirmed", name, client.rights)
            with self._database.transaction(fsync=True):
                self._database.execute(
                    "UPDATE clients SET is_suspended = 0 WHERE name = ?", (name,)
                )
            self._clients[name] = replace(client, is_suspended=0)
            self._reindex()
            self.on_confirmed()
        return f"confirmed: the token of {name} is not suspended"

    def _find(self, name: str) -> _Client:
        if name not in self._clients:
            raise NotFound(f"no client {name[:80]!r}", hint="akshi-node client list")
        return self._clients[name]

    def remove(self, name: str) -> str:
        """Remove a client, cancel its tasks, and return a confirmation message.

        Raises:
            NotFound: there is no such client.
        """
        self._find(name)
        del self._clients[name]  # first, so that it takes effect even if the write fails
        self._reindex()
        self._cancel_requests(name)
        self._note("client-removed", name, ())
        with self._database.transaction(fsync=True):
            self._database.execute("DELETE FROM clients WHERE name = ?", (name,))
            self._store_images(name, gets_them=True)
            self._store_links(name, gets_them=True)
            forget_keys_of(self._database, name)
        self._cancel_tasks(name)
        return f"removed: the token of {name} no longer works"

    def _rights(self, allow: Sequence[str]) -> list[str]:
        """Validate a client's permissions and return them in their stored form."""
        if not 0 < len(allow) <= RIGHTS_MAX:
            raise BadRequest(
                f"expected 1 to {RIGHTS_MAX} permissions for an API client",
                hint="--allow a2a:AGENT",
            )
        rights = sorted({self._right(text) for text in allow})
        if sum(right.startswith("titles:") for right in rights) > 1:
            raise BadRequest(
                "only one model can write titles for a client's conversations",
                hint="--allow titles:MODEL",
            )
        return rights

    def _right(self, text: str) -> str:
        """Validate one permission and return it in its stored form.

        Raises:
            BadRequest, Malformed: the permission is malformed.
            NotFound: it refers to a node name that is not in the trust list.
        """
        act, _, target = text.partition(":")
        if text in SCOPES and target:
            return text
        if act not in SCOPES or not target:
            kinds = ", ".join(kind if ":" in kind else f"{kind}:NAME" for kind in SCOPES)
            raise BadRequest(f"permission {text[:80]!r}: expected one of {kinds}")
        if act == "inference":
            return str(CapRight.parse(text))
        if act == "titles":
            if "*" in target:
                raise BadRequest(
                    f"permission {text[:80]!r}: specify one model, without wildcards",
                    hint="akshi-node models list",
                )
            return f"titles:{CapRight.parse(f'inference:{target}').scope}"
        if act == "journal-write":
            if "*" in target:
                why = f"permission {text[:80]!r}: specify one journal, without wildcards"
                raise BadRequest(why, hint="akshi-node journal list")
            return f"{act}:{check_name(target)}"
        if act != "a2a":
            return str(Right.parse(text))
        if target.startswith("@") and "/" not in target:
            why = f"permission {text[:80]!r}: add an agent name after the pool"
            raise BadRequest(why, hint="--allow a2a:@TAG/AGENT")
        node_and_agent = target if "/" in target else f"self/{target}"
        node = node_and_agent.partition("/")[0]
        if node != "self" and is_petname(node):
            self._trust.find(node)
        (cap,) = read_scope([f"a2a:{node_and_agent}"], None, self._trust.store).caps
        return str(cap)

    def _reindex(self) -> None:
        """Rebuild the index of clients by token hash, and start the server if a client exists."""
        self._callers = {
            client.token_hash: (client, self._caller(client))
            for client in self._clients.values()
            if not client.is_suspended
        }
        if self._clients and self._config.enabled:
            self._wanted.set()

    def _caller(self, client: _Client) -> Caller:
        agents = [CapRight.parse(right) for right in client.rights if right.startswith("a2a:")]
        opened = (SCOPES.get(right) or SCOPES[right.partition(":")[0]] for right in client.rights)
        scope = read_scope(
            json.loads(client.caps), client.spend, self._trust.store, is_for_task=True
        )
        named = [(right.partition(":")[0], right.partition(":")[2]) for right in client.rights]
        models = [name for kind, name in named if kind in {"inference", "titles"}]
        return Caller(
            client.name,
            frozenset().union(*opened),
            agents=frozenset(agent.resolve_self(self._me) for agent in agents),
            work=scope,
            journals=tuple(name for kind, name in named if kind in {"journal", "journal-write"}),
            writable_journals=frozenset(name for kind, name in named if kind == "journal-write"),
            models=frozenset(CapRight.parse(f"inference:{name}") for name in models),
            titles=dict(named).get("titles"),
            gets_images=client.name not in self._without_images,
            gets_links=client.name not in self._without_links,
        )

    def _info(self, client: _Client) -> ClientInfo:
        urls = tuple(
            f"{self._url}/a2a/{self._named(right).removeprefix('a2a:')}"
            for right in client.rights
            if self._url and right.startswith("a2a:") and "*" not in right
        )
        return ClientInfo(
            client.name,
            tuple(self._named(right) for right in client.rights),
            tuple(json.loads(client.caps)),
            client.spend,
            client.until_ms,
            client.made_ms,
            urls,
            links=client.name not in self._without_links,
            base_urls=tuple(f"{url}/" for url in urls),
            is_suspended=bool(client.is_suspended),
            open_tasks=self._count_open(client.name),
        )

    def _named(self, right: str) -> str:
        """Replace the DID in the permission `right` with that node's local name, if it has one."""
        for trusted in self._trust.store:
            if trusted.petname and str(trusted.did) in right:
                return right.replace(str(trusted.did), trusted.petname)
        return right

    def _note(self, code: str, name: str, rights: Sequence[str]) -> None:
        facts = [("rights", " ".join(rights))] if rights else []
        self._audit.note(AuditEvent.TRUST, subject=name, code=code, facts=facts)


def build(
    node: NodeContext, load_gateway: Callable[[], Callable[..., Awaitable[None]]]
) -> ClientService:
    """Build the service. `load_gateway` imports the server, which is a layer above."""

    async def serve(
        config: ClientsConfig,
        api: Api,
        clients: ClientService,
        *,
        task_status: trio.TaskStatus[str],
    ) -> None:
        serve_clients = await trio.to_thread.run_sync(load_gateway)
        await serve_clients(
            config,
            api,
            clients,
            find=node.find_agent,
            key_id=str(node.did),
            sign=partial(node.key.sign_as, SignedFormat.JWS),
            cleaned=node.cleaned_for_others,
            task_status=task_status,
        )

    def release(client: str) -> None:
        for notify in node.client_removed:
            notify(client)

    if node.hold.current is UNREADABLE:  # the marker may have had tokens on hold
        suspend_tokens(node.database)
    service = ClientService(
        node.database,
        node.trust,
        node.audit,
        node.config.section(ClientsConfig),
        me=str(node.did),
        agents=node.agents,
        push_key=hashlib.blake2b(PUSH_KEY, key=node.key.seed, digest_size=32).digest(),
        release=release,
        settled_ms=settled_ms,
        lifetimes=Lifetimes(
            node.passed_ms, node.database, kind="token", stored_ms=node.last_run_ms
        ),
        serve=serve,
        has_task=lambda id: node.tasks.sent.get(bytes.fromhex(id)) is not None,
        count_open=node.tasks.sent.count_open_of_client,
    )
    node.clients = service
    node.starts.append(lambda: service.release_removed(node.tasks.sent.clients()))
    node.gateways.append(service.run)
    return service


def build_offline(node: StoppedNode) -> ClientService:
    """Create the API client service for a stopped node. It cannot add clients."""
    return ClientService(
        node.database,
        node.trust,
        node.audit,
        ClientsConfig(enabled=False),
        me=str(did_of(node.home)),
        agents=(),
        push_key=bytes(32),  # unused: webhooks are only deleted here
        release=lambda _client: None,  # tasks are cancelled at the next start
        settled_ms=settled_ms,
        serve=trio.sleep_forever,
    )


def _hash(token: str) -> bytes:
    """Return the hash of a token. Tokens are random, so a slow hash would add nothing."""
    return hashlib.sha256(token.encode("utf-8", "replace")).digest()
