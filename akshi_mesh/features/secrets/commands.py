"""`secrets set|list|rotate|rm|revoke|restore`: credentials that agents use and never see.

A value comes from a terminal without echo, or from stdin; never from an argument or a variable of
this command. A change holds from the next call on.
"""

from collections.abc import Sequence
from functools import partial
from typing import Annotated

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import Given, derived_command, operation_command
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import UsageError
from akshi_mesh.features.secrets import operations
from akshi_mesh.features.secrets.operations import SecretInfo

Name = Annotated[str, Argument("NAME", help="Name of the secret.")]
# Catches a secret that was typed as an argument, so that no error message repeats it.
Typed = Annotated[list[str] | None, Argument("")]


def register(app: click.Group) -> None:
    command(app, "set")(set_secret)
    operation_command(app, operations.list_, _print_list)
    command(app, "rotate")(rotate)
    derived_command(app, operations.remove, _show_removed, name="rm")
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
            metavar="URL", help="Send it only to this URL, such as https://HOST/PATH; repeatable."
        ),
    ] = None,
    method: Annotated[
        list[str] | None,
        Option(metavar="METHOD", help="Send it only with this HTTP method; repeatable."),
    ] = None,
    header: Annotated[
        str | None,
        Option(metavar="HEADER", help="HTTP header that carries it, instead of Authorization."),
    ] = None,
    format: Annotated[
        str | None,
        Option(metavar="TEXT", help="Text of the header: 'Bearer {}', 'Basic {base64}' or '{}'."),
    ] = None,
    agent: Annotated[
        str | None, Option(metavar="AGENT", help="Only for this agent; by default for all.")
    ] = None,
    key: Annotated[
        str | None,
        Option(
            metavar="WHERE",
            help="Where to keep the key of all secrets: keyring, systemd, file or passphrase.",
        ),
    ] = None,
) -> None:
    """Store a secret, from the terminal or from standard input.

    Without --endpoint it may be sent to the URLs in [[secrets]] of the configuration, or to those
    that it had before.

    Example: akshi-node secrets set weather --endpoint https://api.example.com/v1
    """
    rows = session.call(
        operations.set_,
        name,
        _asked(session, name, typed),
        endpoints=tuple(endpoint or ()),
        methods=tuple(method or ()),
        header=header,
        format=format,
        agent=agent,
        key=key,
    )
    _answer(session, rows, "kept")


def rotate(session: Session, name: Name, typed: Typed = None) -> None:
    """Replace the value of a secret. The old value stays hidden from agents for 24 hours.

    Example: akshi-node secrets rotate weather
    """
    rows = session.call(operations.rotate, name, _asked(session, name, typed))
    _answer(session, rows, "rotated")


def _asked(session: Session, name: str, typed: list[str] | None) -> str:
    """Return the value of a secret, as a person types it when asked."""
    from akshi_mesh.cli.passphrase import ask_value

    if typed:
        raise UsageError(
            "a value is typed on the terminal or read from stdin; it cannot be an argument",
            hint="your shell has stored it in its history: use another value",
        )
    session.require_home()
    return ask_value(name)


def _show_removed(session: Session, _: None, given: Given) -> None:
    session.answer({"removed": given["name"]}, text=f"forgotten: {given['name']}")


def _answer(session: Session, rows: Sequence[SecretInfo], what: str) -> None:
    if session.as_json:
        output.print_json_lines(rows)
    else:
        _print_secret(rows, what=what)


def _print_secret(rows: Sequence[SecretInfo], *, what: str) -> None:
    """Print where a secret goes, and what its owner may not expect."""
    for row in rows:
        state = "" if row.state == "ready" else f" ({row.state})"
        who = row.agent or "every agent"
        output.print_lines(
            f"{what}: {row.name} for {who} at {row.endpoint}, as {row.header}{state}"
        )
        if row.state == "revoked" and what != "revoked":
            output.note(f"{row.name} is still revoked, so its requests are refused")
            output.hint(f"akshi-node secrets restore {row.name}")
        if row.key == "file" and what == "kept":
            output.note("the key of the secrets is a file: a copy of the home is not protected")
    _warn_of_weak(rows)


def _warn_of_weak(rows: Sequence[SecretInfo]) -> None:
    for name in sorted({row.name for row in rows if row.is_weak}):
        output.note(f"{name} can be guessed, so any agent can find it out; use a random value")


def _print_list(rows: Sequence[SecretInfo]) -> None:
    empty = "no secrets; keep one: akshi-node secrets set NAME --endpoint URL"
    output.table_of(_row, empty=empty)(rows)
    for why in sorted({row.why for row in rows if row.why}):
        output.note(why)
    _warn_of_weak(rows)


def _row(row: SecretInfo) -> Sequence[str]:
    return (
        row.name,
        row.agent or "*",
        ",".join(row.methods) if len(row.methods) < 7 else "*",
        row.endpoint,
        row.header,
        row.state,
        f"revoked for {','.join(row.revoked)}" if row.revoked else "-",
        output.plural(row.uses, "use"),
        row.key or row.source,
    )
