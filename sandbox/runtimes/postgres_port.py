"""What the PostgreSQL relay of a native agent's process asks the node.

A pooled connection outlives its task, so there are two ports: one for the agent, which decides
whether a connection may stay open, and one for each task, which decides whether bytes may pass.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Protocol

from sandbox.errors import Fault
from sandbox.postgres.address import DatabaseAddress
from sandbox.postgres.errors import DatabaseFailure
from sandbox.rules.labels import Label


@dataclass(frozen=True, slots=True)
class DatabaseLogin:
    """Where and how the node logs in. A connection ends when this changes."""

    address: DatabaseAddress
    password: str = field(repr=False)


@dataclass(slots=True)
class DatabaseTraffic:
    """What passed between a process and one database while a task ran.

    Attributes:
        cuts: How many connections ended before the server had answered, which leaves a statement's
            outcome unknown.
        busy: For each connection that is in a statement or a transaction, a function that ends it.
    """

    sent_bytes: int = 0
    received_bytes: int = 0
    cuts: int = 0
    busy: set[Callable[[], None]] = field(default_factory=set)

    @property
    def was_cut(self) -> bool:
        return self.cuts > 0


@dataclass(slots=True)
class ConnectionFailures:
    """Counts why a process's connections have failed, which decides whether a step is repeated.

    Attributes:
        failed_logins: The server was away, or did not let the node in.
        refusals: The node or a person did not allow a connection or a statement.
        lost: The server has closed a connection. A pool may hand that out much later, and the node
            does not see it fail, so each of these explains one later failure.
    """

    failed_logins: int = 0
    refusals: int = 0
    lost: int = 0

    def take_lost(self) -> bool:
        """Return whether a lost connection can explain a failure, and use it up."""
        is_found = self.lost > 0
        self.lost = max(0, self.lost - 1)
        return is_found


class AgentPostgresPort(Protocol):
    """An agent's databases, under its current configuration."""

    def counted(self) -> AbstractContextManager[None]:
        """Count the block as one connection. Raises PortRefused if the agent has too many."""

    async def wait_to_dial(self) -> None:
        """Wait until the agent's rate limit allows another connection to a server."""

    def login(self, name: str, *, is_sent: bool) -> DatabaseLogin:
        """Return the login of `name`, and audit its use if it `is_sent`. Raises PortRefused."""

    def why_barred(self, name: str, label: Label) -> str:
        """Return why a process that has read `label` may not use `name`, or ""."""

    def note_login(self, name: str, failure: DatabaseFailure | None) -> None:
        """Record how a login ended, for the agent's status."""


class TaskPostgresPort(Protocol):
    """One attempt's use of its agent's databases. The relay sets `failures` to its process's."""

    failures: ConnectionFailures

    @property
    def agent(self) -> AgentPostgresPort: ...

    @property
    def admitted(self) -> dict[str, DatabaseTraffic]:
        """The databases to which `admit` has admitted the task."""

    async def admit(self, name: str) -> None:
        """Authorize, audit and label the task's use of `name`. Raises PortRefused."""

    def needs_mark(self, name: str) -> bool:
        """Return whether `store_mark` must precede the next statement. Raises PortRefused."""

    async def store_mark(self, name: str, mark: Callable[[], Awaitable[int]]) -> None:
        """Durably make the task unsafe to retry, with the call `mark`. Raises PortRefused."""

    def note_statement(self, name: str) -> None:
        """Record that SQL goes to the server now. Raises PortRefused if it must be in a step."""

    def note_fault(self, fault: Fault) -> None:
        """Record that a connection failed, so that a consumer does not blame the task's entries."""

    def check_login(self, name: str) -> None:
        """Raise PortRefused unless the task may use the address that `name` has now."""

    def check(self) -> None:
        """Kill the task and raise PortRefused if one of its senders has lost a permission."""
