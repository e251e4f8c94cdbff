"""The PostgreSQL databases that an agent may use, and which tasks may use them.

The node relays a connection's bytes without reading them, and a connection can outlive a task in
a driver's pool. So, as with a mounted folder, every task of the agent needs `postgres:NAME` from
each party that it runs for, whether or not it sends a query.

Do not rename `PostgresGrant` or its fields: `fingerprint` hashes the names into approvals.
"""

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from identity.permissions import POSTGRES, POSTGRES_NAME, CapRight
from sandbox.errors import MalformedInput
from sandbox.postgres.address import DatabaseAddress
from sandbox.rules.names import NAME_PATTERN
from sandbox.rules.secrets import DATABASE_PLACES

if TYPE_CHECKING:
    from sandbox.agent_spec import AgentSpec
    from sandbox.rules.permissions import Permissions

DATABASES_MAX: Final = 16  # per agent; each has a secret, and the vault holds 64
_SECRET_CHARS_MAX: Final = 64  # as in `NAME_PATTERN`
_VARIABLE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}")
# The node, the loader or Python gives these variables a meaning of its own in the jail.
_RESERVED: Final = re.compile(
    r"(?:AKSHI_|LD_|PYTHON).*|HOME|PATH|TMPDIR|CREDENTIALS_DIRECTORY|(?i:(?:HTTPS?|ALL|NO)_PROXY)"
)


@dataclass(frozen=True, slots=True)
class PostgresGrant:
    """One of an agent's databases. The constructor raises MalformedInput for an invalid value."""

    #: Up to 32 of `a-z 0-9 _ -`. Each task needs the permission `postgres:NAME` from every sender.
    name: str
    #: [The server, role and database](../spec/services.md#the-url), without a password.
    address: DatabaseAddress
    #: The password's name in the vault. Store it again if `url` gets another host, port, role or
    #: database. Default: `postgres.AGENT.NAME`
    secret: str
    #: The environment variable in which the agent gets its own URL.
    url_env: str = ""
    #: Run an interrupted task again even if it used the database, which repeats its statements.
    retry: bool = False

    def __post_init__(self) -> None:
        if not POSTGRES_NAME.fullmatch(self.name):
            why = "expected up to 32 of a-z, 0-9, _ and -, starting with a letter or digit"
            raise MalformedInput(why, what="database", key="name")
        if not NAME_PATTERN.fullmatch(self.secret):
            raise MalformedInput("expected the name of a secret", what="database", key="secret")
        if self.url_env and (error := url_variable_error(self.url_env)):
            raise MalformedInput(error, what="database", key="url_env")

    @property
    def cap(self) -> str:
        """The `--cap` value that a task needs."""
        return f"{POSTGRES}:{self.name}"

    @property
    def secret_place(self) -> str:
        """The endpoint that the password is bound to in the vault. No request can reach it.

        It depends on the server, role and database. So after the address is edited in runtime.toml,
        the password is not found, instead of being sent to another server.
        """
        address = self.address
        login = repr((address.host, address.port, address.user, address.database, *address.route))
        return f"{DATABASE_PLACES}{self.name}/{_digest(login)}"


def secret_name(agent: str, name: str) -> str:
    """Return the default name of the secret for the database `name` of `agent`.

    >>> secret_name("quoter", "stock")
    'postgres.quoter.stock'
    """
    whole = f"{POSTGRES}.{agent}.{name}"
    return whole if len(whole) <= _SECRET_CHARS_MAX else f"{POSTGRES}.{_digest(agent)[:16]}.{name}"


def url_variable_error(variable: str) -> str | None:
    """Return why an agent cannot get a database's URL in `variable`, or None if it can."""
    if not _VARIABLE.fullmatch(variable):  # it may be a URL with a password, so do not quote it
        return "expected only the name of an environment variable, such as DATABASE_URL"
    if _RESERVED.fullmatch(variable):
        return f"{variable} is reserved and cannot hold a URL"
    return None


def why_unsupported(agent: AgentSpec) -> str:
    """Return why this kind of agent cannot connect to a database, or ""."""
    if agent.workspace:
        return "a coding agent cannot use PostgreSQL, because a model chooses its commands"
    if not agent.is_native:
        return "a PostgreSQL driver needs sockets, which only an agent with tier = 2 or 3 has"
    return ""


def why_conflicting(agent: AgentSpec) -> str:
    """Return why the agent's databases do not fit each other or its environment, or ""."""
    if max(len(agent.postgres), len(agent.url_env)) > DATABASES_MAX:
        return f"more than {DATABASES_MAX} databases"
    filled = [grant.url_env for grant in agent.postgres if grant.url_env]
    names = [grant.name for grant in agent.postgres]
    secrets = [grant.secret for grant in agent.postgres]
    for what, values in (("database", names), ("secret", secrets), ("variable", filled)):
        for value in values:
            if values.count(value) > 1:
                return f"the {what} {value} appears twice"
    for variable, _ in agent.environment:
        if variable in (*filled, *agent.url_env):
            return f"{variable} is also set in 'environment'; remove it there"
    return ""


def why_refused(agent: AgentSpec, name: str, parties: Sequence[Permissions]) -> str:
    """Return why a task for `parties` may not use the database `name`, or "".

    `agent` is the current configuration, which may be newer than the task.
    """
    wanted = _cap_of(name)
    if str(wanted) not in agent.postgres_caps:
        return f"{agent.name} may no longer use {wanted}"
    for party in parties:
        if party.gone is not None:
            return f"{party.who} {party.gone}{party.hint and f'; {party.hint}'}"
        if wanted not in party.caps:
            remedy = party.hint and f"; {party.hint} --cap {wanted}"
            return f"{party.who} may not use {wanted}, which {agent.name} connects to{remedy}"
    return ""


@lru_cache(1_024)  # each statement is checked several times
def _cap_of(name: str) -> CapRight:
    return CapRight(POSTGRES, name)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]
