"""The assistant's part in the mesh's commands: `agents`, `models`, `restore` and `doctor`."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.cli.agent_choices import Choices
    from akshi_mesh.cli.groups import CommandGroup
    from akshi_mesh.cli.session import Session
    from akshi_mesh.context.home_hooks import CopiedNote
    from akshi_mesh.features.agents.assistant_slot import AssistantSetup
    from akshi_mesh.features.agents.operations import InstalledAgent
    from akshi_mesh.process.home import Home
    from sync.storage.database import Database


def register_agent_commands(app: CommandGroup) -> None:
    from akshi_mesh.assistant.setup.web_command import web
    from akshi_mesh.assistant.skills.command import skills
    from akshi_mesh.cli.session import command

    command(app, "web")(web)
    command(app, "skills")(skills)


def agent_setup() -> AssistantSetup:
    from akshi_mesh.assistant.setup import agent_setup

    return agent_setup


def is_builtin(word: str, choices: Choices) -> bool:
    from akshi_mesh.assistant.setup import builtin

    return builtin.is_builtin(word, choices)


def for_assistant(
    word: str, choices: Choices, instructions: str | None, model: str | None, *, has_python: bool
) -> Choices:
    from akshi_mesh.assistant.setup import builtin

    return builtin.for_assistant(word, choices, instructions, model, has_python)


def write_builtin(session: Session, name: str, choices: Choices) -> InstalledAgent:
    from akshi_mesh.assistant.setup import builtin

    return builtin.write_builtin(session, name, choices)


def hint_assistant(session: Session, name: str) -> None:
    from akshi_mesh.assistant.setup import documents

    documents.hint_assistant(session, name)


def try_assistant(session: Session, model: str | None, *, yes: bool) -> None:
    from akshi_mesh.assistant.everyday import command

    command.try_assistant(session, model, yes=yes)


def offer_budget(session: Session) -> None:
    from akshi_mesh.assistant.setup import budget

    budget.offer_budget(session)


def add_note(note: CopiedNote, *, is_preview: bool) -> str:
    from akshi_mesh.assistant.documents.notes import adding

    return adding.add_note(note, is_preview=is_preview)


def restore_chats(database: Database, home: Home, *, keeps_chats: bool) -> list[str]:
    from akshi_mesh.assistant.channels import restore

    return restore.restore_chats(database, home, keeps_chats)


def channel_findings(session: Session) -> list[Finding]:
    from akshi_mesh.assistant.channels.commands import enabling_command, is_assistant
    from akshi_mesh.errors import OperatorError
    from akshi_mesh.features.channels import operations

    findings: list[Finding] = []
    for channel in session.call(operations.list_):
        finding: Finding = {
            "what": f"channel {channel.name}",
            "ok": not channel.why,
            "why": channel.why or f"{channel.address} connects {channel.owner} to {channel.agent}",
            "remedy": channel.hint,
        }
        with suppress(OperatorError):  # the agent's device may be offline
            is_plain = finding["ok"] and not channel.is_conversational
            if is_plain and is_assistant(session, channel.agent):
                finding["why"] += ", but is not conversational: it has no /status or voice notes"
                finding["remedy"] = enabling_command(channel.name)
                finding["is_warning"] = True
        findings.append(finding)
    return findings
