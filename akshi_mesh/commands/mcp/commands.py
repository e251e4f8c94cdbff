"""Commands for agents' MCP servers, plus `mcp install|serve`, which make the node a server."""

import json
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Literal

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import CapOption, Session, command
from akshi_mesh.commands.mcp import assistant
from akshi_mesh.commands.mcp.assistant import NAME, PROGRAMS, TOKEN_VARIABLE, entry
from akshi_mesh.commands.mcp.login import login
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.mcp import operations
from akshi_mesh.features.mcp.operations import McpServerInfo, McpToolInfo
from akshi_mesh.presentation import human
from identity.trust import Capability
from sandbox.errors import MalformedInput
from sandbox.formats.guest_json import check_depth

GROWTH_MAX = 4  # how much indentation may enlarge a definition; a typical schema doubles
Many = list[str] | None
SkipPrompts = Annotated[
    bool,
    Option(
        help=(
            "Skip prompts. Let the server read the paths in its arguments and environment, "
            "and trust its read-only tool hints."
        )
    ),
]
ServerName = Annotated[
    str, Argument("AGENT/SERVER", help="Agent and server, as `mcp list` prints them.")
]


def register(app: CommandGroup) -> None:
    empty = "no agent has an mcp server"
    operation_command(app, operations.list_, output.table_of(_row, empty=empty))
    command(app, "add")(add)
    command(app, "give")(give)
    command(app, "reinstall")(reinstall)
    command(app, "remove")(remove)
    command(app, "reads")(reads)
    command(app, "show")(show)
    command(app, "approve")(approve)
    command(app, "login")(login)
    command(app, "install")(install)
    command(app, "serve")(serve)
    app.group_options("add", {"Options": "--agent --read --write --network --env --header --yes"})


def _row(info: McpServerInfo) -> Sequence[str]:
    return (
        f"{info.agent}/{info.server}",
        "idle" if info.state == "down" else info.state,
        human.plural(info.approved, "tool"),
        f"{info.waiting} to approve" if info.waiting else "",
        info.trouble or info.where + (", starts at its next use" if info.state == "down" else ""),
    )


def add(
    session: Session,
    name: Annotated[str, Argument("NAME", help="A name for the server.")],
    words: Annotated[
        list[str] | None,
        Argument("SERVER", help="After --: a command, a URL, JSON, a JSON file, or - for stdin."),
    ] = None,
    *,
    agent: Annotated[
        str | None, Option(metavar="AGENT", help="The agent to add it to, if there are several.")
    ] = None,
    read: Annotated[Many, Option(metavar="PATH", help="Allow reading PATH. Repeatable.")] = None,
    write: Annotated[Many, Option(metavar="PATH", help="Allow writing PATH. Repeatable.")] = None,
    network: Annotated[bool, Option(help="Allow network access.")] = False,
    env: Annotated[
        Many,
        Option(
            metavar="NAME[=VALUE]",
            help="Set an environment variable. VALUE defaults to its current value.",
        ),
    ] = None,
    header: Annotated[
        Many,
        Option(
            metavar="NAME",
            help="An HTTP header to send. Its value is prompted for, or read from stdin.",
        ),
    ] = None,
    tool: Annotated[
        Many, Option(metavar="TOOL", help="Allow only this tool or * pattern. Repeatable.")
    ] = None,
    reads: Annotated[
        Many, Option(metavar="TOOL", help="Confirm that this tool is read-only. Repeatable.")
    ] = None,
    ask: Annotated[
        Literal["writes", "always", "risk"], Option(help="Which calls need your approval.")
    ] = "writes",
    world: Annotated[
        Literal["own", "web", "both"] | None,
        Option(
            help="For labels: whether the server accesses your own data, the public web, or both."
        ),
    ] = None,
    memory_mb: Annotated[
        int | None, Option(help="Memory limit per server process, in MiB.")
    ] = None,
    replace: Annotated[bool, Option(help="Replace or update the server with this name.")] = False,
    yes: SkipPrompts = False,
) -> None:
    """Install a server, test it in its jail, and add it to an agent.

    Headers, and environment variables that look like secrets, are stored in the vault.

    Example: akshi-node mcp add git --agent coder --write ~/project -- uvx mcp-server-git
    """
    from akshi_mesh.commands.mcp import adding as terminal
    from akshi_mesh.features.mcp.adding import steps

    new = steps.NewServer(
        name=name, agent=agent, read=read or (), write=write or (), env=env or (),
        headers=header or (), tools=tool or (), reads=reads or (), ask=ask, network=network,
        memory_mb=memory_mb, replace=replace, yes=yes, world=world,
    )  # fmt: skip
    terminal.add(session, new, words or ())


