"""`grant make|use|list|show|remove`: the commands for signed grants."""

import shlex
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

from akshi_mesh.api.options import budget_option
from akshi_mesh.cli import output
from akshi_mesh.cli.arguments import given_file
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import AllowOption, CapOption, Session, command
from akshi_mesh.config.time_text import from_now_ms
from akshi_mesh.errors import UsageError
from akshi_mesh.features.grant import operations
from akshi_mesh.features.grant.operations import GrantInfo
from akshi_mesh.presentation import human
from akshi_mesh.process.paste import read_paste
from identity.files import write_own
from sandbox.formats.hints import RunOn

TEXT_BYTES_MAX = 64 * 1024
SHORT_DIGITS = 12


def register(app: CommandGroup) -> None:
    command(app, "make")(make)
    command(app, "use")(use)
    empty = "no grants; create one: akshi-node grant make DID --allow a2a:AGENT"
    operation_command(app, operations.list_, output.table_of(_row, empty=empty))
    operation_command(app, operations.show, _print_grant)
    operation_command(
        app, operations.drop, lambda done: output.print_lines(done["note"]), name="remove"
    )


def make(
    session: Session,
    did: Annotated[str, Argument("DID", help="DID of the node that gets the grant.")],
    *,
    allow: AllowOption = None,
    cap: CapOption = None,
    spend: Annotated[
        str | None,
        budget_option("Daily budget for the holder's tasks, such as 2.00EUR."),
    ] = None,
    until: Annotated[
        str, Option(metavar="TIME", help="When the grant expires, at most one day from now.")
    ] = "24h",
    source: Annotated[
        str | None,
        Option("--from", metavar="DID", help="Delegate part of a grant that was issued by DID."),
    ] = None,
    out: Annotated[
        Path | None, Option("--out", metavar="FILE", help="Write the grant to this file.")
    ] = None,
) -> None:
    """Create a signed grant for a node, and print it as a token.

    The node does not need to be trusted here. A grant is valid for at most a day. Its holder can
    delegate part of it to another node, up to three levels deep.

    Example: akshi-node grant make bob --allow a2a:reader --until 2h
    """
    grant = session.call(
        operations.make,
        did,
        allow=tuple(allow or ()),
        caps=tuple(cap or ()),
        spend=spend,
        until_ms=from_now_ms(until),
        source=source,
    )
    if out is not None:
        try:
            write_own(out, f"{grant.text}\n".encode())
        except OSError as failure:
            raise UsageError(f"{out}: {(failure.strerror or 'unusable').lower()}") from failure
    session.answer(grant, text=f"written: {out}" if out else grant.text)
    if not session.as_json:
        output.hint(f"{RunOn.HOLDER_NODE} akshi-node grant use {shlex.quote(str(out or '-'))}")


def use(
    session: Session,
    file: Annotated[
        str,
        Argument("FILE", help="File that `grant make` wrote, or - for standard input."),
    ],
) -> None:
    """Use a grant that another node gave to this one.

    Example: akshi-node grant use grant.txt
    """
    from akshi_mesh.presentation.pasted import TEXT_CHARS_MAX, find_grant
    from identity.errors import Malformed
    from identity.grants import grant_bytes

    try:
        if file == "-" and sys.stdin.isatty():
            text = "\n".join(read_paste("grant: "))
        elif file == "-":
            text = sys.stdin.read(TEXT_CHARS_MAX + 1)
        else:
            text = given_file(Path(file), bytes_max=TEXT_BYTES_MAX).decode()
        chain = grant_bytes(find_grant(text))
    except Malformed as malformed:
        raise UsageError(str(malformed)) from malformed
    except UnicodeDecodeError as failure:
        raise UsageError(
            f"{file}: not a grant: expected the text that `grant make` prints"
        ) from failure
    grant = session.call(operations.use, chain)
    held = f"{_what(grant)} at {grant.issuer}, until {human.when(grant.until_ms)}"
    session.answer(grant, text=f"held: {held}")


def _row(grant: GrantInfo) -> Sequence[str]:
    return (
        grant.id[:SHORT_DIGITS],
        grant.side,
        grant.holder if grant.side != "held" else grant.issuer,
        _what(grant),
        human.when(grant.until_ms) if grant.state == "in force" else grant.state,
    )


def _print_grant(grant: GrantInfo) -> None:
    output.print_table(
        [
            ("id     ", grant.id),
            ("side   ", grant.side),
            ("issuer ", grant.issuer),
            ("through", " ".join(grant.through) or "-"),
            ("holder ", grant.holder),
            ("allow  ", " ".join(grant.allow) or "to connect, nothing else"),
            ("may use", _uses(grant)),
            ("until  ", human.when(grant.until_ms)),
            ("state  ", grant.state),
        ]
    )


def _what(grant: GrantInfo) -> str:
    return f"{','.join(grant.allow) or 'connect'}; may use {_uses(grant)}"


def _uses(grant: GrantInfo) -> str:
    spend = [f"spend {grant.spend}"] if grant.spend else []
    caps = [cap for cap in grant.caps if not (spend and cap == "spend")]
    return ", ".join([*caps, *spend]) or "nothing"
