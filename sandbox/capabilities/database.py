"""`database`: the agent's own SQLite database.

Changes are staged: only the task itself sees them, until it succeeds.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, Protocol, Self

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import (
    ARGUMENTS_BYTES_MAX,
    THREAD_MS,
    CallContext,
    CallWithoutTarget,
    Declaration,
    Effect,
    require_port,
)
from sandbox.capabilities.labels import DATABASE
from sandbox.rules.labels import Flow
from sandbox.rules.sql import Statement, read_statement


class DatabasePort(Protocol):
    """Access to each agent's SQL database.

    A task's changes are invisible to other tasks until it succeeds.
    """

    async def query(self, agent: str, task_id: bytes, statement: Statement) -> str:
        """Run a SQL query, and return its rows as JSON.

        Cancellation aborts the statement and discards the task's uncommitted changes.
        """

    async def execute(self, agent: str, task_id: bytes, statement: Statement) -> str:
        """Run a SQL write that stays uncommitted until the task ends.

        Return the row count as JSON.

        Cancellation aborts the statement and discards the task's uncommitted changes.
        """

    def roll_back(self, task_id: bytes) -> None:
        """Discard a task's uncommitted database changes."""


@dataclass(frozen=True, slots=True)
class _RunSql(CallWithoutTarget):
    capability = Capability.DATABASE
    effect = Effect.STAGED
    is_kept = True
    json_bytes_max = ARGUMENTS_BYTES_MAX

    statement: Statement

    @classmethod
    def read(cls, sql: str, parameters: object) -> Self:
        return cls(read_statement(sql, parameters))


@dataclass(frozen=True, slots=True)
class QueryDatabase(_RunSql):
    """Return rows, as JSON."""

    name = "database.query"
    past_tense = "read its database"
    example = ("SELECT text FROM notes WHERE id = ?", [1])

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(reads=DATABASE)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        query = _databases(context).query
        return await context.waited(query(context.task.agent, context.task.id, self.statement))


@dataclass(frozen=True, slots=True)
class ChangeDatabase(_RunSql):
    """Stage a change; return how many rows changed, as JSON."""

    name = "database.execute"
    past_tense = "changed its database"
    example = ("INSERT INTO notes (text) VALUES (?)", ["buy milk"])

    @classmethod
    def read(cls, sql: str, parameters: object) -> Self:
        match parameters:
            case {"rows": str(rows), **rest} if not rest:
                return cls(replace(read_statement(sql), rows=rows))
        return cls(read_statement(sql, parameters))

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(reads=DATABASE, writes=DATABASE)  # the row count leaks information

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        execute = _databases(context).execute
        return await context.waited(execute(context.task.agent, context.task.id, self.statement))


def _databases(context: CallContext) -> DatabasePort:
    context.charge(THREAD_MS)
    return require_port(context.ports.databases, "agent databases are not available on this node")


def covers(agent: AgentSpec) -> Sequence[str]:  # noqa: ARG001 - each agent has its own
    """Describe what the `database` capability gives an agent access to, for display."""
    return ("a database of its own",)


DECLARATION: Final = Declaration(
    title="Database",
    purpose="use its database",
    functions=(QueryDatabase, ChangeDatabase),
    risks={"query": "low", "execute": "medium"},
    covers=covers,
)
