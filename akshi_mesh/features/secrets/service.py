"""Set, rotate, remove, revoke, restore and list secrets for the node's owner.

A change to the vault is audited before it is made, and again if it fails. None needs a restart.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import TYPE_CHECKING

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.api.operation import OwnerCall
from akshi_mesh.api.readiness import Lack
from akshi_mesh.features.secrets.known import (
    TABLES,
    Broker,
    Held,
    KnownSecrets,
    Revocation,
    SecretRevocations,
    is_weak,
    judge,
    open_secrets,
    passed_variables,
)
from akshi_mesh.features.secrets.late_keyring import unlock_later
from akshi_mesh.features.secrets.operations import SecretInfo, SecretState
from akshi_mesh.features.secrets.vault import LIST, KeyKind
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.hold import AccessKind
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.errors import AuditUnavailable
from sandbox.pacing.signal import Signal
from sandbox.ports import AuditPort
from sandbox.rules.secrets import (
    FORMAT_DEFAULT,
    HEADER_DEFAULT,
    SecretBinding,
    SecretSource,
    check_value,
)
from sync.errors import StoreFull
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.context.stopped_node import StoppedNode

__all__ = ["TABLES", "SecretsService"]

ANY = "*"


@dataclass(eq=False, repr=False)
class SecretsService:
    """Lets the node's owner set, rotate, remove, revoke and list secrets."""

    broker: Broker
    _: KW_ONLY
    sources: tuple[SecretSource, ...]
    audit: AuditPort
    database: Database
    now_ms: Callable[[], int]
    reserve: DiskReserve | None = None
    owner_call: OwnerCall | None = None
    is_on_hold: Callable[[], bool] = lambda: False

    def __post_init__(self) -> None:
        self._is_on_a_loop = False  # true on a running node, whose event loop must not block

    def start(self) -> None:
        """Record that the event loop has started, so that `prepare` runs its work in a thread."""
        self._is_on_a_loop = True

    def warnings(self) -> list[str]:
        """Return the reasons why secrets cannot be used, for the owner."""
        return sorted({held.why for held in self.broker.held if held.value is None})

    async def prepare(
        self,
        name: str,
        value: str,
        *,
        key: str | None = None,
        bindings: Sequence[SecretBinding] = (),
    ) -> None:
        """Do the slow work for `set` or `rotate` in advance, without blocking a running node.

        This rates how guessable `value` is, and creates the vault's key if there is none. It raises
        MalformedInput, BadRequest or SecretStoreLocked, as `set` does. `bindings` defaults to those
        that the secret has.
        """
        kind = _kind(key)
        declared = [held.binding for held in self.broker.held if held.binding.name == name]
        check_value(name, value, bindings or declared)
        if self._is_on_a_loop:  # a hung keyring must not block shutdown
            await trio.to_thread.run_sync(self._prepare, value, kind, abandon_on_cancel=True)
        else:  # this may prompt, so stay on the main thread where Ctrl-C works
            self._prepare(value, kind)

    def _prepare(self, value: str, kind: KeyKind | None) -> None:
        judge(value)
        self.broker.known.vault.make_key(kind)

    async def label_agents(self, bindings: Sequence[SecretBinding], agent: str | None) -> list[str]:
        """Turn on the labels that a secret with these bindings calls for. Return those agents."""
        from akshi_mesh.features.agents import operations as agents

        if self.owner_call is None or not bindings:
            return []
        hosts = [binding.endpoint.host for binding in bindings]
        return await self.owner_call(agents.label_for_secret, hosts, agent=agent)

    def set(
        self,
        name: str,
        value: str,
        *,
        endpoints: Sequence[str],
        methods: Sequence[str],
        header: str | None,
        format: str | None,
        agent: str | None,
        key: str | None,
    ) -> list[SecretInfo]:
        """Store `value` as `name`, bound to exactly these endpoints.

        Without endpoints, use those from the configuration, or else the secret's previous ones.
        `key` selects where a new vault's key is stored.

        Raises:
            MalformedInput, BadRequest, Denied: the value or a binding is invalid.
            SecretStoreLocked, Unavailable, KeyFileError, AuditUnavailable: nothing has changed.
        """
        if endpoints:
            bindings = tuple(
                SecretBinding.parse(
                    name,
                    endpoint,
                    methods=methods,
                    agent=agent,
                    header=HEADER_DEFAULT if header is None else header,
                    format=FORMAT_DEFAULT if format is None else format,
                )
                for endpoint in dict.fromkeys(endpoints)
            )
        elif methods or header or format or agent:
            raise BadRequest("--method, --header, --format and --agent need an --endpoint")
        else:
            bindings = self._known(name)
        kind = _kind(key)
        check_value(name, value, bindings)
        self._refuse_conflicts(bindings)
        with self._recorded(name, "set", places=bindings):
            self.broker.known.vault.put(
                name, bindings, value, now_ms=self.broker.known.now_ms(), kind=kind
            )
        self.broker.known.refresh()
        return self.listed(name)

    async def keep(
        self,
        name: str,
        value: str,
        *,
        endpoint: str,
        agent: str,
        header: str | None = None,
        format: str | None = None,
    ) -> None:
        """Store a secret that another feature obtained. Raises the same errors as `set`."""
        await self.prepare(name, value)
        self.set(
            name,
            value,
            endpoints=[endpoint],
            methods=(),
            header=header,
            format=format,
            agent=agent,
            key=None,
        )

    def rotate(self, name: str, value: str) -> list[SecretInfo]:
        """Replace a secret's value. The old value is still redacted for 24 hours.

        Raises NotFound, or the same errors as `set`.
        """
        bindings = self.broker.known.vault.entry(name).bindings
        check_value(name, value, bindings)
        with self._recorded(name, "rotated"):
            self.broker.known.vault.put(name, bindings, value, now_ms=self.broker.known.now_ms())
        self.broker.known.refresh()
        return self.listed(name)

    def remove(self, name: str) -> None:
        """Delete a secret. Its revocations remain, in case it is set again.

        Raises: NotFound, SecretStoreLocked, Unavailable, KeyFileError, AuditUnavailable.
        """
        entry = self.broker.known.vault.entry(name)
        with self._recorded(name, "removed"):
            self.broker.known.vault.drop(name)
        self.broker.known.removed(entry)

    def revoke(self, name: str, *, agent: str | None, endpoint: str | None) -> list[SecretInfo]:
        """Forbid `agent` (or all agents) to use `name` at `endpoint` (or anywhere).

        Raises:
            NotFound, BadRequest: there is no such secret or binding.
            AuditUnavailable: the revocation was not saved, but applies until the node stops.
        """
        row = Revocation(name, agent or "", self._place(name, endpoint))
        try:
            self._revoke(row)
        except StoreFull, AuditUnavailable:
            if self.reserve is None:
                raise
            # A revocation must be saved even on a full disk, so borrow the reserved space.
            with self.reserve.lent():
                self._revoke(row)
        finally:  # it applies even if it was not saved
            self.broker.known.announce_change()
        return self.listed(name)

    def _revoke(self, row: Revocation) -> None:
        with self.database.transaction(fsync=True):
            self.broker.grants.revoke(row, now_ms=self.now_ms())
            self._record(row.name, "revoked", agent=row.agent, detail=row.place)

    def restore(self, name: str, *, agent: str | None, endpoint: str | None) -> list[SecretInfo]:
        """Undo the revocations of the secret `name` that match `agent` and `endpoint`.

        None matches any agent or endpoint. Raises NotFound, BadRequest or AuditUnavailable.
        """
        place = self._place(name, endpoint)
        rows = [
            row
            for row in self.broker.grants.of(name)
            if agent in {None, row.agent} and place in {"", row.place}
        ]
        if not rows:
            raise BadRequest(
                f"nothing to restore for secret {name!r}: no matching revocation was found",
                hint=LIST,
            )
        try:
            with self.database.transaction(fsync=True):
                for row in rows:
                    self.broker.grants.restore(row)
                    self._record(name, "restored", agent=row.agent, detail=row.place)
        finally:
            self.broker.grants.reload()
            self.broker.known.announce_change()
        return self.listed(name)

    def listed(self, name: str | None = None) -> list[SecretInfo]:
        """List where each secret, or only `name`, may be sent, sorted by name and endpoint."""
        held = [h for h in self.broker.held if name in {None, h.binding.name}]
        held.sort(key=lambda h: (h.binding.name, h.binding.place, h.binding.agent or ""))
        return [self._info(each) for each in held]

    def has_secrets(self) -> bool:
        return bool(self.broker.known.held)

    def missing(self, user: str, hosts: Collection[str] = ()) -> Iterator[Lack]:
        """Yield a problem for each unset or revoked secret that the agent `user` depends on.

        These are the secrets bound to that agent, or to all agents at one of `hosts`.
        """
        for held in self.broker.held:
            binding = held.binding
            name = held.binding.name
            if binding.agent == user or (binding.agent is None and binding.endpoint.host in hosts):
                if held.value is None:
                    why = f"secret {name}: {held.why}"
                    hint = f"akshi-node secrets set {name}" if held.source == "none" else LIST
                    yield Lack(state="no-secret", why=why, hint=hint)
                elif self.broker.grants.revoked(name, user, binding.place):
                    why = f"secret {name} is revoked"
                    hint = f"akshi-node secrets restore {name}"
                    yield Lack(state="no-secret", why=why, hint=hint)

    def _known(self, name: str) -> tuple[SecretBinding, ...]:
        """Return the endpoint bindings to use when the secret `name` is set without `--endpoint`.

        They come from the configuration, or else from the vault. Raises BadRequest if there are
        none.
        """
        written = tuple(
            source.binding
            for source in self.sources
            if source.binding.name == name and source.variable is None
        )
        if written:
            return written
        if name in self.broker.known.vault.entries:
            return self.broker.known.vault.entry(name).bindings
        raise BadRequest(
            f"secret {name!r} needs an endpoint",
            hint=f"akshi-node secrets set {name} --endpoint https://HOST/PATH",
        )

    def _refuse_conflicts(self, bindings: tuple[SecretBinding, ...]) -> None:
        for binding in bindings:
            for held in self.broker.held:
                other = held.binding
                if other.name != binding.name and _clash(binding, other):
                    raise Denied(
                        f"cannot store {binding.name!r}: secret {other.name!r} is already sent to "
                        f"{binding.place} in the same header",
                        hint=f"akshi-node secrets remove {other.name}",
                    )

    def _place(self, name: str, endpoint: str | None) -> str:
        """Return `endpoint` in normalized form, or "" if it is None.

        Raises NotFound if there is no secret `name`, or BadRequest if the secret is not bound to
        `endpoint`.
        """
        places = {h.binding.place for h in self.broker.held if h.binding.name == name}
        if not places:
            raise NotFound(f"no secret {name[:64]!r}", hint=LIST)
        if endpoint is None:
            return ""
        place = SecretBinding.parse(name, endpoint).place
        if place not in places:
            raise BadRequest(f"secret {name!r} is not bound to {place}", hint=LIST)
        return place

    def _info(self, held: Held) -> SecretInfo:
        binding = held.binding
        grants = self.broker.grants
        who = [
            row.agent or ANY
            for row in grants.of(binding.name)
            if row.place in {"", binding.place}
            and binding.agent in {None, row.agent or binding.agent}
        ]
        uses = [
            use
            for (name, _, place), use in self.broker.uses.items()
            if (name, place) == (binding.name, binding.place)
        ]
        is_boxed = held.source == "box"
        kind = self.broker.known.vault.kind
        entry = self.broker.known.vault.entries.get(binding.name) if is_boxed else None
        return SecretInfo(
            name=binding.name,
            endpoint=binding.place,
            methods=tuple(binding.endpoint.methods),
            header=binding.header,
            format=binding.format,
            agent=binding.agent,
            source=held.source,
            key=kind.value if is_boxed and kind else None,
            state=self._state(held, who),
            why=held.why,
            is_weak=held.value is not None and is_weak(held.value, [binding.format]),
            revoked=tuple(sorted(set(who))),
            set_ms=entry.set_ms if entry else None,
            uses=sum(use.count for use in uses),
            last_used_ms=max((use.last_ms for use in uses), default=None),
        )

    def _state(self, held: Held, revoked: Sequence[str]) -> SecretState:
        if held.value is None:
            return "locked" if held.source == "box" else "no value"
        for_all = ANY in revoked or (held.binding.agent is not None and bool(revoked))
        if for_all:
            return "revoked"
        return "on hold" if self.is_on_hold() else "ready"

    @contextmanager
    def _recorded(
        self, name: str, code: str, places: tuple[SecretBinding, ...] = ()
    ) -> Iterator[None]:
        """Audit a change before the block runs, and audit the failure if the block raises."""
        self._record(name, code, detail=" ".join(binding.place for binding in places))
        try:
            yield
        except BaseException:
            self._record(name, "failed", detail=code)
            raise

    def _record(self, name: str, code: str, *, agent: str = "", detail: str = "") -> None:
        self.audit.record(
            AuditRecord.of_change(
                at_ms=self.now_ms(),
                event=AuditEvent.SECRET,
                agent=agent,
                code=code,
                detail=detail,
                facts=(("subject", name),),
            )
        )


