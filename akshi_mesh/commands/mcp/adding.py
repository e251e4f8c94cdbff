"""`mcp add`, `give`, `reinstall`, `remove` and `reads`: drive `steps.py` from a terminal."""

import io
import json
import os
import shlex
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path
from typing import Any, Final

import click
import structlog
import trio

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.mcp import operations
from akshi_mesh.features.mcp.adding import steps
from akshi_mesh.features.mcp.adding.recipe import (
    JSON_STARTS,
    Recipe,
    from_argv,
    from_json,
    server_names,
)
from akshi_mesh.features.mcp.operations import McpToolInfo, ServerTrial, hints_reading
from akshi_mesh.features.mcp.setup import Dialog, ServerSetup
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.presentation import human
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.config_change import reloading
from sandbox.builtin import ASSISTANT
from sandbox.formats.plain_text import truncate

JSON_BYTES_MAX: Final = 1 << 20


def add(session: Session, new: steps.NewServer, argv: Sequence[str]) -> None:
    """Add the server that `argv` describes, and print the result."""
    setup = _setup(session)
    if not argv and new.name.endswith((".json", ".jsonc")) and Path(new.name).is_file():
        argv = [new.name]
        new = replace(new, name=_chosen_server(new.name, can_ask=setup.dialog.can_ask))
    recipe = cache(partial(_recipe, new.name, argv))
    edit = ConfigEdit(setup.config_path)
    edit.check()
    if steps.needs_assistant(edit, new.agent):
        recipe()  # validate the recipe before changing anything
        _add_assistant(session)
    added = steps.add(setup, new, recipe)
    name = f"{added.agent}/{added.server}"
    result = {"agent": added.agent, "server": new.name, "file": added.file, "tools": added.tools}
    counted = f" with {human.plural(len(added.tools), 'tool')}" if added.is_tried else ""
    session.answer(result, text=f"{name} was added{counted}")
    if not session.home.is_held():
        output.hint("akshi-node run --detach")
    if not added.is_tried:
        output.hint(f"akshi-node mcp reads {added.agent}/{added.server}")


def _chosen_server(file: str, *, can_ask: bool) -> str:
    """Ask which server to add from `file`, which was given in place of the server's name."""
    names = [escape_text(name) for name in server_names(_json_text(file))]
    if not can_ask:
        raise UsageError(
            f"expected the name of a server first; {file} has {', '.join(names)[:200]}",
            hint=f"akshi-node mcp add {shlex.quote(names[0])} -- {shlex.quote(file)}",
        )
    question = f"Which server from {escape_text(file)}"
    return str(click.prompt(question, type=click.Choice(names), default=names[0], err=True))


def _add_assistant(session: Session) -> None:
    """Add the built-in assistant as `agents add assistant` does."""
    with output.progress(f"adding {ASSISTANT}"):
        session.call(agents_operations.add_builtin, ASSISTANT, ASSISTANT)
    output.note(f"added the built-in agent {ASSISTANT}, which uses your model to call these tools")


def give(session: Session, agent: str, name: str, other: str) -> None:
    steps.give(_setup(session), agent, name, other)
    session.answer({"agent": other, "server": name}, text=f"{other}/{name} was added")


def reinstall(session: Session, agent: str, name: str, python: str | None) -> None:
    steps.reinstall(_setup(session), agent, name, python)
    session.answer({"agent": agent, "server": name}, text=f"{agent}/{name} was reinstalled")


def remove(session: Session, agent: str, name: str) -> None:
    data = steps.remove(_setup(session), agent, name)
    session.answer({"agent": agent, "server": name}, text=f"{agent}/{name} was removed")
    if data is not None:
        output.note(f"its data stays in {data}")


def confirm_reads(
    session: Session, agent: str, server: str, named: Sequence[str] | None, *, yes: bool
) -> None:
    """Confirm the `named` tools as read-only.

    If `named` is None, ask the user to confirm the tools that the server annotates as read-only.
    """
    infos = session.call(operations.tools, agent, server)
    infos = infos or session.call(operations.look, agent, server)
    pinned = {info.tool: info for info in infos if info.state == "approved"}
    if named is None:
        texts = {tool: info.approved or "" for tool, info in pinned.items()}
        before = [info.tool for info in infos if info.reads]
        named = steps.proposed_reads(texts, _setup(session).dialog, yes=yes, before=before)
        if named is None:
            raise Refused("no tool was confirmed as read-only; pass the tool names, or add --yes")
    steps.require_tools(named, pinned)
    pins = [pinned[tool].pin for tool in named]
    infos = session.call(operations.confirm_reads, agent, server, list(named), pins=pins)
    session.rows(infos, _row, empty="the server has no tools")


