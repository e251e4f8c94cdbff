"""The `client` commands, which manage the tokens of API clients."""

import sys
from collections.abc import Sequence
from typing import Annotated

import click

from akshi_mesh.api.options import budget_option
from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.needs import Needs, needs_of
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import CapOption, Session, command
from akshi_mesh.config.time_text import from_now_ms
from akshi_mesh.errors import Refused
from akshi_mesh.features.client import operations
from akshi_mesh.features.client.operations import ClientInfo
from akshi_mesh.presentation import human

LinksOption = Annotated[
    bool | None,
    Option(
        "--links/--no-links",
        help="Send large A2A results as links. A new client gets up to 4 MiB inline.",
    ),
]


def register(app: click.Group) -> None:
    command(app, "add")(add)
    empty = "no clients; add one: akshi-node client add NAME --allow a2a:AGENT"
    operation_command(app, operations.list_, output.table_of(_row, empty=empty))
    for change in (operations.remove, operations.confirm):
        operation_command(app, change, lambda done: output.print_lines(done["note"]))


def add(
    session: Session,
    name: Annotated[str, Argument(metavar="NAME", help="A name for the client.")],
    *,
    allow: Annotated[
        list[str],
        Option(
            metavar="PERMISSION",
            help=(
                "a2a:AGENT, a2a:NODE/AGENT, inference:MODEL or journal:NAME (a name may be *); "
                "journal-write:NAME, to read and write one journal; "
                "titles:MODEL, for a chat app's own requests; or metrics:read. Repeatable."
            ),
        ),
    ],
    cap: CapOption = None,
    spend: Annotated[
        str | None,
        budget_option("The client's daily budget, such as 2.00EUR."),
    ] = None,
    until: Annotated[
        str | None, Option(metavar="TIME", help="When the token expires: 7d or 2027-01-31.")
    ] = None,
    images: Annotated[
        bool,
        Option(help="Keep Markdown images in responses, although their URLs can exfiltrate data."),
    ] = False,
    links: LinksOption = None,
) -> None:
    """Create a token that lets a program use agents or models.

    The program can be an A2A client, an assistant or a script.

    The token is shown only once. While running the client's tasks, agents may use only the
    capabilities that you allow with --cap. For another owner's agent, --cap peer:NODE allows
    whatever that node has given this one.

    Example: akshi-node client add editor --allow a2a:reader --cap filesystem:notes
    """
    _announce_replacement(session, name)
    needs = Needs() if session.as_json else needs_of(session, allow)
    if not cap and sys.stdin.isatty() and sys.stdout.isatty():  # never prompt a script
        cap, spend = needs.asked(spend, name)
    made = session.call(
        operations.add,
        name,
        allow=tuple(allow),
        caps=tuple(cap or ()),
        spend=spend,
        until_ms=None if until is None else from_now_ms(until),
        images=images,
        links=links,
    )
    session.answer(made, text=made.token)
    if session.as_json:
        return
    output.note("this is the client's token; it will not be shown again")
    if links is None and made.client.links and made.client.base_urls:
        output.note("the token still gets large A2A results as links; --no-links changes that")
    _note_addresses(made.client, made.mcp_url)
    missing, options = needs.missing(cap or (), spend)
    if missing:
        output.note(
            f"for this client's tasks, {needs.agents} may not use {', '.join(missing)}; to "
            f"allow that, repeat this command with {' '.join(options)}"
        )
    if not cap:
        _suggest_peer_caps(made.peers)


def _suggest_peer_caps(peers: Sequence[str]) -> None:
    for peer in peers:
        output.note(
            f"agents on {peer} may use no capability for this client's tasks; to allow whatever "
            f"{peer} has given this node, repeat this command with --cap peer:{peer}"
        )


def _announce_replacement(session: Session, name: str) -> None:
    """Say that a token's unfinished tasks end with it, and let a user at a terminal back out."""
    clients = session.call(operations.list_)
    count = sum(client.open_tasks for client in clients if client.name == name)
    if not count:
        return
    output.note(
        f"a token never changes, so {name} gets a new one, which cancels its "
        f"{human.plural(count, 'unfinished task')}"
    )
    is_interactive = sys.stdin.isatty() and sys.stdout.isatty() and not session.as_json
    if is_interactive and not click.confirm("Replace the token?", err=True):
        raise Refused(
            "cancelled; the token is unchanged", hint="use another name for the new token"
        )


def _note_addresses(client: ClientInfo, mcp_url: str) -> None:
    for url in client.urls:
        output.note(f"A2A: {url}/")
    kinds = {right.partition(":")[0] for right in client.allow}
    if kinds & {"inference", "titles", "a2a"}:
        output.note(f"OpenAI: {mcp_url.removesuffix('mcp')}v1")
    if "a2a" in kinds and "titles" not in kinds:
        output.note(
            "Open WebUI: add --allow titles:MODEL, or turn off its titles, tags and "
            "follow-ups; otherwise each of them runs as a task"
        )
    if "journal-write" in kinds:
        output.note(f'Python: connect(url="{mcp_url.removesuffix("/mcp")}", token=TOKEN)')
    if "metrics" in kinds:
        output.note(f"metrics: {mcp_url.removesuffix('mcp')}metrics")
    if kinds - {"inference", "titles", "metrics"}:
        output.note(f"MCP: {mcp_url}")


def _row(client: ClientInfo) -> Sequence[str]:
    until = "-" if client.until_ms is None else f"until {human.when(client.until_ms)}"
    return (
        client.name,
        ",".join(client.allow),
        ",".join(client.caps) or "-",
        "suspended" if client.is_suspended else until,
    )
