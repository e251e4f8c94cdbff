"""`secrets set|list|rotate|remove|revoke|restore`: credentials that agents use but never see.

Values are read from a hidden prompt or stdin, never from an argument or environment variable.
Changes apply from the next call.
"""

from collections.abc import Sequence
from functools import partial
from typing import Annotated

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import Given, derived_command, operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.secret_input import ask_value, note_if_short
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import UsageError
from akshi_mesh.features.secrets import operations
from akshi_mesh.features.secrets.operations import SecretInfo
from akshi_mesh.presentation import human
from akshi_mesh.storage.hold import CONFIRM

Name = Annotated[str, Argument("NAME", help="Name of the secret.")]
# Catches a secret that was typed as an argument, so that no error message repeats it.
Typed = Annotated[list[str] | None, Argument("")]


def register(app: CommandGroup) -> None:
    command(app, "set")(set_secret)
    operation_command(app, operations.list_, _print_list)
    command(app, "rotate")(rotate)
    derived_command(app, operations.remove, _show_removed)
    operation_command(app, operations.revoke, partial(_print_secret, what="revoked"))
    operation_command(app, operations.restore, partial(_print_secret, what="restored"))


def set_secret(
    session: Session,
    name: Name,
    typed: Typed = None,
    *,
    endpoint: Annotated[
        list[str] | None,
        Option(
            metavar="URL",
            help="Send the secret only to this URL, such as https://HOST/PATH. Repeatable.",
        ),
    ] = None,
    method: Annotated[
        list[str] | None,
        Option(metavar="METHOD", help="Send the secret only with this HTTP method. Repeatable."),
    ] = None,
    header: Annotated[
        str | None,
        Option(metavar="HEADER", help="The HTTP header to send it in. Defaults to Authorization."),
    ] = None,
    format: Annotated[
        str | None,
        Option(metavar="TEXT", help="The header's format: 'Bearer {}', 'Basic {base64}' or '{}'."),
    ] = None,
    agent: Annotated[
        str | None, Option(metavar="AGENT", help="Restrict it to this agent. Defaults to all.")
    ] = None,
    key: Annotated[
        str | None,
        Option(
            metavar="WHERE",
            help="Where to keep the vault's encryption key: keyring, systemd, file or passphrase.",
        ),
    ] = None,
) -> None:
    """Store a secret, read from a prompt or from standard input.

    Without --endpoint, the secret is bound to its URLs under [[secrets]] in the configuration, or
    else to its previous ones.

    Example: akshi-node secrets set weather --endpoint https://api.example.com/v1
    """
    value = _asked(session, name, typed)
    rows = session.call(
        operations.set_,
        name,
        value,
        endpoints=tuple(endpoint or ()),
        methods=tuple(method or ()),
        header=header,
        format=format,
        agent=agent,
        key=key,
    )
    _answer(session, rows, "stored")
    note_if_short(name, value)


def rotate(session: Session, name: Name, typed: Typed = None) -> None:
    """Replace the value of a secret. The old value stays hidden from agents for 24 hours.

    Example: akshi-node secrets rotate weather
    """
    value = _asked(session, name, typed)
    _answer(session, session.call(operations.rotate, name, value), "rotated")
    note_if_short(name, value)


def _asked(session: Session, name: str, typed: list[str] | None) -> str:
    """Read a secret's value from a prompt or stdin. Raises UsageError if it was an argument."""
    if typed:
        raise UsageError(
            "a secret must be entered at the prompt or on stdin; it cannot be an argument",
            hint="the value is now in your shell history, so use a different one",
        )
    session.require_home()
    return ask_value(name)


def _show_removed(session: Session, _: None, given: Given) -> None:
    session.answer({"removed": given["name"]}, text=f"removed: {given['name']}")


def _answer(session: Session, rows: Sequence[SecretInfo], what: str) -> None:
    if session.as_json:
        output.print_json_lines(rows)
    else:
        _print_secret(rows, what=what)


def _print_secret(rows: Sequence[SecretInfo], *, what: str) -> None:
    """Print where a secret may be sent, and warn if it is revoked or weakly protected."""
    for row in rows:
        state = "" if row.state == "ready" else f" ({row.state})"
        who = row.agent or "every agent"
        place = f"at {row.endpoint}, as {row.header}"
        if filled := _server_variable(row):
            server, variable = filled
            place = f"in the MCP server {server}, as ${variable}"
        if database := _database(row):
            place = f"to log in to {database}"
        output.print_lines(f"{what}: {row.name} for {who} {place}{state}")
        if row.state == "revoked" and what != "revoked":
            output.note(f"{row.name} is still revoked, so its requests are refused")
            output.hint(f"akshi-node secrets restore {row.name}")
        if row.key == "file" and what == "stored":
            output.note(
                "the vault's key is stored in a file, so anyone with a copy of the home can "
                "read the secrets"
            )
    for name in dict.fromkeys(name for row in rows for name in row.labeled):
        output.note(f"labels are now on for {name}, because this makes its responses private")
    _warn_of_weak(rows)


def _server_variable(row: SecretInfo) -> tuple[str, str] | None:
    """Return the local MCP server and the environment variable that the secret fills, if any."""
    from sandbox.mcp_server_spec import SECRET_PLACES

    if not row.endpoint.startswith(SECRET_PLACES):
        return None
    server, _, variable = row.endpoint.removeprefix(SECRET_PLACES).partition("/")
    return server, variable


def _database(row: SecretInfo) -> str:
    """Return the `postgres:NAME` whose password this is, or an empty string."""
    from sandbox.rules.secrets import DATABASE_PLACES

    if not row.endpoint.startswith(DATABASE_PLACES):
        return ""
    return f"postgres:{row.endpoint.removeprefix(DATABASE_PLACES).partition('/')[0]}"


def _warn_of_weak(rows: Sequence[SecretInfo]) -> None:
    # No agent sees a response to a database's password, so none can test a guess.
    for name in sorted({row.name for row in rows if row.is_weak and not _database(row)}):
        output.note(f"{name} can be guessed, so any agent could discover it; use a random value")


def _print_list(rows: Sequence[SecretInfo]) -> None:
    empty = "no secrets; add one: akshi-node secrets set NAME --endpoint URL"
    output.table_of(_row, empty=empty)(rows)
    for why in sorted({row.why for row in rows if row.why}):
        output.note(why)
    _warn_of_weak(rows)
    if any(row.state == "on hold" for row in rows):
        output.note("this node is on hold, and sends no secret until you confirm its access")
        output.hint(CONFIRM)


def _row(row: SecretInfo) -> Sequence[str]:
    place = (row.endpoint, row.header)
    if filled := _server_variable(row):
        server, variable = filled
        place = (f"mcp:{server}", f"${variable}")
    if database := _database(row):
        place = (database, "password")
    return (
        row.name,
        row.agent or "*",
        ",".join(row.methods) if len(row.methods) < 7 else "*",
        *place,
        row.state,
        f"revoked for {','.join(row.revoked)}" if row.revoked else "-",
        human.plural(row.uses, "use"),
        row.key or row.source,
    )
