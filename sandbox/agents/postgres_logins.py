"""An agent's PostgreSQL logins, and the limits that all its processes share."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import structlog
import trio

from sandbox.agent_spec import AgentSpec
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused
from sandbox.pacing.rate import TokenBucket
from sandbox.ports import Ports
from sandbox.postgres.errors import DatabaseFailure
from sandbox.rules import postgres_labels
from sandbox.rules.endpoint import Url
from sandbox.rules.labels import Label
from sandbox.rules.postgres_grants import PostgresGrant, why_refused
from sandbox.runtimes.postgres_port import DatabaseLogin

log = structlog.get_logger()

# Per agent. SQLAlchemy's default pool has up to 15 in each process, and a server allows 100.
CONNECTIONS_MAX: Final = 64
# Each login costs the server a process, and the node an audit record.
DIALS_PER_S: Final = 100.0


class AgentPostgres:
    """Implements `AgentPostgresPort`, which documents the methods.

    `spec` returns the agent's current configuration, and `stopped` why all agents were stopped.
    """

    def __init__(
        self, spec: Callable[[], AgentSpec], ports: Ports, stopped: Callable[[], str | None]
    ) -> None:
        self._spec = spec
        self._ports = ports
        self._stopped = stopped
        self._connections = 0
        now_s = trio.current_time()
        self._dials = TokenBucket(burst=CONNECTIONS_MAX, per_s=DIALS_PER_S, now_s=now_s)
        self._failures: dict[PostgresGrant, DatabaseFailure] = {}

    @property
    def failures(self) -> dict[str, DatabaseFailure]:
        """The failure of each database's latest login, unless its settings have changed since."""
        grants = self._spec().postgres
        return {grant.name: self._failures[grant] for grant in grants if grant in self._failures}

    def grant(self, name: str) -> PostgresGrant:
        spec = self._spec()
        if why := why_refused(spec, name, ()):
            raise PortRefused(FaultCode.NOT_ALLOWED, why)
        return next(grant for grant in spec.postgres if grant.name == name)

    @contextmanager
    def counted(self) -> Iterator[None]:
        if self._connections >= CONNECTIONS_MAX:
            why = (
                f"the agent already has {CONNECTIONS_MAX} database connections; close some, or use "
                "a smaller pool"
            )
            raise PortRefused(FaultCode.RATE_LIMITED, why)
        self._connections += 1
        try:
            yield
        finally:
            self._connections -= 1

    async def wait_to_dial(self) -> None:
        wait_s = self._dials.wait_s(trio.current_time())
        self._dials.charge(1)
        await trio.sleep(wait_s)

    def login(self, name: str, *, is_sent: bool) -> DatabaseLogin:
        if (stopped := self._stopped()) is not None:
            raise PortRefused(FaultCode.CANCELLED, stopped)
        grant = self.grant(name)
        agent = self._spec().name
        secrets = self._ports.secrets
        place = Url.parse(grant.secret_place)
        try:
            held = secrets.injections(agent, place, "GET", are_sent=is_sent) if secrets else ()
        except AuditUnavailable as unavailable:
            raise PortRefused(FaultCode.UNAVAILABLE, str(unavailable)) from unavailable
        if not held:
            why = f"the node has no password for {grant.cap}; see `akshi-node status`"
            raise PortRefused(FaultCode.UNAVAILABLE, why)
        return DatabaseLogin(grant.address, held[0].value)

    def why_barred(self, name: str, label: Label) -> str:
        return postgres_labels.why_barred(self._spec().labels, name, label)

    def note_login(self, name: str, failure: DatabaseFailure | None) -> None:
        spec = self._spec()
        failures = self.failures
        before = failures.pop(name, None)
        if failure is not None:
            failures[name] = failure
            if str(failure) != str(before):
                about = {"agent": spec.name, "database": name, "hint": failure.hint}
                log.warning("agent.login_failed", why=str(failure), **about)
        self._failures = {
            grant: failures[grant.name] for grant in spec.postgres if grant.name in failures
        }
