"""Register all commands. Other packages can add commands through an entry point.

To keep startup fast, command modules defer slow imports until a command runs.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import click
from click.shell_completion import get_completion_class

from akshi_mesh.cli import init
from akshi_mesh.cli.groups import SUMMARY_LENGTH_MAX, CommandGroup
from akshi_mesh.cli.parameters import Argument, Option, parameters_of
from akshi_mesh.cli.session import (
    ConfigOption,
    DebugOption,
    HomeOption,
    JsonOption,
    group,
    help_texts,
    open_session,
)
from akshi_mesh.errors import NO_ASSISTANT, UsageError
from akshi_mesh.feature import FEATURES, HAS_ASSISTANT, defines, is_absent, load, summary
from akshi_mesh.installation.shadowing import own_name
from akshi_mesh.presentation.diagnostics import PROGRAM
from akshi_mesh.program import config_check, run, uninstall

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint, EntryPoints

ENTRY_POINTS = "akshi_mesh.commands"
COMPLETION_VARIABLE = "_AKSHI_NODE_COMPLETE"  # set by the script that `completion` prints
Shells = Literal["bash", "zsh", "fish"]
# Maps each command group to its feature. The others only have top-level commands.
GROUPS = {
    {"inference": "models"}.get(name, name): name
    for name in FEATURES
    if name not in {"node", "chat", "backups"}
}
# Maps top-level commands to the feature whose `register_root` defines them.
ROOT_COMMANDS = {
    "acp": "chat",
    "backup": "backups",
    "chat": "chat",
    "join": "invite",
    "restore": "backups",
    "why": "task",
}
# \b: click does not wrap the paragraph that follows.
HELP = """Run a node of a peer-to-peer mesh that hosts sandboxed AI agents.

\b
  akshi-node testnet up 3  # try a local mesh
  akshi-node chat          # set up the built-in assistant

Nodes exchange signed A2A (Agent2Agent) tasks and sync signed journals. Without a command, --peer,
--listen and -c start the node as `run` does. A peer must be trusted first, with `trust add` or an
invitation.
"""
# The commands that --help lists, so that it fits on one screen. --help-all uses HEADINGS.
COMMON = {
    "The mesh": "init run whoami trust invite join peers journal records testnet status stop",
    "Agents and the assistant": (
        "agents task approvals doctor models chat dashboard devices channels"
    ),
}
HEADINGS = {
    "Getting started": "chat init run 'models add' 'agents add' dashboard status stop restart",
    "Agents": "agents channels task why models mcp acp memory schedule workspace client",
    "Rules": "approvals notify secrets spend audit",
    "Other nodes": "whoami devices invite join peers trust grant journal records fleet deploy mail",
    "Maintenance": "doctor logs reload config service backup restore fsck advisories uninstall",
}
# Commands that users often guess, and the real commands to suggest instead.
TRIED = {
    word: command
    for command, words in {
        "--help": "help",
        "--version": "version",
        "run --detach": "start up serve daemon",
        "stop": "down kill halt shutdown quit",
        "approvals approve": "approve",
        "agents list": "ps ls list",
        "task send": "ask send",
        "mcp list": "tools tool",
        "peers": "machines nodes",
        "dashboard": "ui web open",
        "models": "inference",
    }.items()
    for word in words.split()
}


class RootGroup(CommandGroup):
    """The top-level CLI group, which imports built-in and plugin subcommands on demand."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        with _ending_at_closed_pipe():
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        with _ending_at_closed_pipe():
            return super().invoke(ctx)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if ctx.params.get("help_all"):
            super().format_commands(ctx, formatter)
            return
        width = max(len(name) for names in COMMON.values() for name in names.split())
        for heading, names in COMMON.items():
            commands = {name.ljust(width): self.get_command(ctx, name) for name in names.split()}
            rows = [
                (name, command.get_short_help_str(SUMMARY_LENGTH_MAX))
                for name, command in commands.items()
                if command is not None
            ]
            with formatter.section(heading):
                formatter.write_dl(rows)
        formatter.write_paragraph()
        formatter.write_text(f"To list all commands, run `{PROGRAM} --help-all`.")

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        own = super().get_command(ctx, cmd_name)
        if own is not None:
            return own
        if cmd_name in ROOT_COMMANDS and not is_absent(ROOT_COMMANDS[cmd_name]):
            return _root_commands_of(ROOT_COMMANDS[cmd_name]).commands[cmd_name]
        if cmd_name in GROUPS and defines(GROUPS[cmd_name], "commands"):
            return _commands_of(GROUPS[cmd_name])
        return next((_load(entry) for entry in _plugin_commands() if entry.name == cmd_name), None)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if is_absent((GROUPS | ROOT_COMMANDS).get(args[0], "")) and not ctx.resilient_parsing:
            raise UsageError(NO_ASSISTANT)
        return super().resolve_command(ctx, args)

    def suggestions(self, context: click.Context, word: str) -> list[str]:
        if word in TRIED:
            return [TRIED[word]]
        names = self.list_commands(context)
        below = [
            f"{name} {word}"
            for name in names
            if word in getattr(self.get_command(context, name), "commands", ())
        ]
        return [f"{word}s"] if f"{word}s" in names else below or super().suggestions(context, word)

    def list_commands(self, ctx: Any) -> list[str]:
        features = [name for name, feature in GROUPS.items() if defines(feature, "commands")]
        roots = [name for name, feature in ROOT_COMMANDS.items() if not is_absent(feature)]
        joined = sorted(entry.name for entry in _plugin_commands())
        return [*super().list_commands(ctx), *roots, *features, *joined]