@dataclass(slots=True)
class _Terminal(Dialog):
    as_json: bool = False

    def note(self, text: str, *, hint: str = "") -> None:
        output.note(text)
        if hint:
            output.hint(hint)

    def progress(self, what: str) -> AbstractContextManager[object]:
        return output.progress(what)

    @output.ignoring_closed_pipes()
    def show(
        self, table: Mapping[str, Any], definitions: Mapping[str, str], reads: Sequence[str]
    ) -> None:
        if self.as_json:
            return
        # The owner's list replaces the server's annotations.
        reads = reads or [name for name, text in definitions.items() if hints_reading(text)]
        output.print_table(
            (name, "reads" if name in reads else "writes", _summary(text))
            for name, text in definitions.items()
        )
        for key in ("read", "write"):
            if table.get(key):
                output.print_wrapped(f"it may {key} {', '.join(table[key])}")
        if "argv" in table:
            network = "may use the network" if "network" in table else "has no network (--network)"
            output.print_lines(f"it {network}")

    def confirm(self, question: str, *, default: bool = False) -> bool:
        return click.confirm(question, default=default, err=True)

    def choose[ChoiceT: str](
        self, question: str, choices: Sequence[ChoiceT], *, default: ChoiceT
    ) -> ChoiceT:
        choice: ChoiceT = click.prompt(
            question, type=click.Choice(choices), default=default, err=True
        )
        return choice

    def ask_secret(self, question: str) -> str:
        return str(click.prompt(question, hide_input=True, err=True))

    def piped_line(self) -> str:
        if self.can_ask:
            return ""
        if isinstance(sys.stdin, io.TextIOWrapper):
            with suppress(io.UnsupportedOperation):  # only possible before the first read
                sys.stdin.reconfigure(newline=None)  # a bare CR ends a line too
        return sys.stdin.readline().strip()

    def remedy(self, words: str, *, options: str) -> str:
        del words
        return options


def _setup(session: Session) -> ServerSetup:
    session.require_home()
    home = session.home
    path = (session.config_path or home.last_config() or home.config_path).absolute()
    dialog = _Terminal(os.environ, can_ask=sys.stdin.isatty(), as_json=session.as_json)
    return ServerSetup(home, path, session.call, partial(_reload, session), _run, dialog)


def _run(trial: Callable[[], Awaitable[ServerTrial]]) -> ServerTrial:
    before = structlog.get_config()
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # a command has no log
    try:
        return trio.run(trial)
    finally:
        structlog.configure(**before)


def _reload(session: Session) -> None:
    with session.node_or_lock() as node, reloading(Refused):
        if node is not None:
            node.call(node_operations.reload)


def _recipe(name: str, argv: Sequence[str]) -> Recipe:
    variables = {**os.environ, "workspaceFolder": str(Path.cwd()), "userHome": str(Path.home())}
    if not argv and sys.stdin.isatty():
        raise UsageError("specify the server after --: a command, a URL or a JSON file")
    only = argv[0] if len(argv) == 1 else "" if argv else "-"
    if only.lstrip().startswith(JSON_STARTS):
        return from_json(only, name, variables)
    is_url = "://" in only
    is_text = os.path.isfile(only) and not os.access(only, os.X_OK)  # noqa: PTH113 - never raises
    is_named = only.endswith((".json", ".jsonc")) and not is_url
    if only != "-" and not is_named and not (is_text and not only.endswith((".py", "js"))):
        return from_argv(argv)
    return from_json(_json_text(only), name, variables)


def _json_text(path: str) -> str:
    """Read a JSON file, or standard input if `path` is `-`."""
    try:
        with ExitStack() as stack:
            file = sys.stdin.buffer if path == "-" else stack.enter_context(Path(path).open("rb"))
            data = file.read(JSON_BYTES_MAX)
    except OSError as failure:
        raise UsageError(f"{path}: {failure.strerror}") from failure
    return data.decode(json.detect_encoding(data), errors="replace")


def _summary(definition: str) -> str:
    words = " ".join(str(json.loads(definition).get("description", "")).split())
    return truncate(words, 60)


def _row(info: McpToolInfo) -> Sequence[str]:
    return info.tool, "reads" if info.reads else "asks"