def give(
    session: Session,
    server: ServerName,
    agent: Annotated[str, Argument("AGENT", help="The agent to copy the server to.")],
) -> None:
    """Copy a server to another agent.

    The copy has the same permissions and approved tools.

    Example: akshi-node mcp give coder/git reviewer
    """
    from akshi_mesh.commands.mcp import adding as terminal

    terminal.give(session, *_split(server), agent)


def reinstall(
    session: Session,
    server: ServerName,
    *,
    python: Annotated[
        str | None, Option(metavar="VERSION", help="The Python to use. Defaults to the node's.")
    ] = None,
) -> None:
    """Repair a PyPI server after a Python upgrade.

    The server keeps its version, permissions, secrets, data and approved tools.

    Example: akshi-node mcp reinstall coder/git
    """
    from akshi_mesh.commands.mcp import adding as terminal

    terminal.reinstall(session, *_split(server), python)


def remove(session: Session, server: ServerName) -> None:
    """Remove a server, and delete its package and secrets.

    Example: akshi-node mcp remove coder/git
    """
    from akshi_mesh.commands.mcp import adding as terminal

    terminal.remove(session, *_split(server))


def reads(
    session: Session,
    server: ServerName,
    tools: Annotated[
        Many, Argument("TOOL", help="Defaults to the tools annotated as read-only.")
    ] = None,
    *,
    none: Annotated[bool, Option(help="Revoke all confirmations.")] = False,
    yes: Annotated[bool, Option(help="Do not ask for confirmation.")] = False,
) -> None:
    """Confirm which of a server's tools are read-only.

    With ask = "writes", all other tools need approval.

    Example: akshi-node mcp reads coder/git git_status git_log
    """
    from akshi_mesh.commands.mcp import adding as terminal

    terminal.confirm_reads(session, *_split(server), () if none else tools, yes=yes)


def show(
    session: Session,
    server: ServerName,
    tool: Annotated[str | None, Argument("TOOL")] = None,
) -> None:
    """List the tools of a server, or show the definition of one tool.

    Example: akshi-node mcp show reader/books title
    """
    agent, name = _split(server)
    if tool is None:
        session.rows(
            session.call(operations.look, agent, name),
            lambda info: (
                info.tool,
                info.state,
                human.when(info.at_ms),
                "reads" if info.reads else "",
            ),
            empty="the server has none of the configured tools",
        )
        return
    info = session.call(operations.show, agent, name, tool)
    if session.as_json:
        output.print_json(info)
    else:
        _print(info)
        if info.offered is not None:
            output.hint(_approval(info))


def approve(
    session: Session,
    server: ServerName,
    tool: Annotated[str, Argument("TOOL")],
    *,
    pin: Annotated[
        str | None,
        Option(metavar="HASH", help="Approve without asking, if the definition has this hash."),
    ] = None,
) -> None:
    """Show the definition of a new or changed tool, and approve it.

    Example: akshi-node mcp approve reader/books title
    """
    agent, name = _split(server)
    info = session.call(operations.show, agent, name, tool)
    if not session.as_json:
        _print(info)
    _note_always(session, info)
    if pin is None:
        if not sys.stdin.isatty():
            raise UsageError("cannot ask for confirmation without a terminal", hint=_approval(info))
        if not click.confirm("Approve this definition?"):
            raise Refused("the tool definition was not approved")
    elif pin != info.pin.hex():
        raise Refused("not approved: the definition's hash has changed; review it again")
    approved = session.call(operations.approve, agent, name, tool, info.pin)
    session.answer(approved, text=f"{agent}/{name} {tool} is approved as shown")


