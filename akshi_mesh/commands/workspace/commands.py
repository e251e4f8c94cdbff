"""Format the output of `workspace list` and `workspace remove`."""

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.features.workspace import operations
from akshi_mesh.features.workspace.operations import WorkspaceInfo
from akshi_mesh.presentation import human

SHORT_DIGITS = 8
EMPTY = "no workspaces; an agent with a workspace gets one for each conversation"


def register(app: click.Group) -> None:
    operation_command(app, operations.list_, output.table_of(_row, empty=EMPTY))
    operation_command(app, operations.remove, _print_removed)


def _row(workspace: WorkspaceInfo) -> tuple[str, ...]:
    limit = "" if workspace.limit_bytes is None else f" of {human.size(workspace.limit_bytes)}"
    return (
        workspace.id[:SHORT_DIGITS],
        workspace.agent,
        f"{workspace.sender}: {_conversation(workspace)}",
        ("?" if workspace.size_bytes is None else human.size(workspace.size_bytes)) + limit,
        "in use" if workspace.is_busy else f"until {human.when(workspace.until_ms)}",
    )


def _print_removed(removed: list[WorkspaceInfo]) -> None:
    for workspace in removed:
        whose = f"{workspace.agent}, {workspace.sender}: {_conversation(workspace)}"
        output.print_lines(f"removed: {workspace.id[:SHORT_DIGITS]} ({whose})")
    if not removed:
        output.print_lines("the agent has no workspaces")


def _conversation(workspace: WorkspaceInfo) -> str:
    name = workspace.conversation
    return name if len(name) <= 32 else f"{name[:12]}…"
