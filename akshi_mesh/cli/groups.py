"""Commands and groups with headings in their help, and suggestions for mistyped commands."""

import shlex
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

import click

from akshi_mesh.errors import UsageError

SUMMARY_LENGTH_MAX: Final = 200  # High enough that summaries wrap instead of being truncated.
SUGGESTIONS_MAX: Final = 4
GLOBAL_OPTIONS: Final = "--json --home --config --debug --help"
_SAME_JOB: Final = (
    {"remove", "rm", "delete", "del", "uninstall", "drop", "forget", "undo", "erase"},
    {"list", "ls"},
    {"add", "set", "create", "install"},
    {"show", "get", "info"},
)


class HeadedCommand(click.Command):
    """A command whose help lists its everyday options first, and the global ones last."""

    headings: Mapping[str, str] = MappingProxyType({})  # the space-separated options under each

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        rest = [
            (parameter.opts, record)
            for parameter in self.get_params(ctx)
            if isinstance(parameter, click.Option) and (record := parameter.get_help_record(ctx))
        ]
        heading_of = {
            name: heading
            for heading, names in {**self.headings, "Global options": GLOBAL_OPTIONS}.items()
            for name in names.split()
        }
        other = "More options" if self.headings else "Options"
        sections: dict[str, list[tuple[str, str]]] = {
            heading: [] for heading in (*self.headings, other, "Global options")
        }
        for names, record in rest:
            heading = next((heading_of[name] for name in names if name in heading_of), other)
            sections[heading].append(record)
        for heading, records in sections.items():
            if records:
                with formatter.section(heading):
                    formatter.write_dl(records)


class CommandGroup(click.Group):
    """A click group that lists its commands in registration order.

    Attributes:
        headings: Maps each help heading to a space-separated string of its command names. A
            subgroup's command needs quotes, as in ``'models add'``. Other commands are listed last.
        instead: The command to suggest when the user types an unknown command that is not similar
            to any in this group.
    """

    headings: Mapping[str, str] = MappingProxyType({})
    instead = ""

    def list_commands(self, ctx: click.Context) -> list[str]:
        del ctx
        return list(self.commands)

    def group_options(self, name: str, headings: Mapping[str, str]) -> None:
        """Set the headings under which the help of the command `name` lists its options."""
        command = self.commands[name]
        assert isinstance(command, HeadedCommand), "registered with `command`"
        command.headings = headings

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the help, with the commands before the options."""
        self.format_usage(ctx, formatter)
        self.format_help_text(ctx, formatter)
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)
        self.format_epilog(ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        found = {name: self.get_command(ctx, name) for name in self.list_commands(ctx)}
        rest = {
            name: command
            for name, command in found.items()
            if command is not None and not command.hidden
        }
        for name in shlex.split(" ".join(self.headings.values())):
            outer, _, inner = name.partition(" ")
            if inner and isinstance(below := rest.get(outer), click.Group):
                rest[name] = below.commands[inner]
        width = max(map(len, rest), default=0)
        last = "More" if self.headings else "Commands"
        for heading, names in (*self.headings.items(), (last, shlex.join(rest))):
            rows = [
                (name.ljust(width), rest.pop(name).get_short_help_str(SUMMARY_LENGTH_MAX))
                for name in shlex.split(names)
                if name in rest
            ]
            if rows:
                with formatter.section(heading):
                    formatter.write_dl(rows)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        word = args[0]
        if ctx.resilient_parsing or word.startswith("-") or self.get_command(ctx, word):
            return super().resolve_command(ctx, args)
        suggestions = [f"{ctx.command_path} {name}" for name in self.suggestions(ctx, word.lower())]
        if not suggestions and self.instead:
            suggestions = [f"{ctx.find_root().command_path} {self.instead}"]
        hint = ", or ".join(suggestions[:SUGGESTIONS_MAX]) or f"{ctx.command_path} --help"
        raise UsageError(f"no such command {word!r}", hint=hint)

    def suggestions(self, context: click.Context, word: str) -> list[str]:
        """Return the commands to suggest for the unknown `word`: synonyms, or close matches."""
        from difflib import get_close_matches

        found = {name: self.get_command(context, name) for name in self.list_commands(context)}
        names = [name for name, command in found.items() if command and not command.hidden]
        same = [name for job in _SAME_JOB if word in job for name in names if name in job]
        return same or get_close_matches(word, names, cutoff=0.7)
