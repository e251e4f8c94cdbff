"""The reasons why a driver gets no connection.

A message reaches the driver, so it holds neither the server's address nor any text from the server,
which could quote the password. A hint is for the owner.
"""

from typing import Final

from sandbox.errors import MalformedInput, SandboxError

# SQLSTATE codes, from which a driver chooses the class of its exception.
CANNOT_CONNECT: Final = "08001"
REJECTED: Final = "08004"
PROTOCOL_VIOLATION: Final = "08P01"
NOT_SUPPORTED: Final = "0A000"
INVALID_PASSWORD: Final = "28P01"  # noqa: S105
NOT_PERMITTED: Final = "42501"
TOO_MANY_CONNECTIONS: Final = "53300"
SHUT_DOWN: Final = "57P01"


class PasswordInUrl(MalformedInput):
    """A database's URL has a password, which belongs in the vault."""


class DatabaseFailure(SandboxError):
    """A connection could not be set up.

    Attributes:
        sqlstate: The code to give to the driver.
    """

    sqlstate: str = REJECTED

    def __init__(self, why: str, *, hint: str | None = None, sqlstate: str | None = None) -> None:
        super().__init__(why, hint=hint)
        if sqlstate is not None:
            self.sqlstate = sqlstate


class StartupRefused(DatabaseFailure):
    """The driver's request is invalid or not allowed. Nothing is wrong with the database."""

    sqlstate = PROTOCOL_VIOLATION


class DatabaseUnreachable(DatabaseFailure):
    """The server is down, busy or slow. A later attempt may work."""

    sqlstate = CANNOT_CONNECT


class DatabaseLoginFailed(DatabaseFailure):
    """The server and the node's settings disagree, and the owner must change one of them."""


class PasswordRejected(DatabaseLoginFailed):
    """The server did not accept the stored password."""

    sqlstate = INVALID_PASSWORD


class RoleTooPowerful(DatabaseFailure):
    """The role could reach beyond its database. The hint has the SQL for a narrow role."""

    sqlstate = NOT_PERMITTED


def protocol_violation(what: str) -> DatabaseLoginFailed:
    """Return the error for a server that sent `what`, which PostgreSQL would not send."""
    return DatabaseLoginFailed(
        f"the database server sent {what}",
        hint="check that the URL has the host and port of a PostgreSQL server",
        sqlstate=PROTOCOL_VIOLATION,
    )