def _note_always(session: Session, info: McpToolInfo) -> None:
    """Warn if a rule lets the agent call the MCP tool `info` without asking the owner.

    Such a rule, added by `approvals always`, would also apply to the tool's changed definition.
    """
    scope = f"call-tool {info.server}/{info.tool}"
    with suppress(UsageError):  # the file on disk may be invalid while the node runs
        for spec in session.last_config().agents:
            rule = spec.approval.get(Capability.MCP)
            if spec.name == info.agent and rule and scope in rule.allow:
                output.note(
                    'an "always" rule covers this tool, so the new definition will also run '
                    f"without approval; to be asked, remove {scope!r} from [agents.approval] "
                    "in runtime.toml"
                )


def install(
    session: Session,
    program: Annotated[
        str, Argument("PROGRAM", help=f"{', '.join(PROGRAMS)}; or - to print the entry.")
    ],
    *,
    allow: Annotated[
        list[str] | None,
        Option(
            metavar="PERMISSION",
            help=(
                "What it may use: a2a:AGENT, a2a:NODE/AGENT, journal:NAME or approvals:read. "
                "Repeatable. Defaults to every agent on this node."
            ),
        ),
    ] = None,
    cap: CapOption = None,
) -> None:
    """Let an assistant or editor use this node's agents.

    This adds the node to the program's list of MCP servers.

    The program becomes an API client with its own token. Revoke it with `client remove`.

    Example: akshi-node mcp install cursor --allow a2a:reader
    """
    from akshi_mesh.features.client import operations as client_operations

    if program != "-" and program not in PROGRAMS:
        raise UsageError(f"program {program[:40]!r}: expected one of {', '.join(PROGRAMS)}, or -")
    name = "assistant" if program == "-" else program

    def new_token() -> client_operations.NewClient:
        rights = tuple(allow or ["a2a:*"])
        return session.call(client_operations.add, name, allow=rights, caps=tuple(cap or ()))

    if program == "-":
        made = new_token()
        output.print_json({NAME: entry(made.mcp_url, made.token)})
        return
    path = Path.home() / PROGRAMS[program].path
    with assistant.installing(path, PROGRAMS[program]) as write:
        made = new_token()
        write(made.mcp_url, made.token)
    session.answer(
        {"client": name, "file": str(path)}, text=f"added this node to {path}; restart {program}"
    )


def serve(
    session: Session,  # noqa: ARG001 - interface
    url: Annotated[str, Argument("URL", help="The node's MCP endpoint.")],
) -> None:
    """Bridge MCP between standard input and output and a node.

    This is for programs that launch their own MCP servers. `mcp install` configures it for them.

    Example: akshi-node mcp serve http://127.0.0.1:3211/mcp
    """
    token = os.environ.get(TOKEN_VARIABLE, "")
    if not token:
        raise UsageError(f"{TOKEN_VARIABLE} is not set", hint="akshi-node mcp install PROGRAM")
    assistant.serve(url, token, sys.stdin, sys.stdout)


def _split(text: str) -> tuple[str, str]:
    agent, slash, server = text.partition("/")
    if not slash or not agent or not server:
        raise UsageError(f"expected AGENT/SERVER, not {text[:80]!r}", hint="akshi-node mcp list")
    return agent, server


def _approval(info: McpToolInfo) -> str:
    """Return the command that approves exactly this definition, by its hash."""
    return f"akshi-node mcp approve {info.agent}/{info.server} {info.tool} --pin {info.pin.hex()}"


def _print(info: McpToolInfo) -> None:
    """Print the approved and offered definitions in full, so that nothing is approved unseen."""
    output.print_wrapped(f"{info.agent}/{info.server} {info.tool}: {info.state}")
    for title, text in (("approved", info.approved), ("offered now", info.offered)):
        if text is not None:
            output.print_wrapped(f"{title}:")
            output.print_quoted(_indented(text))


def _indented(text: str) -> str:
    """Indent JSON, unless that would inflate it enough to scroll its content off the screen."""
    try:
        check_depth(text)
    except MalformedInput:
        return text
    indented = json.dumps(json.loads(text), indent=2, ensure_ascii=False)
    return indented if len(indented) <= GROWTH_MAX * len(text) else text
