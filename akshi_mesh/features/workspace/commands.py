"""`workspace list|remove`, as people read them."""

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.features.workspace import operations
from akshi_mesh.features.workspace.operations import WorkspaceInfo

SHORT_DIGITS = 8
EMPTY = "no workspaces; an agent with a workspace gets one for each conversation"


def register(app: click.Group) -> None:
    operation_command(app, operations.list_, output.table_of(_row, empty=EMPTY))
    operation_command(app, operations.remove, _print_removed)


def _row(one: WorkspaceInfo) -> tuple[str, ...]:
    limit = "" if one.limit_bytes is None else f" of {output.size(one.limit_bytes)}"
    return (
        one.id[:SHORT_DIGITS],
        one.agent,
        f"{one.sender}: {_conversation(one)}",
        ("?" if one.size_bytes is None else output.size(one.size_bytes)) + limit,
        "at work" if one.is_busy else f"until {output.when(one.until_ms)}",
    )


def _print_removed(removed: list[WorkspaceInfo]) -> None:
    for one in removed:
        whose = f"{one.agent}, {one.sender}: {_conversation(one)}"
        output.print_lines(f"removed: {one.id[:SHORT_DIGITS]} ({whose})")
    if not removed:
        output.print_lines("it has no workspaces")


def _conversation(one: WorkspaceInfo) -> str:
    return one.conversation if len(one.conversation) <= 32 else f"{one.conversation[:12]}…"