@contextmanager
def _ending_at_closed_pipe() -> Iterator[None]:
    """Exit with 0 if the output pipe is closed. click would exit with 1, which we use for bugs."""
    try:
        yield
    except BrokenPipeError as closed:
        raise click.exceptions.Exit(0) from closed


@cache
def _commands_of(feature: str) -> click.Group:
    commands = group(summary(feature))
    load(feature, "commands").register(commands)
    if feature == "agents" and HAS_ASSISTANT:
        from akshi_mesh.assistant.hooks import register_agent_commands

        register_agent_commands(commands)
    return commands


@cache
def _root_commands_of(feature: str) -> click.Group:
    """Return the top-level commands that `feature` defines."""
    commands = group("")
    load(feature, "commands").register_root(commands)
    return commands


def _plugin_commands() -> EntryPoints:
    """Return the commands that other installed packages add."""
    from importlib import metadata  # loads 40 modules

    return metadata.entry_points(group=ENTRY_POINTS)


def _load(entry: EntryPoint) -> Any:
    if entry.module == "testnet.commands":  # another package may hide our `testnet`
        return getattr(import_module(own_name(entry.module)), entry.attr)
    return entry.load()


def root(
    *,
    peer: run.PeerOption = None,
    listen: run.ListenOption = None,
    version: Annotated[bool, Option("--version", help="Print the version.")] = False,
    config: ConfigOption = None,
    home: HomeOption = None,
    json: JsonOption = False,
    debug: DebugOption = False,  # noqa: ARG001  # `main` reads this flag from argv
    help_all: Annotated[bool, Option("--help-all", help="List all commands.")] = False,
) -> None:
    """Print the version or the help, or start the node, if no command follows."""
    ctx = click.get_current_context()
    if version:
        from importlib import metadata

        click.echo(metadata.version("akshi-mesh"))
        ctx.exit()
    if help_all:
        click.echo(ctx.get_help())
        ctx.exit()
    if ctx.invoked_subcommand is not None:
        if peer or listen:
            raise UsageError("--peer and --listen belong after the command: akshi-node run")
        return
    if not (peer or listen or config or home):
        click.echo(ctx.get_help())
        ctx.exit(2)
    run.run(open_session(ctx, home, config, as_json=json), peer=peer, listen=listen)


app = RootGroup(
    callback=root,
    params=parameters_of(root),
    help=HELP,
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"]},
)
app.headings = HEADINGS


init.register(app)
run.register(app)
load("node", "commands").register(app)
uninstall.register(app)
_config = group("Check and explain the configuration.")
config_check.register(_config)
app.add_command(_config, "config")


def completion(
    shell: Annotated[Shells, Argument("SHELL", help="bash, zsh or fish.")],
) -> None:
    """Print a script that completes commands when you press Tab.

    Example: akshi-node completion bash >> ~/.bashrc
    """
    script = get_completion_class(shell)
    assert script is not None, "click knows them all"
    click.echo(script(app, {}, PROGRAM, COMPLETION_VARIABLE).source())


app.add_command(
    click.Command(
        "completion",
        callback=completion,
        params=parameters_of(completion),
        **help_texts(completion),
    )
)


def onboard() -> None:
    """Print a guide that teaches a coding agent to build on Akshi.

    Example: akshi-node onboard >> AGENTS.md
    """
    package = Path(__file__).parents[1]
    installed = package / "llms.txt"
    page = installed if installed.exists() else package.parent / "llms.txt"
    click.echo(page.read_text(encoding="utf-8"), nl=False)


app.add_command(click.Command("onboard", callback=onboard, **help_texts(onboard)))