def _clash(binding: SecretBinding, other: SecretBinding) -> bool:
    """Return True if two secret bindings share an endpoint, agent, header and HTTP method."""
    return (
        binding.place == other.place
        and binding.agent == other.agent
        and binding.header.lower() == other.header.lower()
        and bool({*binding.endpoint.methods} & {*other.endpoint.methods})
    )


def _kind(key: str | None) -> KeyKind | None:
    if key is None:
        return None
    if key not in list(KeyKind):
        raise BadRequest(f"--key expects {', '.join(KeyKind)}")
    return KeyKind(key)


def build(node: NodeContext, known: KnownSecrets) -> SecretsService:
    def use(config: Config) -> None:
        known.change(config.secrets, passed_variables(config))
        service.sources = config.secrets
        reloaded.notify()

    reloaded = Signal()
    service = _service(node, known)
    node.vault = service
    known.listeners = node.secrets_changed
    node.hooks.needs.append(
        lambda agent: (
            service.missing(agent.name, {rule.host for rule in agent.endpoints})
            if agent.needs("secret")
            else ()
        )
    )
    node.starts.append(service.start)
    node.runs.append(service.broker.run)
    node.runs.append(partial(unlock_later, known, reloaded))
    node.warnings.append(service.warnings)
    node.follow(use)
    return service


def build_offline(node: StoppedNode) -> SecretsService:
    """Create the secrets service for a stopped node. This may prompt for a passphrase."""
    known = open_secrets(node.home, node.config)
    node.cleaned.fill(known.cleaned)
    return _service(node, known)


def _service(node: NodeContext | StoppedNode, known: KnownSecrets) -> SecretsService:
    return SecretsService(
        Broker(
            known,
            SecretRevocations(node.database),
            audit=node.audit,
            now_ms=wall_ms,
            require_confirmed=lambda: node.hold.require(AccessKind.SECRETS),
        ),
        sources=node.config.secrets,
        audit=node.audit,
        database=node.database,
        now_ms=wall_ms,
        reserve=node.reserve,
        owner_call=node.call,
        is_on_hold=lambda: node.hold.holds(AccessKind.SECRETS),
    )
