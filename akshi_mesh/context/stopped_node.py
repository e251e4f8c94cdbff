"""Run an operation on the files of a stopped node.

The operation's feature constructs its service with `build_offline` in its `service.py`. Imports are
local to functions, so that a command loads only the modules that it needs.
"""

import secrets
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, nullcontext
from functools import cached_property
from typing import TYPE_CHECKING, Any

from akshi_mesh.api.operation import OWNER, Operation
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from sync.hook import Hook
from sync.storage.database import MEMORY, Database
from sync.storage.migrations import is_old_home

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config
    from akshi_mesh.context.hold_state import HoldState
    from akshi_mesh.context.trusted_nodes import TrustedNodes
    from akshi_mesh.storage.audit_log import AuditLog
    from identity.trust import TrustStore


class StoppedNode:
    """Gives features access to a stopped node's state, loading each part on first use.

    `database` may only be open for writing if the caller holds the home's lock.
    """

    def __init__(
        self, hooks: HomeHooks, home: Home, read_config: Callable[[], Config], database: Database
    ) -> None:
        self.home_hooks = hooks
        self.home = home
        self.database = database
        self.reserve = DiskReserve(home.reserve_path)
        # Redacts secrets. Any feature that decrypts secrets fills this hook.
        self.cleaned: Hook[[str], str] = Hook(lambda text: text)
        self._read_config = read_config
        self._services: dict[str, Any] = {}

    def service(self, feature: str) -> Any:
        """Return a feature's service, constructing it on first use."""
        if feature not in self._services:
            self._services[feature] = self.home_hooks.build_offline(feature, self)
        return self._services[feature]

    async def call[**P, ResultT](
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Run `operation` with the owner's permissions.

        It must be one that supports a stopped node.
        """
        assert operation.offline, f"{operation.name} needs a running node"
        service = self.service(operation.feature)
        result: ResultT = await operation.run(service, OWNER, operation.bind(*args, **kwargs))
        return result

    @cached_property
    def config(self) -> Config:
        return self._read_config()

    @cached_property
    def hold(self) -> HoldState:
        from akshi_mesh.context.hold_state import HoldState

        return HoldState(self.home.hold_path)

    @cached_property
    def audit(self) -> AuditLog:
        from akshi_mesh.storage.audit_log import SCHEMA, AuditLog

        self.database.create(SCHEMA)
        return AuditLog(
            self.database,
            draw=secrets.token_bytes,
            wall_ms=wall_ms,
            reserve=self.reserve,
            cleaned=self.cleaned,
        )

    @property
    def me(self) -> bytes:
        """The public key of the node."""
        return self._names[0]

    def name_of(self, public_key: bytes) -> str:
        """Return a node's display name: `self`, its local name, or its DID."""
        me, store = self._names
        if public_key == me:
            return "self"
        return (self.trust if store.fleets else store).name_of(public_key)

    @cached_property
    def trust(self) -> TrustedNodes:
        """The trust service. It is shared, so every feature sees every change."""
        trust: TrustedNodes = self.service("trust")
        return trust

    @cached_property
    def _names(self) -> tuple[bytes, TrustStore]:
        from akshi_mesh.process.home import did_of
        from identity.files import load_trust

        return did_of(self.home).public_key, load_trust(self.home.path)


def call_offline[ResultT](
    hooks: HomeHooks,
    home: Home,
    read_config: Callable[[], Config],
    operation: Operation[..., ResultT],
    arguments: Mapping[str, Any],
    *,
    upgrade: Callable[[Home, Database, Callable[[], Config]], None] | None = None,
) -> ResultT:
    """Run `operation` on the database of a stopped node, and return its result.

    The caller holds the lock of `home` if the operation changes anything. `upgrade` is called
    before such an operation if an earlier release wrote the home.
    """
    import trio

    assert operation.offline, f"{operation.name} needs a running node"
    # Even reading needs disk space, for SQLite's WAL files. No other writer is active here.
    may_use_reserve = operation.urgent or not operation.changes
    room = DiskReserve(home.reserve_path).released_if_full() if may_use_reserve else nullcontext()
    with room, closing(open_database(home, writes=operation.changes)) as database:
        if upgrade and operation.changes and is_old_home(database):
            upgrade(home, database, read_config)
        if operation.changes and home.has_lost_database:  # `spend resume` deletes that marker
            from akshi_mesh.storage.losses import hold_lost_database

            hold_lost_database(home)
            hooks.guard_new_database(database)
        service = StoppedNode(hooks, home, read_config, database).service(operation.feature)
        with _erasing(database) if operation.erases else nullcontext():
            result: ResultT = trio.run(operation.run, service, OWNER, arguments)
        return result


@contextmanager
def _erasing(database: Database) -> Iterator[None]:
    """Delete the copy from an upgrade after the block. The node's next start does the rest."""
    from akshi_mesh.storage.erasure import Erasure
    from akshi_mesh.storage.upgrade_copies import delete_upgrade_copies

    with Erasure(database).operation():
        yield
    delete_upgrade_copies(database, older_than_s=None)


@contextmanager
def reading_offline(
    hooks: HomeHooks, home: Home, read_config: Callable[[], Config]
) -> Iterator[Callable[..., Any]]:
    """Yield a function that runs reading operations, which share their services.

    A stopped node builds some indexes in temporary tables, which `call_offline` would build again
    for each page.
    """
    import trio

    room = DiskReserve(home.reserve_path).released_if_full()
    with room, closing(open_database(home, writes=False)) as database:
        node = StoppedNode(hooks, home, read_config, database)

        def call[ResultT](
            operation: Operation[..., ResultT], /, *args: Any, **kwargs: Any
        ) -> ResultT:
            assert operation.offline, f"{operation.name} needs a running node"
            service = node.service(operation.feature)
            result: ResultT = trio.run(
                operation.run, service, OWNER, operation.bind(*args, **kwargs)
            )
            return result

        yield call


def open_database(home: Home, *, writes: bool) -> Database:
    """Open the database of `home`. Writing needs the home's lock, and reading creates nothing."""
    path = str(home.database_path)
    if writes:
        database = Database.open(path, schemas=(), durability="power")
        home.mark_database()
        return database
    if home.database_path.exists():
        return Database.read_only(path)
    return Database.open(MEMORY, schemas=())
